"""Real nodes on loopback, and a proxy that loses their responses."""

import contextlib
import os
import random
import shutil
import socket
import subprocess
import threading
import time

import braid
from braid.v1 import braid_pb2 as v1

PROGRAM = os.path.abspath(os.environ["BRAID_PROGRAM"])
BOUND_S = 90
UNLIMITED = braid.Limits(write_bytes_per_s=256 << 20, write_records_per_s=1_000_000, read_bytes_per_s=256 << 20)

# Below the ports that the kernel hands out, so that a killed node gets its own back.
_ports = iter(random.sample(range(22100, 23000, 2), 450))


def wait_for(what, condition, bound_s=BOUND_S):
    deadline = time.monotonic() + bound_s
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited {bound_s} s until {what}"
        time.sleep(0.02)
    return result


def free_port():
    """A free port whose successor is free, too."""
    for port in _ports:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            socket.create_server(("127.0.0.1", port + 1)).close()
            return port
    raise AssertionError("no free port")


class Cluster:
    def __init__(self, directory, nodes=3, *, secured=False, program=PROGRAM):
        self.directory, self.program, self.processes = directory, program, {}
        self.ports = [free_port() for _ in range(nodes)]
        self.endpoints = [f"{'https://' if secured else ''}127.0.0.1:{port}" for port in self.ports]
        self.founders = list(self.ports)
        self.credentials = {}
        if secured:
            members = [f"--node=z{node}=127.0.0.1:{port}" for node, port in enumerate(self.ports)]
            init = [program, "cluster", "init", directory / "files", "--metrics=off", *members]
            subprocess.run(init, check=True, capture_output=True)
            self.credentials = {"ca": directory / "files/ca.pem", "key_file": directory / "files/admin.key"}

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            self.start_all()
            on_failure.pop_all()
        return self

    def __exit__(self, *exception):
        for node in list(self.processes):
            self.kill(node)

    def client(self, **options):
        return braid.Client(self.endpoints, **{"timeout": BOUND_S, **self.credentials, **options})

    def command(self, *arguments):
        return [self.program, *map(str, arguments), "--endpoint", ",".join(self.endpoints)]

    def start_all(self, environment=None):
        """Starts the nodes that are not running, and waits until each takes requests."""
        for node in set(range(len(self.ports))) - self.processes.keys():
            (self.directory / f"node-{node}").mkdir(exist_ok=True)
            with open(self.directory / f"node-{node}.log", "ab") as log:
                command = [self.program, "node", "--data-groups=3", "--segment-bytes=32MiB", *self._settings(node)]
                self.processes[node] = subprocess.Popen(
                    command, stdout=log, stderr=log, env={**os.environ, **(environment or {})}
                )
        for node in self.processes:
            wait_for(f"node {node} is ready; its log is in {self.directory}", lambda node=node: self._is_ready(node))

    def kill(self, node):
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def add_node(self):
        """Starts a node in another zone, which joins the cluster."""
        self.ports.append(free_port())
        self.endpoints.append(f"127.0.0.1:{self.ports[-1]}")
        self.start_all()

    def restore(self, backup):
        """Replaces the only node with one from the backup, at the same address."""
        self.kill(0)
        shutil.rmtree(self.directory / "node-0")
        (self.directory / "node-0").mkdir()
        # This command's own --cluster takes an id.
        flags = [flag for flag in self._settings(0) if not flag.startswith("--cluster=")]
        environment = {**os.environ, "BRAID_CLUSTER": self._members()}
        subprocess.run([self.program, "restore", backup, *flags], env=environment, check=True)
        self.start_all()

    def _is_ready(self, node):
        assert self.processes[node].poll() is None, (self.directory / f"node-{node}.log").read_text()
        with braid.Client(self.endpoints[node], timeout=2, **self.credentials) as client:
            try:
                return client.call(v1.NodeStatusRequest(), v1.NodeStatusResponse, idempotent=True).ready
            except (braid.UnavailableError, braid.OutcomeUnknownError):
                return False

    def _members(self):
        return ";".join(
            f"id={n + 1},zone=z{n},client=127.0.0.1:{port},peer=127.0.0.1:{port + 1}"
            for n, port in enumerate(self.founders)
        )

    def _settings(self, node):
        if self.credentials:
            return [f"--config={self.directory}/files/node-{node + 1}/node.toml"]
        return [
            f"--node-id={node + 1}",
            f"--zone=z{node}",
            f"--data-dir={self.directory}/node-{node}",
            f"--client-listen=127.0.0.1:{self.ports[node]}",
            f"--peer-listen=127.0.0.1:{self.ports[node] + 1}",
            f"--cluster={self._members()}",
            *(["--new-zone=on"] if node >= len(self.founders) else []),
        ]


class Proxy:
    """Forwards TCP connections to one node."""

    def __init__(self, port, host="127.0.0.1"):
        self._port, self._sockets, self._lost = port, [], ()
        self.request_bytes = 0
        self._listener = socket.create_server((host, 0))
        self.endpoint = f"{host}:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    @contextlib.contextmanager
    def losing(self, *directions):
        """Drops "requests", "responses" or both. At the end, all connections break."""
        self._lost = directions
        try:
            yield
        finally:
            self._disconnect()
            self._lost = ()

    def close(self):
        self._sockets.append(self._listener)
        self._disconnect()

    def _disconnect(self):
        while self._sockets:
            with self._sockets.pop() as connection, contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, node = self._listener.accept()[0], socket.create_connection(("127.0.0.1", self._port))
                self._sockets += [client, node]
                threading.Thread(target=self._forward, args=(client, node, "requests"), daemon=True).start()
                threading.Thread(target=self._forward, args=(node, client, "responses"), daemon=True).start()

    def _forward(self, source, destination, direction):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if direction == "requests":
                    self.request_bytes += len(data)
                if direction not in self._lost:
                    destination.sendall(data)
            destination.shutdown(socket.SHUT_WR)
