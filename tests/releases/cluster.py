"""Nodes on loopback, and the programs around them. Each can be of any release."""

import json
import os
import shlex
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

TIMEOUT_S = 120
BASH = ("bash", "--norc", "-euo", "pipefail", "-c")
# Below the ephemeral range, so that no outgoing connection takes a node's port while it restarts.
FIRST_PORT = int(os.environ.get("RELEASE_FIRST_PORT", "23000"))
PORTS = range(FIRST_PORT, FIRST_PORT + 1000)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {TIMEOUT_S} s for {what}")
        time.sleep(0.2)


def free_ports() -> Iterator[int]:
    for port in PORTS:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        yield port


def has_command(program: Path, *command: str) -> bool:
    return subprocess.run([program, "help", *command], capture_output=True, check=False).returncode == 0


class Cluster:
    """Owns its processes: `close` ends them. All of them get `variables`."""

    def __init__(self, directory: Path, size: int, variables: dict[str, str] | None = None) -> None:
        self.ports = free_ports()
        self.directory = directory
        self.variables = dict(variables or {})
        self.nodes = range(1, size + 1)
        self.clients, self.peers, self.metrics = ({n: self.free_address() for n in self.nodes} for _ in range(3))
        self.programs: dict[int, Path] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.services: dict[str, subprocess.Popen[bytes]] = {}
        # Every command and script that it has run.
        self.history: list[str] = []
        self.ca: Path | None = None
        self.key = "TESTKEY:test-secret"

    def free_address(self) -> str:
        return f"127.0.0.1:{next(self.ports)}"

    def configure(self, node: int, settings: dict[str, object]) -> None:
        data = self.directory / f"data-{node}"
        data.mkdir(exist_ok=True)
        members = (f"id={n},zone=z{n},peer={self.peers[n]},client={self.clients[n]}" for n in self.nodes)
        settings = {
            "node_id": node,
            "zone": f"z{node}",
            "data_dir": data,
            "client_listen": self.clients[node],
            "peer_listen": self.peers[node],
            "metrics_listen": self.metrics[node],
            "cluster": ";".join(members),
            "segment_bytes": "32MiB",
            "throttle": "off",
            **settings,
        }
        lines = (f"{name} = {json.dumps(str(value))}\n" for name, value in settings.items())
        (self.directory / f"node-{node}.toml").write_text("".join(lines))

    def start(self, node: int, program: Path) -> None:
        self.programs[node] = program
        with (self.directory / f"node-{node}.log").open("ab") as log:
            command = [str(program), "node", "--config", f"node-{node}.toml"]
            self.processes[node] = subprocess.Popen(
                command, cwd=self.directory, env=self.variables, stdout=log, stderr=log
            )

    def stop(self, node: int) -> None:
        self.processes[node].terminate()
        if code := self.processes[node].wait(TIMEOUT_S):
            raise RuntimeError(f"node {node} stopped with exit code {code}")

    def start_service(self, name: str, program: Path, script: str) -> None:
        """Starts a worker, gateway or agent. `script` must end with `exec`."""
        self.history.append(script)
        with (self.directory / f"{name}.log").open("ab") as log:
            self.services[name] = subprocess.Popen(
                [*BASH, script], cwd=self.directory, env=self._shell_environment(program), stdout=log, stderr=log
            )

    def stop_service(self, name: str) -> None:
        self.services[name].terminate()
        if code := self.services[name].wait(TIMEOUT_S):
            raise RuntimeError(f"{name} stopped with exit code {code}")

    def kill_service(self, name: str) -> None:
        if (code := self.services[name].poll()) is not None:
            raise RuntimeError(f"{name} had stopped with exit code {code}")
        self.services[name].kill()
        self.services[name].wait()

    def close(self) -> None:
        for process in [*self.services.values(), *self.processes.values()]:
            process.kill()
            process.wait()

    def wait_ready(self, node: int) -> None:
        """Waits until `node` sees every node ready and a leader for every Raft group."""

        def is_ready() -> bool:
            if self.processes[node].poll() is not None:
                raise RuntimeError((self.directory / f"node-{node}.log").read_text()[-2000:])
            result = self.run(self.programs[node], "cluster status -o json --patience 2s", node)
            if result.returncode:
                return False
            status = json.loads(result.stdout)
            ready = [member["node"] for member in status["nodes"] if member["ready"]]
            return ready == list(self.nodes) and all(group["leader_node"] for group in status["groups"])

        wait_for(f"node {node}", is_ready)

    def environment(self, node: int | None = None) -> dict[str, str]:
        """For a `braid` command that connects to `node`, or to any node."""
        scheme = "https://" if self.ca else ""
        endpoints = ",".join(scheme + self.clients[n] for n in ([node] if node else self.nodes))
        ca = {"BRAID_CA": str(self.ca)} if self.ca else {}
        # DuckDB is installed below the home directory.
        paths = {"PATH": os.defpath, "HOME": str(Path.home())}
        return {**paths, "BRAID_ENDPOINT": endpoints, "BRAID_KEY": self.key, **ca, **self.variables}

    def _shell_environment(self, program: Path) -> dict[str, str]:
        return self.environment() | {"PATH": f"{program.parent}:{os.environ['PATH']}"}

    def run(self, program: Path, line: str, node: int | None = None) -> subprocess.CompletedProcess[str]:
        self.history.append(f"braid {line}")
        return self._capture([str(program), *shlex.split(line)], self.environment(node))

    def shell(self, program: Path, script: str) -> list[str]:
        """Runs a script in which `braid` is `program`. It must succeed. Returns the lines that it prints."""
        self.history.append(script)
        result = self._capture([*BASH, script], self._shell_environment(program))
        if result.returncode:
            raise RuntimeError(f"{script}: exit code {result.returncode}\n{result.stdout}{result.stderr}")
        return result.stdout.splitlines()

    def _capture(self, command: list[str], environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            cwd=self.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def braid(self, program: Path, line: str, node: int | None = None) -> list[Any]:
        """Runs a command that must succeed, and returns the JSON documents that it prints."""
        result = self.run(program, f"{line} -o json", node)
        if result.returncode:
            raise RuntimeError(f"{program} {line}: exit code {result.returncode}\n{result.stdout}{result.stderr}")
        return [json.loads(document) for document in result.stdout.splitlines()]

    def aws(self, node: int, service: str = "kinesis", key: str | None = None) -> Any:
        return self.aws_at(self.clients[node], service, key)

    def aws_at(self, address: str, service: str, key: str | None = None) -> Any:
        """A boto3 client that never retries, so that it hides no failure."""
        key_id, secret = (key or self.key).split(":")
        return boto3.client(
            service,
            endpoint_url=f"{'https' if self.ca else 'http'}://{address}",
            region_name="us-east-1",
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            verify=self.ca and str(self.ca),
            config=Config(retries={"total_max_attempts": 1}, proxies={}, defaults_mode="legacy"),
        )
