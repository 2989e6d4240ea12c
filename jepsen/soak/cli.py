"""The `braid` command, as one user of one cluster runs it."""

import json
import os
import shlex
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from .processes import BOUND_S, StepError, log, wait_for

# Exit codes, from docs/reference/cli.md.
WRONG_USAGE = 2
NOT_FOUND = 3

ATTEMPTS_BEFORE_WARNING = 10

Outcome = subprocess.CompletedProcess[str]


@dataclass(frozen=True)
class Cli:
    # A symbolic link, which an upgrade replaces.
    program: Path
    endpoints: list[str]
    ca: Path
    key_file: Path
    # Gets each command that has failed.
    log_file: Path

    def with_key(self, key_file: Path) -> "Cli":
        return replace(self, key_file=key_file)

    def environment(self) -> dict[str, str]:
        return {
            "BRAID_ENDPOINT": ",".join(self.endpoints),
            "BRAID_CA": str(self.ca),
            "BRAID_KEY_FILE": str(self.key_file),
        }

    def attempt(self, *arguments: object, environment: dict[str, str] | None = None) -> Outcome:
        words = [str(argument) for argument in arguments]
        outcome = subprocess.run(
            [self.program.resolve(), *words],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            env=os.environ | self.environment() | (environment or {}),
            timeout=BOUND_S,
            check=False,
        )
        if outcome.returncode != 0:
            with self.log_file.open("a") as log_file:
                log_file.write(f"{time.strftime('%T', time.gmtime())} {describe(outcome)}\n")
        if outcome.returncode == WRONG_USAGE:
            raise StepError(describe(outcome))
        return outcome

    def once(self, *arguments: object, environment: dict[str, str] | None = None) -> str:
        """Runs a command that must succeed at its first attempt."""
        outcome = self.attempt(*arguments, environment=environment)
        if outcome.returncode != 0:
            raise StepError(describe(outcome))
        return outcome.stdout

    def run(self, *arguments: object, is_done: Callable[[], bool] = lambda: False) -> str:
        """Repeats a command while faults make it fail.

        A command that is not idempotent needs `is_done`, which tells whether a failed attempt has had its effect.
        """
        outcomes: list[Outcome] = []

        def has_succeeded() -> bool:
            outcomes.append(self.attempt(*arguments))
            if len(outcomes) == ATTEMPTS_BEFORE_WARNING:
                log(f"still trying: {describe(outcomes[-1]).strip()}")
            return outcomes[-1].returncode == 0 or is_done()

        try:
            wait_for("a command succeeds", has_succeeded, every_s=2)
        except StepError as error:
            if outcomes:
                raise StepError(f"{error}: {describe(outcomes[-1])}") from error
            raise
        return outcomes[-1].stdout

    def ask(self, *arguments: object) -> Any:
        return json.loads(self.run(*arguments, "-o", "json"))

    def create(self, kind: str, name: str, *flags: object) -> None:
        self.run(kind, "create", name, *flags, is_done=lambda: self.attempt(kind, "describe", name).returncode == 0)


def describe(outcome: Outcome) -> str:
    return f"`braid {shlex.join(outcome.args[1:])}` exits with {outcome.returncode}: {outcome.stdout[:2000]}{outcome.stderr}"
