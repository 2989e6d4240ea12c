"""A node that runs in the past, and the files in which a recording keeps its data, commands and metrics."""

import json
import re
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from datetime import timedelta
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

from cluster import TIMEOUT_S, Cluster
from freezegun import freeze_time

# Beyond the longest retention. So a test that depends on the date fails at once, and not in a year.
CLOCK_OFFSET_S = -400 * 86_400


class Step(NamedTuple):
    """A shell script, and the lines that it prints. JSON objects may have more keys."""

    script: str
    prints: Sequence[object] = ()
    # Whether to repeat the script until it prints that.
    waits: bool = False

    def take(self, cluster: Cluster, program: Path) -> None:
        deadline = time.monotonic() + (TIMEOUT_S if self.waits else 0)
        while True:
            lines = cluster.shell(program, self.script)
            documents = [json.loads(line) if line.startswith("{") else line for line in lines]
            if len(documents) == len(self.prints) and all(map(_contains, documents, self.prints)):
                return
            assert time.monotonic() < deadline, f"{self}\nprinted: {lines}"
            time.sleep(0.2)


def _contains(found: object, expected: object) -> bool:
    if isinstance(expected, dict) and isinstance(found, dict):
        return all(key in found and _contains(found[key], value) for key, value in expected.items())
    if isinstance(expected, list) and isinstance(found, list):
        return len(found) == len(expected) and all(map(_contains, found, expected))
    return found == expected


def recording_time() -> AbstractContextManager[object]:
    """For calls of the AWS APIs, which check the time of a signature."""
    return freeze_time(timedelta(seconds=CLOCK_OFFSET_S), tick=True)


@contextmanager
def single_node(directory: Path, program: Path, **overrides: object) -> Iterator[tuple[Cluster, dict[str, object]]]:
    """A running node with an access key, and its settings."""
    with tempfile.TemporaryDirectory() as build:
        library = f"{build}/clock.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("clock.c")], check=True)
        variables = {"LD_PRELOAD": library, "CLOCK_OFFSET_S": str(CLOCK_OFFSET_S)}
        with closing(Cluster(directory, 1, variables)) as cluster:
            settings = _write_keys(cluster) | overrides
            cluster.configure(1, settings)
            start_node(cluster, program)
            yield cluster, settings


def start_node(cluster: Cluster, program: Path) -> None:
    cluster.start(1, program)
    cluster.wait_ready(1)


def _write_keys(cluster: Cluster) -> dict[str, object]:
    key_id, secret = cluster.key.split(":")
    admin = f'[[key]]\nid = "{key_id}"\nsecret = "{secret}"\naccount = "000000000000"\nuser = "admin"\n'
    write_files(cluster, {"keys.toml": admin, "cluster.key": "A" * 43 + "=\n"})
    keys = {"credentials": "keys.toml", "cluster_key": "cluster.key"}
    return {"data_groups": 1, "retention_ceiling_hours": 8760, "throttle": "on", **keys}


def write_files(cluster: Cluster, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (cluster.directory / name).write_text(text)


def compact(document: object) -> str:
    return json.dumps(document, separators=(",", ":"))


def json_lines(documents: Iterable[object]) -> str:
    return "".join(compact(document) + "\n" for document in documents)


def stop_and_archive(cluster: Cluster, out: Path, **manifest: object) -> None:
    cluster.stop(1)
    stopped_ms = int((time.time() + CLOCK_OFFSET_S) * 1000)
    write_files(cluster, {"manifest.json": json.dumps({"stopped_ms": stopped_ms, "key": cluster.key, **manifest})})
    lines = (" ".join(line.split()) for script in cluster.history for line in script.splitlines())
    commands = dict.fromkeys(line for line in lines if line and not line.startswith("{"))
    (out / "history.txt").write_text("".join(f"{line}\n" for line in commands))
    # Logs describe the machine. A node recreates its ballast.
    logs = [f"./{name}.log" for name in cluster.services]
    excluded = [f"--exclude={name}" for name in ("node-1.*", "LOG*", "ballast", *logs)]
    tar = ["tar", "--format=gnu", "--sparse", "--hole-detection=raw", "--owner=0", "--group=0", *excluded]
    subprocess.run([*tar, "-czf", out / "stored.tar.gz", "."], cwd=cluster.directory, check=True)


def write_outputs(cluster: Cluster, program: Path, lines: Iterable[str], file: Path, *, may_fail: bool) -> None:
    """Runs `braid` commands, and records each with its JSON documents."""

    def output(line: str) -> list[object]:
        if not may_fail:
            return cluster.braid(program, line)
        result = cluster.run(program, f"{line} -o json")
        assert result.returncode != 2, f"{line}: {result.stderr}"
        return [
            json.loads(text) for text in (result.stdout or result.stderr).splitlines() if text.startswith(("{", "["))
        ]

    file.write_text(json_lines((line, output(line)) for line in lines).replace(str(cluster.directory), "."))


def write_metrics(address: str, file: Path) -> None:
    """A line for each series: its name and those of its labels."""
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    series = {" ".join([name, *re.findall(r'(\w+)="', labels)]) for name, labels in re.findall(r"(?m)^(\w+)(.*)", page)}
    file.write_text("\n".join(sorted(series)) + "\n")
