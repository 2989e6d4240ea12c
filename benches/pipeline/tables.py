"""The benchmark's parts for Iceberg tables."""

import json
import math
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from clicks import clicks
from dev_cluster import Cluster, tool
from measurements import MIB, STREAM, Result, create_delivery, drain, files, fill, verify

READ_IDS = """import sys, pyiceberg.table
print(*pyiceberg.table.StaticTable.from_metadata(sys.argv[1]).scan(selected_fields=["id"]).to_arrow()["id"])"""


def rate(cluster: Cluster, scale: float) -> Result:
    """Both drain the same backlog, in turns. Iceberg's time includes the merging that it does meanwhile."""
    records = math.ceil(1_000_000 * scale)
    fill(cluster, shards=4, records=records).unlink()
    runs: dict[str, list[float]] = {"parquet": [], "iceberg": []}
    for turn in range(3):
        for kind, check in ("parquet", verify), ("iceberg", verify_table):
            lake = create_delivery(cluster, f"{kind}-{turn}", "--every=1s", file_format=kind)
            start = time.monotonic()
            with cluster.worker() as worker:
                drain(cluster, worker, lake.name, records, poll_s=0.2)
                runs[kind].append(records / (time.monotonic() - start))
            cluster.braid("delivery", "delete", lake.name, "--yes")
            check(lake, records)
    rates = {f"{kind}_per_s": statistics.median(found) for kind, found in runs.items()}
    percent = 100 * rates["iceberg_per_s"] / rates["parquet_per_s"]
    return Result("records/s, % of Parquet's (medians of 3)", percent, 80, rates, higher_is_better=True)


def freshness(cluster: Cluster, scale: float) -> Result:
    """16 shards on two workers. Each put follows a commit, so it waits for nearly a whole interval."""
    interval_s, rounds, each = 2, math.ceil(20 * scale), 100
    cluster.braid("stream", "create", STREAM, "--shards=16")
    lake = create_delivery(cluster, "lake", f"--every={interval_s}s", file_format="iceberg")
    lines = list(clicks((rounds + 3) * each))
    delays_ms: list[float] = []
    with cluster.worker(), cluster.worker() as worker, cluster.producer(STREAM) as producer:
        for first in range(0, len(lines), each):
            start = time.monotonic()
            producer.writelines(lines[first : first + each])
            producer.flush()
            worker.wait_for("the rows", lambda: total(lake, "records") == each * (len(delays_ms) + 1), poll_s=0.01)
            delays_ms.append(1000 * (time.monotonic() - start - interval_s))
    verify_table(lake, len(lines))
    appends = sum(snapshot["summary"]["operation"] == "append" for snapshot in metadata(lake)["snapshots"])
    # In the first rounds, the workers start and share out the shards.
    return Result(
        "put to visible row beyond the interval, longest, ms",
        max(delays_ms[3:]),
        2000,
        {"intervals": len(delays_ms), "appends": appends},
    )


def growth(cluster: Cluster, scale: float) -> Result:
    """Without maintenance, the second half's peaks would be at least twice the first's."""
    commits = math.ceil(1_000 * scale)
    cluster.braid("stream", "create", STREAM, "--shards=4")
    lake = create_delivery(cluster, "lake", "--every=200ms", "--keep-snapshots=10s", file_format="iceberg")
    samples: list[tuple[float, ...]] = []
    with cluster.worker() as worker, cluster.producer(STREAM) as producer:
        for count, line in enumerate(clicks(10 * commits), 1):
            producer.write(line)
            if count % 10 == 0:
                producer.flush()
                worker.wait_for("a commit", lambda: total(lake, "records") == 10 * (len(samples) + 1), poll_s=0.02)
                usage = subprocess.run(["du", "-sb", lake / "metadata"], capture_output=True, check=False).stdout
                samples.append((total(lake, "data-files"), len(files(lake)), int(usage.split()[0]) / MIB))
    verify_table(lake, 10 * commits)
    series = dict(zip(("live_files", "stored_files", "metadata_mib"), zip(*samples, strict=True), strict=True))
    ratio = max(max(values[commits // 2 :]) / max(values[: commits // 2]) for values in series.values())
    details = {"commits": commits} | {name: max(values) for name, values in series.items()}
    return Result("peak files and metadata, % of the first half's", 100 * ratio, 130, details)


PARTS: dict[str, Callable[[Cluster, float], Result]] = {
    "iceberg-rate": rate,
    "iceberg-freshness": freshness,
    "iceberg-growth": growth,
}


def metadata(lake: Path) -> Any:
    hint = lake / "metadata/version-hint.text"
    return json.loads(hint.with_name(f"v{hint.read_text()}.metadata.json").read_bytes()) if hint.exists() else {}


def total(lake: Path, unit: str) -> int:
    table = metadata(lake)
    current = (found for found in table.get("snapshots", []) if found["snapshot-id"] == table["current-snapshot-id"])
    return sum(int(snapshot["summary"][f"total-{unit}"]) for snapshot in current)


def verify_table(lake: Path, records: int) -> None:
    ids = sorted(map(int, subprocess.check_output([tool("iceberg") / "python", "-c", READ_IDS, lake]).split()))
    if ids != list(range(records)):
        sys.exit(f"expected {records} records, but the table holds {len(ids)}, of which {len(set(ids))} are distinct")
