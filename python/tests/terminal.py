"""Types a page's commands into a shell, and compares what they print with what the page shows.

A `sh` block is one command whose output is not shown. In a `console` block, a command follows a prompt, `$` or `node$`.
In its output, `…` stands for any text within a line; alone on a line, it stands for any lines.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import select
import signal
import socket
import subprocess
from typing import NamedTuple

from cluster import BOUND_S, PROGRAM, wait_for
from manual import ROOT


class Step(NamedTuple):
    prompt: str
    command: str
    output: str | None

    def shows(self, printed):
        if self.output is None:
            return True
        pattern = "".join(
            r"(?:.*\n)*" if line == "…" else ".*".join(map(re.escape, line.split("…"))) + r" *\n"
            for line in self.output.splitlines()
        )
        return re.fullmatch(pattern, printed) is not None


def steps(page, replacements):
    """The page's commands, after each key of `replacements` was replaced by its value."""
    text = (ROOT / "docs" / page).read_text()
    assert all(old in text for old in replacements), replacements
    text = re.sub("|".join(map(re.escape, replacements)), lambda old: replacements[old[0]], text)
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```", text, re.DOTALL | re.MULTILINE):
        if language == "sh":
            yield Step("$", block.strip(), None)
        elif language == "console":
            before, *parts = re.split(r"^(\w*\$) (.*)\n", block, flags=re.MULTILINE)
            assert not before, f"output without a command: {before}"
            yield from map(Step, parts[::3], parts[1::3], parts[2::3])
        else:
            assert language == "yaml", f"no test runs this block: {block}"


def free_ports(count):
    """The first of `count` consecutive free ports, below those that the kernel hands out."""
    for first in random.sample(range(22100, 23000 - count), 200):
        with contextlib.suppress(OSError):
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
            return first
    raise AssertionError("no free ports")


class Terminal:
    """One bash, which keeps its variables and jobs between commands. Its jobs end with it."""

    def __init__(self, directory, log, **environment):
        self._log = log
        path = os.pathsep.join([os.path.dirname(PROGRAM), os.environ["PATH"]])
        self._bash = subprocess.Popen(
            ["bash", "-o", "pipefail"],
            cwd=directory,
            env={**os.environ, "PATH": path, **environment},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
            start_new_session=True,
        )
        # The shell outlives Ctrl-C, as an interactive one does. It writes exit codes to descriptor 3.
        self._send("trap : INT; exec 3>&1")

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        os.killpg(self._bash.pid, signal.SIGKILL)
        self._bash.communicate()

    def type(self, command):
        """Starts a command. Any line of it that fails gives it its exit code."""
        self._log.unlink(missing_ok=True)
        self._log.touch()
        self._send(f"code=0; trap 'code=$?' ERR; {{ {command}\n}} >>'{self._log}' 2>&1 </dev/null 3>&-; echo $code >&3")

    def printed(self):
        return self._log.read_text(encoding="utf-8", errors="replace")

    def exit_code(self):
        assert select.select([self._bash.stdout], [], [], 2 * BOUND_S)[0], f"it does not end:\n{self.printed()}"
        return int(self._bash.stdout.readline())

    def press_ctrl_c(self):
        os.killpg(self._bash.pid, signal.SIGINT)
        assert self.exit_code() == 0, self.printed()

    def run(self, step, exit_code=0, repeat=False):
        """Checks a step. With `repeat`, for a command that is safe to repeat, runs it until it prints what is shown."""

        def is_as_shown():
            self.type(step.command)
            return self.exit_code() == exit_code and step.shows(self.printed())

        with self._explaining(step):
            assert wait_for("it prints that", is_as_shown) if repeat else is_as_shown(), f"or not exit code {exit_code}"

    def start(self, step):
        """Checks a step whose command keeps running."""
        self.type(step.command)
        with self._explaining(step):
            wait_for("it prints that", lambda: step.shows(self.printed()))

    @contextlib.contextmanager
    def _explaining(self, step):
        try:
            yield
        except AssertionError as error:
            raise AssertionError(f"$ {step.command}\nshown:\n{step.output}\nprinted:\n{self.printed()}") from error

    def _send(self, line):
        self._bash.stdin.write(line + "\n")
        self._bash.stdin.flush()
