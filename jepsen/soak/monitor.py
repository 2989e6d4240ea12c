"""Watches a run: asks the doctor, measures the use of resources, and restarts processes that end by themselves."""

import contextlib
import json
import os
import time
from pathlib import Path

from .deployment import Deployment
from .health import Interval, Measure, Sample, Verdict
from .processes import Threads

MIB = 1 << 20


class Monitor:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._began = time.monotonic()
        self.verdicts: list[Verdict] = []
        self.samples: list[Sample] = []

    def start(self, threads: Threads) -> None:
        self._began = time.monotonic()
        threads.repeat("doctor", self.ask_doctor, pause_s=4)
        threads.repeat("measurements", self._measure, pause_s=10)
        threads.repeat("supervisor", self.restart_crashed, pause_s=2)

    def ask_doctor(self) -> bool:
        began = time.monotonic()
        outcome = self._deployment.main.cli.attempt("doctor", "-o", "json", "--timeout=5s")
        is_well = outcome.returncode == 0 and json.loads(outcome.stdout)["well"]
        self.verdicts.append(Verdict(Interval(began, time.monotonic()), is_well))
        return is_well

    def restart_crashed(self) -> None:
        for processes in self._deployment.processes().values():
            for process in processes:
                process.restart_if_crashed()

    def _measure(self) -> None:
        values: dict[Measure, float] = {}
        # The largest process of a kind is usually the one that the nemesis spares.
        for kind, processes in self._deployment.processes().items():
            pids = [pid for process in processes if (pid := process.pid)]
            values[Measure(f"the largest {kind}", "MiB of memory")] = max(map(resident_bytes, pids), default=0) / MIB
            values[Measure(f"the largest {kind}", "open files")] = max(map(count_open_files, pids), default=0)
        sizes = [size for node in self._deployment.main.nodes for size in file_sizes(node.data)]
        values[Measure("all nodes", "files")] = len(sizes)
        values[Measure("all nodes", "MiB on disk")] = sum(sizes) / MIB

        sample = Sample(time.monotonic() - self._began, values)
        self.samples.append(sample)
        with (self._deployment.logs / "measurements.jsonl").open("a") as file:
            named = {f"{subject}, {unit}": round(value) for (subject, unit), value in values.items()}
            print(json.dumps({"elapsed_s": round(sample.elapsed_s), **named}), file=file)


def resident_bytes(pid: int) -> int:
    """Without the program's own pages, which the kernel drops and loads as it likes."""
    try:
        _size, resident, shared, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
    except (FileNotFoundError, ProcessLookupError):
        return 0
    return (resident - shared) * os.sysconf("SC_PAGE_SIZE")


def count_open_files(pid: int) -> int:
    try:
        return len(os.listdir(f"/proc/{pid}/fd"))
    except (FileNotFoundError, ProcessLookupError):
        return 0


def file_sizes(directory: Path) -> list[int]:
    """The space that each file takes on the disk."""
    sizes = []
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                sizes.append(os.stat(os.path.join(parent, name)).st_blocks * 512)
    return sizes
