"""Runs `braid dev --throwaway` as a child process."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Mapping
from importlib.metadata import files
from pathlib import Path
from typing import Any

STOP_SECONDS = 30


class BraidError(Exception):
    """The node did not start, or a command failed. The message has Braid's own."""


def find_program() -> Path:
    """The `braid` of this wheel, also if its environment is not activated."""
    for file in files("braid-server") or []:
        if file.name == "braid":
            return Path(file.locate()).resolve()
    raise BraidError("the package braid-server lacks the program braid: install it again")


class Node:
    """One empty node on a free port. It runs inside a `with` block, and ends with this process at the latest.

    `settings` are node settings, such as `{"throttle": "off"}`. They override the `BRAID_*` variables of this process.
    """

    def __init__(self, settings: Mapping[str, object] | None = None) -> None:
        self._variables = {f"BRAID_{name.upper()}": _as_text(value) for name, value in (settings or {}).items()}
        self._process: subprocess.Popen[bytes] | None = None
        self.endpoint = ""
        """`HOST:PORT`, for Braid's own clients."""

    @property
    def kinesis_endpoint(self) -> str:
        """The `endpoint_url` for AWS's SDKs."""
        return f"http://{self.endpoint}"

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which Braid's clients and AWS's SDKs use this node."""
        return {
            "BRAID_ENDPOINT": self.endpoint,
            "AWS_ENDPOINT_URL_KINESIS": self.kinesis_endpoint,
            "AWS_ENDPOINT_URL_FIREHOSE": self.kinesis_endpoint,
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_DEFAULT_REGION": "us-east-1",
        }

    def __enter__(self) -> Node:  # noqa: PYI034 (typing.Self needs Python 3.11)
        self._start([])
        return self

    def __exit__(self, *error: object) -> None:
        self._stop()

    def reset(self) -> None:
        """Replaces the node with an empty one on the same port, so clients can be kept."""
        self._stop()
        self._start(["--port", self.endpoint.rpartition(":")[2]])

    def throttle(self, stream: str, records_per_second: int = 1) -> None:
        """Lowers the write limit of the stream's shards. Further records get `ProvisionedThroughputExceededException`."""
        if self._child_environment().get("BRAID_THROTTLE") in ("off", "false"):
            raise BraidError("this node enforces no limits, because its setting throttle is off")
        self.run("stream", "update", f"--write-records={records_per_second}", "--", stream)

    def run(self, *arguments: str) -> list[Any]:
        """Runs a `braid` command against this node, and returns the JSON documents that it prints."""
        command = [str(find_program()), "--output=json", f"--endpoint={self.endpoint}", *arguments]
        ended = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, env=self._child_environment(), check=False
        )
        if ended.returncode != 0:
            raise BraidError(f"braid {' '.join(arguments)}: {ended.stderr.decode(errors='replace').strip()}")
        return [json.loads(line) for line in ended.stdout.splitlines()]

    def _child_environment(self) -> dict[str, str]:
        of_other_clusters = ("BRAID_CA", "BRAID_KEY", "BRAID_KEY_FILE")
        inherited = {name: value for name, value in os.environ.items() if name not in of_other_clusters}
        return inherited | self._variables

    def _start(self, flags: list[str]) -> None:
        command = [str(find_program()), "dev", "--throwaway", "--exit-with-stdin", "--output=json", *flags]
        with tempfile.TemporaryFile() as log:
            # In a session of its own, Ctrl-C does not end it before the tests' clean-up has run.
            self._process = process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=self._child_environment(),
                start_new_session=True,
            )
            assert process.stdout is not None
            # It prints a line or ends, within its --ready-within.
            ready = process.stdout.readline()
            log.seek(0)
            messages = log.read().decode(errors="replace").strip()
        # `braid dev` only warns of an unknown variable, which may be meant for another program.
        unknown = [name[len("BRAID_") :].lower() for name in self._variables if f"{name} is not a setting" in messages]
        if unknown or not ready:
            self._stop()
            raise BraidError(
                f"unknown settings: {', '.join(unknown)}" if unknown else f"the node did not start: {messages}"
            )
        self.endpoint = json.loads(ready)["endpoints"][0]

    def _stop(self) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        # A forked child of this process may hold the node's standard input open, so closing it is not enough.
        process.terminate()
        try:
            process.communicate(timeout=STOP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()


def _as_text(value: object) -> str:
    if isinstance(value, bool):
        return "on" if value else "off"
    if isinstance(value, (list, tuple)):
        return ",".join(map(str, value))
    return str(value)
