"""Judges the mutants of the data groups' state, and of the steps of resharding and moves, by braid-stream's tests.

Each mutant meets the tests that reach it. The run fails unless the survivors are exactly those of survivors.txt.
"""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from mutants import Mutant
from workspace import Workspace

CRATE = "core/stream"
FILES = ["group.rs", "group/*.rs", "catalog/change.rs", "catalog/scaling.rs", "catalog/shard_moves.rs"]
PROPTEST = {"RNG_SEED": "1", "CASES": "64", "MAX_SHRINK_ITERS": "0", "DISABLE_FAILURE_PERSISTENCE": "1"}


class Test:
    """A test that has passed without mutants."""

    def __init__(self, directory: Path, program: Path, name: str) -> None:
        self.directory = directory
        self.command = [str(program), name, "--exact", "--nocapture"]
        started = time.monotonic()
        self.reached = set(self.run("none").splitlines())
        self.seconds = time.monotonic() - started

    def run(self, mutant: str) -> str:
        """Raises unless the test passes."""
        env = {f"PROPTEST_{name}": value for name, value in PROPTEST.items()} | {"MUTANT": mutant}
        done = subprocess.run(
            self.command, cwd=self.directory, env=env, timeout=120, check=True, capture_output=True, text=True
        )
        return done.stderr

    def catches(self, mutant: Mutant) -> bool:
        if f"reached {mutant.id}" not in self.reached:
            return False
        try:
            self.run(str(mutant.id))
        except subprocess.SubprocessError:
            return True
        return False


def judge(jobs: int) -> bool:
    workspace = Workspace("tests", {f"{CRATE}/src/{file}": ".*" for file in FILES})
    programs = workspace.build(["test", "--quiet", "--no-run", "-p", "braid-stream"])
    listed = [(program, name) for program in programs for name in test_names(program)]
    with ThreadPoolExecutor(jobs) as pool:
        tests = list(pool.map(lambda test: Test(workspace.path / CRATE, *test), listed))
        tests.sort(key=lambda test: test.seconds)
        caught = list(pool.map(lambda mutant: any(test.catches(mutant) for test in tests), workspace.mutants))
    survivors = {describe(mutant) for mutant, is_caught in zip(workspace.mutants, caught, strict=True) if not is_caught}
    lines = Path(__file__).with_name("survivors.txt").read_text().splitlines()
    explained = {line for line in lines if line and not line.startswith("#")}
    for mutant in sorted(explained ^ survivors):
        print("no longer survives:" if mutant in explained else "survives:", mutant)
    print(f"{sum(caught)} of {len(caught)} mutants caught")
    return explained == survivors


def test_names(program: Path) -> list[str]:
    lines = subprocess.check_output([program, "--list", "--format", "terse"], text=True).splitlines()
    return [line.removesuffix(": test") for line in lines]


def describe(mutant: Mutant) -> str:
    return f"{os.path.relpath(mutant.path, f'{CRATE}/src')}: {mutant.change}"
