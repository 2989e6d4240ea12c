"""Three nodes in a temporary directory, and a worker whose CPU time and memory can be read."""

import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

TIMEOUT_S = 600
NODES = 3
SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"


@dataclass
class Program:
    process: subprocess.Popen[bytes]
    log: Path

    def wait_for(self, what: str, condition: Callable[[], object], poll_s: float = 0.5) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            if self.process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"gave up waiting for {what}; {self.log.name} ends with:\n{self.log.read_text()[-3000:]}")
            time.sleep(poll_s)

    def cpu_s(self) -> float:
        """User and system time of all threads, since the program started."""
        return cpu_s(self.process.pid)

    def children_cpu_s(self) -> float:
        """The same for the child processes that are running."""
        lists = Path(f"/proc/{self.process.pid}/task").glob("*/children")
        return sum(cpu_s(int(child)) for children in lists for child in children.read_text().split())

    def peak_rss_mib(self) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def tool(name: str) -> Path:
    """The directory of a counterpart's programs."""
    return Path(subprocess.check_output([SCRIPTS / "pipeline-tools", name], text=True).strip())


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Cluster:
    def __init__(self, programs: Path, home: Path, port: int) -> None:
        self.programs, self.home = programs, home
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("BRAID_")}
        self.environment["BRAID_ENDPOINT"] = ",".join(f"127.0.0.1:{port + node}" for node in range(NODES))

    def braid(self, *arguments: object) -> Any:
        """Runs a command, and returns its JSON output."""
        command = [str(word) for word in (self.programs / "braid", "--output=json", *arguments)]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"{' '.join(command)} failed:\n{done.stderr}")
        return json.loads(done.stdout)

    @contextmanager
    def producer(self, stream: str) -> Iterator[IO[bytes]]:
        """Each line that is written becomes a record. Its key is the field `id`."""
        command = [str(self.programs / "braid"), "put", stream, "--format=lines", "--key-field=id"]
        with subprocess.Popen(command, env=self.environment, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as put:
            assert put.stdin
            yield put.stdin
        if put.returncode:
            sys.exit("braid put failed")

    @contextmanager
    def reader(self, stream: str) -> Iterator[IO[bytes]]:
        """A line for each record, as it arrives."""
        command = [str(self.programs / "braid"), "tail", stream, "--from=trim-horizon"]
        with subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as tail:
            assert tail.stdout
            try:
                yield tail.stdout
            finally:
                tail.terminate()

    @contextmanager
    def worker(self, configuration: str = "") -> Iterator[Program]:
        (self.home / "worker.toml").write_text(f'directories = ["."]\n{configuration}')
        with self.running("braid-worker", "--config=worker.toml") as worker:
            yield worker

    @contextmanager
    def running(self, program: str, *arguments: str) -> Iterator[Program]:
        command, log = [str(self.programs / program), *arguments], self.home / f"{program}.log"
        with (
            log.open("wb") as output,
            subprocess.Popen(command, cwd=self.home, env=self.environment, stdout=output, stderr=output) as process,
        ):
            try:
                yield Program(process, log)
            finally:
                process.terminate()


@contextmanager
def dev_cluster(programs: Path) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="braid-bench.") as home:
        port = free_port()
        cluster = Cluster(programs, Path(home), port)
        with cluster.running("braid", "dev", "--no-worker", "--throttle=off", f"--port={port}") as dev:
            dev.wait_for("the cluster", lambda: b"Braid is ready" in dev.log.read_bytes())
            yield cluster


def free_port() -> int:
    """The first of the client, peer and metrics ports that `braid dev` takes."""
    for first in random.sample(range(20_000, 30_000), 100):
        try:
            for step in 0, 10, 20:
                for node in range(NODES):
                    socket.create_server(("127.0.0.1", first + step + node)).close()
        except OSError:
            continue
        return first
    sys.exit("found no free ports on 127.0.0.1")
