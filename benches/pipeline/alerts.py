"""The benchmark's part for alerts."""

import json
import math
import statistics
import sys
import threading
import time
from collections.abc import Callable
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from dev_cluster import Cluster, Program
from measurements import Result

PERIOD_S = 10
SILENT_S = 15
ROUNDS = 6
MEMORY_MIB = 256


def silence(cluster: Cluster, scale: float) -> Result:
    """100,000 devices report every ten seconds. In each round, another hundredth of them stops.

    A notification is timed from its key's last record plus the time of silence, until the webhook has it. Then all devices
    stop. The memory is the sum of the worker's and DuckDB's peaks, once all keys fire.
    """
    devices = math.ceil(100_000 * scale)
    delays_ms: dict[str, float] = {}

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["content-length"]))
            now = time.time()
            self.send_response(204)
            self.end_headers()
            for alert in json.loads(body)["alerts"]:
                due = datetime.fromisoformat(alert["startsAt"].replace("Z", "+00:00")).timestamp()
                delays_ms.setdefault(alert["labels"]["id"], 1000 * (now - due))

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server, cluster.worker('hosts = ["127.0.0.1"]') as worker:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cluster.braid("stream", "create", "sensors", "--shards=12")
        flags = ["--by=id", f"--silent={SILENT_S}s", f"--to=http://127.0.0.1:{server.server_port}/"]
        cluster.braid("alert", "create", "dead", "--stream=sensors", *flags)
        report(cluster, devices)
        timed = dict(delays_ms)
        steady_mib = peak_rss_mib(worker)
        worker.wait_for("every key's notification", lambda: len(delays_ms) == devices)
        outage_mib = peak_rss_mib(worker)
        server.shutdown()
    if any(int(device) % 100 >= ROUNDS for device in timed):
        sys.exit("a device that was reporting has fired")
    if outage_mib > MEMORY_MIB:
        sys.exit(f"the worker and DuckDB have used {outage_mib:.0f} MiB, and the target is {MEMORY_MIB}")
    details = {
        "devices": devices,
        "records_per_s": devices / PERIOD_S,
        "notifications": len(timed),
        "p50_ms": statistics.median(timed.values()),
        "rss_mib": steady_mib,
        "outage_rss_mib": outage_mib,
        "outage_longest_ms": max(delays_ms.values()),
    }
    return Result("due to the webhook's request, longest, ms", max(timed.values()), 2000, details)


def report(cluster: Cluster, devices: int) -> None:
    with cluster.producer("sensors") as producer:
        start = time.monotonic()
        for nth in range(ROUNDS):
            for first in range(0, devices, 100):
                time.sleep(max(0, start + PERIOD_S * (nth + first / devices) - time.monotonic()))
                alive = range(first + nth, min(first + 100, devices))
                producer.write(b"".join(b'{"id":%d,"temp":20.5}\n' % device for device in alive))
                producer.flush()


def peak_rss_mib(worker: Program) -> float:
    lists = Path(f"/proc/{worker.process.pid}/task").glob("*/children")
    statuses = [Path(f"/proc/{child}/status").read_text() for children in lists for child in children.read_text().split()]
    return worker.peak_rss_mib() + sum(int(status.partition("VmHWM:")[2].split()[0]) / 1024 for status in statuses)


PARTS: dict[str, Callable[[Cluster, float], Result]] = {"alert-silence": silence}
