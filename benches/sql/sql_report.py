"""Times `braid sql` and DuckDB on the same records in a local file, and again with ten times the records. Linux only.

Needs about 8 GB in TMPDIR. Exits with 1 if a target is missed or the results differ.
"""

import argparse
import json
import math
import os
import random
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path

from clicks import clicks
from dev_cluster import Cluster, dev_cluster

RATIO_MAX = 2
GROWTH = 10
# Linear, with a fifth for noise.
GROWTH_MAX = 1.2 * GROWTH
# Half of the larger stream of clicks, so the sort must spill. With 256 MiB, DuckDB cannot sort rows this wide.
MEMORY_MIB = 512
# For both processes together. DuckDB does not count all of its memory.
RSS_MIB_MAX = MEMORY_MIB * 3 // 2
SHARDS = 4
DUCKDB = [os.environ["DUCKDB"], "-no-init", "-no-agent", "-csv", "-noheader", "-c"]


def sensors(count: int) -> Iterator[bytes]:
    """Readings of about 100 bytes."""
    rng = random.Random(1)
    for index in range(count):
        reading = {
            "id": index,
            "device": f"sensor-{rng.randrange(1000):04}",
            "time_ms": 1_772_025_600_000 + index,
            "temp": rng.randrange(-200, 400) / 10,
            "humidity": rng.randrange(100),
            "ok": rng.random() < 0.99,
        }
        yield json.dumps(reading, separators=(",", ":")).encode() + b"\n"


@dataclass
class Workload:
    generate: Callable[[int], Iterator[bytes]]
    records: int
    queries: dict[str, str]


WORKLOADS = {
    "clicks": Workload(
        clicks,
        100_000,
        {
            "group": "SELECT tenant, event, count(*) AS n, max(geo.lat) AS lat FROM clicks GROUP BY ALL",
            "sort": "SELECT id, session, path, text FROM clicks ORDER BY session",
        },
    ),
    "sensors": Workload(
        sensors,
        400_000,
        # The sum is a multiple of 0.1, so rounding removes what the order of the additions leaves.
        {"group": "SELECT device, round(sum(temp) * 10)::BIGINT / count(*) AS mean FROM sensors GROUP BY 1"},
    ),
}


@dataclass
class Measurement:
    records: int
    braid_s: float
    duckdb_s: float
    peak_rss_mib: float


def main() -> int:
    parser = argparse.ArgumentParser(prog="benches/sql/run", description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with braid")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), help="default: all")
    parser.add_argument("--scale", type=float, default=1, help="shrink the load for a trial run; no target applies")
    parser.add_argument("--runs", type=int, default=3, help="each time is the median of this many runs")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to this file")
    args = parser.parse_args()
    if not 0 < args.scale <= 1 or args.runs < 1:
        parser.error("--scale must be above 0 and at most 1, and --runs at least 1")
    if not os.access(args.programs / "braid", os.X_OK):
        parser.error(f"{args.programs} has no braid: run cargo build --release --workspace")
    # Unwind, so that the cluster stops too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    limits = f"ratio ≤ {RATIO_MAX} | growth ≤ {GROWTH_MAX:g} | peak RSS ≤ {RSS_MIB_MAX} MiB"
    print(f"| query | records | `braid sql` | DuckDB | {limits} | targets |\n{'|---' * 8}|", flush=True)
    results, missed = {}, False
    for stream in args.workloads:
        with dev_cluster(args.programs.resolve()) as cluster:
            measured = run_workload(cluster, stream, args.scale, args.runs)
        for query, sizes in measured.items():
            results[f"{stream}, {query}"] = [asdict(size) for size in sizes]
            for size in sizes:
                missed |= print_row(f"{stream}, {query}", size, sizes[0], is_judged=args.scale == 1)
    if args.json:
        report = {"cores": os.cpu_count(), "scale": args.scale, "results": results}
        args.json.write_text(json.dumps(report, indent=2) + "\n")
    return int(missed)


def print_row(name: str, size: Measurement, smallest: Measurement, is_judged: bool) -> bool:
    """Returns whether a target is missed."""
    ratio, growth = size.braid_s / size.duckdb_s, size.braid_s / smallest.braid_s
    is_met = ratio <= RATIO_MAX and growth <= GROWTH_MAX and size.peak_rss_mib <= RSS_MIB_MAX
    verdict = ("met" if is_met else "MISSED") if is_judged else "not judged"
    times = f"{size.braid_s:.2f} s | {size.duckdb_s:.2f} s | {ratio:.2f} | {growth:.1f}"
    print(f"| {name} | {size.records:,} | {times} | {size.peak_rss_mib:.0f} MiB | {verdict} |", flush=True)
    return is_judged and not is_met


def run_workload(cluster: Cluster, stream: str, scale: float, runs: int) -> dict[str, list[Measurement]]:
    workload = WORKLOADS[stream]
    small = math.ceil(workload.records * scale)
    records = workload.generate(GROWTH * small)
    cluster.braid("stream", "create", stream, "--shards", SHARDS)
    measured: dict[str, list[Measurement]] = {name: [] for name in workload.queries}
    for added, total in (small, small), ((GROWTH - 1) * small, GROWTH * small):
        with (cluster.home / "records.jsonl").open("ab") as file, cluster.producer(stream) as producer:
            for record in islice(records, added):
                file.write(record)
                producer.write(record)
        # Otherwise the kernel writes these pages back during the first runs.
        os.sync()
        for name, query in workload.queries.items():
            measured[name].append(measure(cluster, stream, query, total, runs))
    return measured


def measure(cluster: Cluster, stream: str, query: str, records: int, runs: int) -> Measurement:
    """Both are whole processes with the same memory limit. Both infer the columns, and write Parquet."""
    memory = f"{MEMORY_MIB}MiB"
    braid = [str(cluster.programs / "braid"), "sql", query, "--strict", f"--memory={memory}", "--out=braid.parquet"]
    table = f"WITH {stream} AS NOT MATERIALIZED (FROM read_ndjson('records.jsonl'))"
    settings = f"SET memory_limit = '{memory}'; SET threads = {min(os.cpu_count() or 1, MEMORY_MIB // 128)}"
    duckdb = [*DUCKDB, f"{settings}; COPY ({table} {query}) TO 'duckdb.parquet'"]
    # This run also warms the caches.
    peak_rss_mib = watch_memory(cluster, braid)
    times = [(timed(cluster, braid), timed(cluster, duckdb)) for _ in range(runs)]
    digest = "SELECT count(*), sum(hash(result)) FROM '{}.parquet' result"
    ours, theirs = (run(cluster, [*DUCKDB, digest.format(name)]) for name in ("braid", "duckdb"))
    if ours != theirs:
        sys.exit(f"{query}: the rows and their checksum are {ours.strip()}, but DuckDB's are {theirs.strip()}")
    braid_s, duckdb_s = (statistics.median(column) for column in zip(*times, strict=True))
    return Measurement(records, braid_s, duckdb_s, peak_rss_mib)


def run(cluster: Cluster, command: list[str]) -> str:
    done = subprocess.run(
        command, cwd=cluster.home, env=cluster.environment, capture_output=True, text=True, check=False
    )
    if done.returncode:
        sys.exit(f"{' '.join(command)} failed:\n{done.stderr}")
    return done.stdout


def timed(cluster: Cluster, command: list[str]) -> float:
    start = time.monotonic()
    run(cluster, command)
    return time.monotonic() - start


def watch_memory(cluster: Cluster, command: list[str]) -> float:
    """The sum of the peak RSS of a process and of its children, in MiB."""
    peaks_kib: dict[str, int] = {}
    with subprocess.Popen(command, cwd=cluster.home, env=cluster.environment, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            # A process may end at any time.
            with suppress(OSError, IndexError):
                children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
                for pid in str(process.pid), *children:
                    peaks_kib[pid] = int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0])
            time.sleep(0.005)
    if process.returncode or len(peaks_kib) < 2:
        sys.exit(f"{' '.join(command)} failed, or /proc did not show its DuckDB")
    return sum(peaks_kib.values()) / 1024


if __name__ == "__main__":
    sys.exit(main())
