"""The benchmark's parts for continuous queries."""

import json
import math
import re
import statistics
import sys
import threading
import time
from collections.abc import Callable

from dev_cluster import Cluster
from measurements import Result

SQL = "SELECT epoch_ms(window_end) AS end_ms, device, count(*) AS n, avg(temp) AS temp FROM sensors GROUP BY ALL"
DEVICES = 100
LATE_S = 2


def window_delay(cluster: Cluster, scale: float, *, options: tuple[str, ...]) -> Result:
    """Records carry the current time, so no watermark reaches a window's end before `late` after it.

    A window is timed from that moment until `braid tail` has printed its last row.
    """
    rate, warm_up_s = math.ceil(1000 * scale), 10
    records = rate * (warm_up_s + 20 + LATE_S + 2)
    create(cluster, "--tumble=1s", f"--late={LATE_S}s", *options)
    printed: dict[int, float] = {}
    counted: list[int] = []
    with cluster.worker() as worker, cluster.reader("averages") as reader, cluster.producer("sensors") as producer:

        def read() -> None:
            for line in reader:
                if row := re.search(rb'"end_ms":(\d+).*"n":(\d+)', line):
                    printed[int(row[1]) // 1000] = time.time()
                    counted.append(int(row[2]))

        threading.Thread(target=read, daemon=True).start()
        start = time.time()
        for index in range(records):
            time.sleep(max(0, start + index / rate - time.time()))
            producer.write(reading(index, int(1000 * time.time())))
            producer.flush()
        last_s = time.time() - LATE_S - 1
        worker.wait_for("every record's window", lambda: sum(counted) == records or failed(cluster))
    if failed(cluster):
        sys.exit(f"{failed(cluster)} records were late")
    delays_ms = [1000 * (at - end - LATE_S) for end, at in printed.items() if start + warm_up_s < end < last_s]
    details = {"windows": len(delays_ms), "records_per_s": rate, "p50_ms": statistics.median(delays_ms)}
    return Result("watermark to a window's last row, longest, ms", max(delays_ms), 1000, details)


def query_rate(cluster: Cluster, scale: float) -> Result:
    """A backlog in one-minute windows. The CPU time is the worker's and DuckDB's."""
    records = math.ceil(1_000_000 * scale)
    create(cluster, "--tumble=1m", "--time-field=ts", "--idle=10m")
    source = cluster.home / "readings.jsonl"
    source.write_bytes(b"".join(reading(index, 1_700_000_000_000 + index) for index in range(records)))
    cluster.braid("put", "sensors", "--file", source, "--key-field=id", "--producer=bench")
    with cluster.worker() as worker:
        start = time.monotonic()
        worker.wait_for("every record", lambda: describe(cluster, "delivered") + failed(cluster) == records)
        cpu_s, drain_s, peak_mib = (
            worker.cpu_s() + worker.children_cpu_s(),
            time.monotonic() - start,
            worker.peak_rss_mib(),
        )
    if failed(cluster):
        sys.exit(f"{failed(cluster)} records were late")
    details = {
        "records": records,
        "record_bytes": source.stat().st_size / records,
        "drain_s": drain_s,
        "rss_mib": peak_mib,
    }
    return Result("records per CPU second", records / cpu_s, 25_000, details, higher_is_better=True)


def lookback_growth(cluster: Cluster, scale: float) -> Result:
    """A sliding average over a backlog, and over one that is ten times as long."""
    frame = "PARTITION BY device ORDER BY _time RANGE INTERVAL 10 SECONDS PRECEDING"

    def rate(name: str, records: int) -> float:
        cluster.braid("stream", "create", name, "--shards", 4)
        source = cluster.home / "readings.jsonl"
        source.write_bytes(b"".join(reading(index, 1_700_000_000_000 + index) for index in range(records)))
        cluster.braid("put", name, "--file", source, "--key-field=id", "--producer=bench")
        sql = f"SELECT device, temp FROM {name} QUALIFY temp > avg(temp) OVER ({frame}) + 10 AND temp > 39.5"
        flags = ("--lookback=10s", "--time-field=ts", "--idle=10m", "--until=now", "--no-wait")
        cluster.braid("query", "create", "q", "--stream", name, "--into=peaks", *flags, sql)
        with cluster.worker() as worker:
            worker.wait_for("the end", lambda: cluster.braid("query", "describe", "q").get("complete"))
            cpu_s = worker.cpu_s() + worker.children_cpu_s()
        if describe(cluster, "delivered") != records:
            sys.exit(f"{failed(cluster)} records were late")
        cluster.braid("query", "delete", "q")
        return records / cpu_s

    records = math.ceil(200_000 * scale)
    small, large = rate("small", records), rate("large", 10 * records)
    details = {"records": records, "records_per_cpu_s": small, "with_ten_times": large}
    return Result("CPU time per record, with ten times the input", small / large, 1.2, details)


PARTS: dict[str, Callable[[Cluster, float], Result]] = {
    "window-arrival": lambda cluster, scale: window_delay(cluster, scale, options=()),
    "window-event": lambda cluster, scale: window_delay(cluster, scale, options=("--time-field=ts", "--idle=5s")),
    "query-rate": query_rate,
    "lookback": lookback_growth,
}


def create(cluster: Cluster, *options: str) -> None:
    cluster.braid("stream", "create", "sensors", "--shards", 4)
    cluster.braid("query", "create", "q", "--stream=sensors", "--into=averages", "--no-wait", *options, SQL)


def reading(index: int, time_ms: int) -> bytes:
    device = f"device-{index % DEVICES}"
    return json.dumps({"id": device, "device": device, "ts": time_ms, "temp": index % 400 / 10}).encode() + b"\n"


def describe(cluster: Cluster, total: str) -> int:
    return int(cluster.braid("query", "describe", "q")["totals"][total])


def failed(cluster: Cluster) -> int:
    return describe(cluster, "failed")
