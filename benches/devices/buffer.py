"""Buffers messages on a device that is offline and is killed, and sends them while it is killed again. Fails if a goal is missed.

"$(scripts/pipeline-tools mqtt)/python" benches/devices/buffer.py PROGRAMS
"""

import argparse
import importlib
import os
import random
import sys
import time
from pathlib import Path
from typing import Any

MEMORY_MAX_MIB = 20
BATCH = 1_000
TAKEN_MS = 1_700_000_000_000


class Trial:
    def __init__(self, probe: Any) -> None:
        self.probe = probe
        self.random = random.Random(1)
        self.accepted: list[int] = []
        self.peak_mib = 0.0
        self.kills = 0

    def note_memory(self) -> None:
        status = Path(f"/proc/{self.probe.device.process.pid}/status").read_text()
        self.peak_mib = max(self.peak_mib, int(status.split("VmHWM:")[1].split()[0]) / 1024)

    def kill(self) -> None:
        time.sleep(self.random.random() / 200)
        self.note_memory()
        self.probe.device.kill()
        self.kills += 1

    def fill(self, messages: int, kills: int) -> None:
        """A kill comes while a batch awaits its replies."""
        doomed = set(self.random.sample(range(messages // BATCH), kills))
        batch = 0
        while len(self.accepted) < messages:
            numbers = range(batch * BATCH, (batch + 1) * BATCH)
            lines = [self.probe.request(number, taken_ms=TAKEN_MS + number) for number in numbers]
            replies = self.probe.send(lines, self.kill if batch in doomed else lambda: None)
            self.accepted += [number for number, reply in zip(numbers, replies) if reply == "200"]
            if batch in doomed:
                self.probe.start()
            batch += 1

    def drain(self, kills: int) -> None:
        total = self.probe.status()["waiting"]
        for left in [*sorted(self.random.sample(range(total), kills), reverse=True), 0]:
            while self.probe.status()["waiting"] > left:
                time.sleep(0.2)
            if left:
                self.kill()
                self.probe.start()
        self.note_memory()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory of braid, braid-gateway and braid-device")
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--kills", type=int, default=20)
    arguments = parser.parse_args()
    os.environ["BRAID"] = str(arguments.programs / "braid")
    sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "cli/tests/it/devices"))
    fleets = importlib.import_module("fleet")
    fleet = fleets.Fleet()
    with fleet.cleanup:
        fleet.start_dev("--no-gateway", "--no-worker")
        gateway = fleets.Gateway(fleet, 'publishes_per_s = 100000\nbytes_per_s = "64MiB"')
        gateway.stop()
        limits = "--write-records 100000 --write-rate 50MB --read-rate 50MB"
        trial = Trial(importlib.import_module("telemetry").Probe(fleet, "probe", gateway.mqtt, stream_flags=limits))
        started = time.monotonic()
        trial.fill(arguments.messages, arguments.kills // 2)
        print(
            f"buffered {len(trial.accepted):,} in {time.monotonic() - started:.0f} s: {trial.probe.status()}",
            flush=True,
        )
        gateway.start()
        started = time.monotonic()
        trial.drain(arguments.kills - trial.kills)
        print(
            f"sent in {time.monotonic() - started:.0f} s; {trial.kills} kills; at most {trial.peak_mib:.1f} MiB resident"
        )
        records = trial.probe.drained()
    numbers = [record["n"] for record in records]
    missing = len(set(trial.accepted) - set(numbers))
    copies = len(numbers) - len(set(numbers))
    is_exact = numbers == sorted(numbers) == [record["taken_ms"] - TAKEN_MS for record in records]
    print(f"{len(numbers):,} records: {missing} missing, {copies} copies; in order and with their times: {is_exact}")
    return int(bool(missing or copies) or not is_exact or trial.peak_mib > MEMORY_MAX_MIB)


if __name__ == "__main__":
    sys.exit(main())
