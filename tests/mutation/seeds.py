"""Runs one seed of the simulator in a process of its own, with or without mutants."""

import os
import re
import signal
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

# A mutant may allocate without end.
MEMORY_KIB = 6 << 20


@dataclass(frozen=True)
class Run:
    seed: int
    cpu_seconds: float
    # The first violation, or how the process died. `None` if the run passed, or used up its time.
    failure: str | None
    # Whether it has used up its time. The kernel's limit goes by coarser samples than `cpu_seconds`.
    is_cut_off: bool
    # The ids of the mutants that could have changed this run.
    reached: frozenset[int]


@dataclass(frozen=True)
class Simulator:
    program: Path
    profile: str

    def run(self, seed: int, mutants: list[int], cpu_seconds_max: float) -> Run:
        limits = f'ulimit -S -c 0 -v {MEMORY_KIB} -t {int(cpu_seconds_max) + 1} && exec "$@"'
        command = ["bash", "-c", limits, "bash", str(self.program), "--seed", str(seed), "--profile", self.profile]
        environment = {"MUTANT": ",".join(str(mutant) for mutant in mutants)}
        with tempfile.TemporaryFile() as file:
            process = subprocess.Popen(command, env=environment, stdout=file, stderr=file)
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            file.seek(0)
            output = file.read().decode(errors="replace")
        reached = frozenset(int(found) for found in re.findall(r"reached (\d+)$", output, re.MULTILINE))
        is_cut_off = process.returncode == -signal.SIGXCPU
        return Run(seed, usage.ru_utime + usage.ru_stime, failure(process.returncode, output), is_cut_off, reached)


def failure(exit_code: int, output: str) -> str | None:
    if exit_code in (0, -signal.SIGXCPU):
        return None
    if violation := re.search(r"^=== seed \d+ FAILED.*\n\s*(.*)", output, re.MULTILINE):
        return violation[1]
    last_lines = " ".join(output.splitlines()[-3:])
    return f"[crash] exit code {exit_code}: {last_lines}"
