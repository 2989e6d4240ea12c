"""Runs a suite's script, with or without a time limit."""

import enum
import os
import signal
import subprocess
import time

from .suites import ROOT, Suite

# The exit code of a script that this machine can't run (`cannot_run` in scripts/common).
CANNOT_RUN = 77
# How long a stopped suite may take to stop its nodes and containers, before it is killed.
GRACE_SECONDS = 20


class Outcome(enum.Enum):
    PASSED = "ok"
    FAILED = "FAILED"
    CANNOT_RUN = "NOT RUN: this machine lacks a tool or a privilege"
    STOPPED = "NOT FINISHED: stopped when the time was up"

    @staticmethod
    def from_exit_code(code: int) -> "Outcome":
        return {0: Outcome.PASSED, CANNOT_RUN: Outcome.CANNOT_RUN}.get(code, Outcome.FAILED)


def run(suite: Suite) -> Outcome:
    """Runs the suite on the user's terminal, where it can ask about sudo."""
    return Outcome.from_exit_code(subprocess.call(suite.command, cwd=ROOT))


def run_within(suite: Suite, seconds: float) -> Outcome:
    """Runs the suite in a process group of its own, and ends that group afterwards."""
    process = subprocess.Popen(suite.command, cwd=ROOT, stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        return Outcome.from_exit_code(process.wait(seconds))
    except subprocess.TimeoutExpired:
        return Outcome.STOPPED
    finally:
        stop_group(process)


def stop_group(leader: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + GRACE_SECONDS
    try:
        os.killpg(leader.pid, signal.SIGTERM)
        # A script may end before its children have cleaned up. Signal 0 fails once the whole group is gone.
        while time.monotonic() < deadline:
            leader.poll()
            os.killpg(leader.pid, 0)
            time.sleep(0.1)
        os.killpg(leader.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    leader.wait()
