"""The parts of the benchmark. Each gets an empty cluster, and checks that every record arrived."""

import json
import math
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import duckdb
from clicks import RECORD_BYTES, clicks
from dev_cluster import Cluster, Program

MIB = 1 << 20
# The worker's default.
MEMORY_MIB = 512
STREAM = "clicks"


@dataclass
class Result:
    measure: str
    value: float
    target: float
    details: dict[str, float]
    higher_is_better: bool = False

    def meets_target(self) -> bool:
        return self.value >= self.target if self.higher_is_better else self.value <= self.target


def parquet(cluster: Cluster, scale: float) -> Result:
    """Both infer the schema and write Snappy. The worker's time includes its start, its reads and its commits."""
    records = math.ceil(400_000 * scale)
    source = fill(cluster, shards=4, records=records)
    reference = cluster.home / "duckdb.parquet"
    worker_runs, duckdb_runs = [], []
    for name in "first", "second", "third":
        lake = create_delivery(cluster, name, "--every=2s")
        with cluster.worker() as worker:
            drain(cluster, worker, name, records)
            worker_runs.append(worker.cpu_s())
        cluster.braid("delivery", "delete", name, "--yes")
        verify(lake, records)
        with connect() as database:
            start = time.process_time()
            copy = "COPY (FROM read_ndjson($1)) TO $2 (FORMAT parquet, COMPRESSION snappy)"
            database.execute(copy, [str(source), str(reference)])
            duckdb_runs.append(time.process_time() - start)
    worker_s, duckdb_s = statistics.median(worker_runs), statistics.median(duckdb_runs)
    details = {
        "records": records,
        "worker_cpu_s": worker_s,
        "duckdb_cpu_s": duckdb_s,
        "worker_output_mib": sum(file.stat().st_size for file in files(lake)) / MIB,
        "duckdb_output_mib": reference.stat().st_size / MIB,
    }
    measure = "records per CPU second, % of DuckDB's (medians of 3)"
    return Result(measure, 100 * duckdb_s / worker_s, 50, details, higher_is_better=True)


def freshness(cluster: Cluster, scale: float) -> Result:
    """One record at a time on a quiet shard, timed from before its put."""
    interval_s, records = 1, math.ceil(15 * scale) + 1
    cluster.braid("stream", "create", STREAM)
    lake = create_delivery(cluster, "lake", f"--every={interval_s}s")
    delays_ms: list[float] = []
    with cluster.worker() as worker, cluster.producer(STREAM) as producer:
        for line in clicks(records):
            start = time.monotonic()
            producer.write(line)
            producer.flush()
            worker.wait_for("a file", lambda: len(files(lake)) > len(delays_ms), poll_s=0.005)
            delays_ms.append(1000 * (time.monotonic() - start - interval_s))
    verify(lake, records)
    # The first record also waits for the worker to start.
    timed = delays_ms[1:]
    details = {"files": len(timed), "interval_s": interval_s, "p50_ms": statistics.median(timed)}
    return Result("put to visible file beyond the interval, longest, ms", max(timed), 2000, details)


def trigger(cluster: Cluster, scale: float) -> Result:
    """Open loop: a record's latency counts from when it was due, even if the producer was blocked then."""
    shards, rate = 4, math.ceil(1000 * scale)
    warm_up = 5 * rate
    first, *lines = clicks(1 + warm_up + 30 * rate)
    log = cluster.home / "handled"
    log.touch()
    function = f"""[functions.stopwatch]
        command = {json.dumps([sys.executable, "-B", "-m", "awslambdaric", "stopwatch.handler"])}
        directory = {json.dumps(str(Path(__file__).resolve().parent))}
        environment.LOG = {json.dumps(str(log))}"""
    cluster.braid("stream", "create", STREAM, "--shards", shards)
    cluster.braid(
        "trigger", "create", "t", "--stream", STREAM, "--function=stopwatch", "--from=trim-horizon", "--no-wait"
    )
    with cluster.worker(function) as worker:
        with cluster.producer(STREAM) as producer:
            producer.write(first)
            producer.flush()
            worker.wait_for("the handler", lambda: handled(log))
            start = time.monotonic()
            for record_id, line in enumerate(lines, 1):
                time.sleep(max(0, start + record_id / rate - time.monotonic()))
                producer.write(line)
                producer.flush()
        # Reading the log at once would take a core from the last records.
        time.sleep(1)
        worker.wait_for("every record", lambda: handled(log).keys() == set(range(1 + len(lines))))
    latencies_ms = [1000 * (at - start - index / rate) for index, at in handled(log).items() if index > warm_up]
    details = {
        "records": len(latencies_ms),
        "records_per_s": rate,
        "shards": shards,
        "p50_ms": statistics.median(latencies_ms),
        "max_ms": max(latencies_ms),
    }
    return Result(
        "put to handler, p99, ms", statistics.quantiles(latencies_ms, n=100, method="inclusive")[98], 100, details
    )


def memory(cluster: Cluster, scale: float, *, shards: int, backlog_mib: int, partitions: int) -> Result:
    shards, partitions = math.ceil(shards * scale), math.ceil(partitions * scale)
    records = math.ceil(backlog_mib * MIB / RECORD_BYTES * scale)
    fill(cluster, shards, records, tenants=partitions).unlink()
    lake = create_delivery(cluster, "lake", "--prefix=!{field:tenant}/")
    with cluster.worker(f"memory_bytes = {MEMORY_MIB * MIB}") as worker:
        start = time.monotonic()
        drain(cluster, worker, "lake", records)
        peak_mib, drain_s = worker.peak_rss_mib(), time.monotonic() - start
    verify(lake, records)
    details = {
        "shards": shards,
        "backlog_mib": records * RECORD_BYTES / MIB,
        "partitions": len({file.parent for file in files(lake)}),
        "files": len(files(lake)),
        "drain_s": drain_s,
    }
    return Result("the worker's peak RSS, MiB", peak_mib, MEMORY_MIB, details)


PARTS: dict[str, Callable[[Cluster, float], Result]] = {
    "parquet": parquet,
    "freshness": freshness,
    "trigger": trigger,
    "memory-100": partial(memory, shards=100, backlog_mib=640, partitions=1),
    "memory-1000": partial(memory, shards=1000, backlog_mib=640, partitions=1),
    # One full batch, with every value in it.
    "partitions": partial(memory, shards=1, backlog_mib=60, partitions=10_000),
}


def fill(cluster: Cluster, shards: int, records: int, tenants: int = 100) -> Path:
    """Creates the stream with a backlog. Returns a file of the same records."""
    source = cluster.home / "clicks.jsonl"
    with source.open("wb") as file:
        file.writelines(clicks(records, tenants))
    cluster.braid("stream", "create", STREAM, "--shards", shards)
    cluster.braid("put", STREAM, "--file", source, "--key-field=id", "--producer=bench")
    return source


def create_delivery(cluster: Cluster, name: str, *flags: str, file_format: str = "parquet") -> Path:
    lake = cluster.home / name
    options = [f"--format={file_format}", "--compression=snappy", "--from=trim-horizon", "--no-wait", *flags]
    cluster.braid("delivery", "create", name, "--stream", STREAM, "--to", lake.as_uri(), *options)
    return lake


def drain(cluster: Cluster, worker: Program, name: str, records: int, poll_s: float = 1) -> None:
    def is_done() -> bool:
        return bool(sum(cluster.braid("delivery", "describe", name)["totals"].values()) >= records)

    worker.wait_for(f"{records} records", is_done, poll_s)


def verify(lake: Path, records: int) -> None:
    with connect() as database:
        ids = database.execute("SELECT id FROM read_parquet(?) ORDER BY id", [f"{lake}/**/*.parquet"]).fetchall()
    if ids != [(index,) for index in range(records)]:
        sys.exit(f"expected {records} records, but the files hold {len(ids)}, of which {len(set(ids))} are distinct")


def files(lake: Path) -> list[Path]:
    return list(lake.rglob("*.parquet"))


def handled(log: Path) -> dict[int, float]:
    """When the handler first got each record."""
    whole_lines = log.read_text().split("\n")[:-1]
    return {int(record_id): float(at) for record_id, at in map(str.split, reversed(whole_lines))}


def connect() -> duckdb.DuckDBPyConnection:
    database = duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False})
    return database.execute("SET enable_progress_bar = false")
