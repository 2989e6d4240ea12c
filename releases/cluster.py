"""Nodes on loopback, each of which can run the program of any release."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

TIMEOUT_S = 120
# Below the ephemeral range, so that no outgoing connection takes a node's port while it restarts.
PORTS = range(23000, 24000)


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
    """Owns its node processes: `close` ends them."""

    def __init__(self, directory: Path, size: int) -> None:
        ports = free_ports()
        self.directory = directory
        self.nodes = range(1, size + 1)
        self.clients, self.peers, self.metrics = ({n: f"127.0.0.1:{next(ports)}" for n in self.nodes} for _ in range(3))
        self.programs: dict[int, Path] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.ca: Path | None = None
        self.key = "TESTKEY:test-secret"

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
            self.processes[node] = subprocess.Popen(command, cwd=self.directory, env={}, stdout=log, stderr=log)

    def stop(self, node: int) -> None:
        self.processes[node].terminate()
        if code := self.processes[node].wait(TIMEOUT_S):
            raise RuntimeError(f"node {node} stopped with exit code {code}")

    def close(self) -> None:
        for process in self.processes.values():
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
        return {"PATH": os.defpath, "BRAID_ENDPOINT": endpoints, "BRAID_KEY": self.key, **ca}

    def run(self, program: Path, line: str, node: int | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [program, *line.split()],
            cwd=self.directory,
            env=self.environment(node),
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
        """A boto3 client that never retries, so that it hides no failure."""
        key_id, secret = (key or self.key).split(":")
        return boto3.client(
            service,
            endpoint_url=f"{'https' if self.ca else 'http'}://{self.clients[node]}",
            region_name="us-east-1",
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            verify=self.ca and str(self.ca),
            config=Config(retries={"total_max_attempts": 1}, proxies={}, defaults_mode="legacy"),
        )
