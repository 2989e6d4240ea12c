"""Child processes, threads, and waiting for a condition."""

import os
import signal
import subprocess
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from .history import Violation

ROOT = Path(__file__).parents[2]

# No step of a run takes this long, even during faults on a busy machine.
BOUND_S = 420

Result = TypeVar("Result")

_began = time.monotonic()


class StepError(Exception):
    """A step of the run has failed, or has not ended within its bound."""


@dataclass(frozen=True)
class Journal:
    """Where a run's parts leave their logs and their findings."""

    logs: Path
    violations: list[Violation]


def log(message: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - _began), 60)
    print(f"{time.strftime('%T', time.gmtime())} +{minutes:02}:{seconds:02}  {message}\n", end="", flush=True)


def wait_for(what: str, condition: Callable[[], Result | None], every_s: float = 1) -> Result:
    deadline = time.monotonic() + BOUND_S
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise StepError(f"waited {BOUND_S} s until {what}")
        time.sleep(every_s)
    return result


class Process:
    """A service that can be started again. It appends its output to NAME.log."""

    def __init__(self, name: str, journal: Journal, program: Path, arguments: Sequence[object]) -> None:
        self.name = name
        self.program = program
        self.arguments = [str(argument) for argument in arguments]
        self.environment: dict[str, str] = {}
        # The firewall tells processes apart by their group.
        self.group_id: int | None = None
        self.log_file = journal.logs / f"{name}.log"
        self.output_file = self.log_file
        # Held by the action that is disturbing the process.
        self.turn = threading.Lock()
        self._violations = journal.violations
        self._child: subprocess.Popen[bytes] | None = None
        self._lock = threading.RLock()

    @property
    def pid(self) -> int | None:
        child = self._child
        return child.pid if child else None

    def start(self) -> None:
        with self._lock, self.output_file.open("ab", buffering=0) as output, self.log_file.open("ab") as errors:
            assert self._child is None, f"{self.name} is running"
            # The last process may have been killed in the middle of a line.
            output.write(b"\n")
            self._child = subprocess.Popen(
                [self.program, *self.arguments],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                env=os.environ | self.environment,
                group=self.group_id,
            )

    def restart_if_crashed(self) -> None:
        """As a service manager would, so that the run can go on and find more."""
        with self._lock:
            if self._child and self._child.poll() is not None:
                self._take_child()
                self.start()

    def kill(self) -> None:
        with self._lock:
            if self._child:
                self._end(lambda child: child.kill())

    def stop(self) -> None:
        self._end(lambda child: child.terminate())

    def stop_with(self, command: Callable[[], object]) -> None:
        """Runs a command that makes the process exit."""
        self._end(lambda _: command())

    def pause(self) -> None:
        self._send(signal.SIGSTOP)

    def resume(self) -> None:
        self._send(signal.SIGCONT)

    def _send(self, number: signal.Signals) -> None:
        with self._lock:
            assert self._child, f"{self.name} is not running"
            self._child.send_signal(number)

    def _end(self, request: Callable[[subprocess.Popen[bytes]], object]) -> None:
        child = self._take_child()
        try:
            request(child)
            child.wait(BOUND_S)
        finally:
            child.kill()
            child.wait()

    def _take_child(self) -> subprocess.Popen[bytes]:
        with self._lock:
            child = self._child
            assert child, f"{self.name} is not running"
            self._child = None
            if (code := child.poll()) is not None:
                log(f"{self.name} has ended by itself, with {code}")
                self._violations.append(Violation("crash", self.name, f"it has ended with {code}; see {self.log_file}"))
            return child


class Threads:
    """Threads that end together. An exception in one becomes a violation in `failures`."""

    def __init__(self, failures: list[Violation]) -> None:
        self.stopping = threading.Event()
        self._failures = failures
        self._threads: list[threading.Thread] = []

    def start(self, name: str, work: Callable[[], object]) -> None:
        def guarded() -> None:
            try:
                work()
            except Exception as error:  # noqa: BLE001 - every failure must reach the report
                log(f"{name} has failed:\n{traceback.format_exc()}")
                self._failures.append(Violation("aborted", name, repr(error)))

        thread = threading.Thread(target=guarded, name=name, daemon=True)
        self._threads.append(thread)
        thread.start()

    def repeat(self, name: str, step: Callable[[], object], pause_s: float) -> None:
        def work() -> None:
            while not self.stopping.is_set():
                step()
                self.stopping.wait(pause_s)

        self.start(name, work)

    def stop(self) -> None:
        """Lets each thread finish its step."""
        self.stopping.set()
        for thread in self._threads:
            thread.join(2 * BOUND_S)
            if thread.is_alive():
                raise StepError(f"{thread.name} hangs")
