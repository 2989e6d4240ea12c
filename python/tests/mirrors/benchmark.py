"""Measures a mirror's lag, backlog and planned switch, with TLS and 80 ms between two clusters of three nodes.

cd python/tests; BRAID_PROGRAM=../../target/release/braid ../../scripts/python-run -m mirrors.benchmark
"""

import contextlib
import os
import re
import statistics
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import braid
from cluster import BOUND_S, wait_for
from manual import ROOT
from mirrors.links import Link
from mirrors.sites import Site

ROUNDS = 3
SHARDS = 16
MEMORY_MIB = 128


@contextlib.contextmanager
def mirrored(first, second, source, name):
    """Yields an uncompressed stream and its mirror, which has the same name."""
    stream = first.create(name, SHARDS, compression=False)
    second.run("mirror", "create", name, "--stream", name, *source)
    wait_for("the mirror is complete", lambda: second.status(name)["complete_ms"])
    yield stream, second.stream(name)
    second.run("mirror", "delete", name, "--yes")
    for site in (first, second):
        site.stream(name).delete()


@contextlib.contextmanager
def steady_load(site, name):
    command = site.command("bench", "--stream", name, "--records-per-second=10000", "--duration=1h", "--no-verify")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as bench:
        try:
            yield
        finally:
            bench.kill()


def backlog(first, second, name):
    """Returns the direct write rate, and the rate at which the mirror copies those records."""
    second.run("mirror", "pause", name)
    bench = first.json("bench", "--stream", name, "--duration=10s", "--warm-up=0s", "--no-verify")
    second.run("mirror", "resume", name, "--no-wait")

    def copied():
        """From a metric, because each `braid mirror status` is a process that takes the copy's CPU time."""
        return second.metric(f'braid_worker_records_total{{kind="mirror",name="{name}",outcome="delivered"}}') or 0

    # A worker takes a second or two to begin, however large the backlog is.
    copied_before = wait_for("the worker has begun", copied)
    began = time.monotonic()
    while copied() < bench["acked"]:
        assert time.monotonic() < began + 5 * BOUND_S
        time.sleep(0.1)
    return bench["records_per_second"], (bench["acked"] - copied_before) / (time.monotonic() - began)


def lags_ms(mirror):
    """For each record of 20 seconds: from its arrival at the source until a reader at the mirror has it."""
    lags = []
    with mirror.reader("latest") as reader:
        warm = time.monotonic() + 3
        while time.monotonic() < warm + 20:
            batch = reader.poll(BOUND_S)
            now_ms = time.time() * 1_000
            lags += [now_ms - record.arrival_ms for record in batch if time.monotonic() > warm]
    return lags


def switch_pause(second, source, mirror):
    """The time between a writer's last record at the source and its first one at the mirror."""
    promotion = threading.Timer(1, second.run, ("mirror", "promote", mirror.name))
    promotion.start()
    while put(source):
        last = time.monotonic()
    wait_for("the mirror takes a record", lambda: put(mirror))
    pause = time.monotonic() - last
    promotion.join()
    return pause


def put(stream):
    with contextlib.suppress(braid.BraidError):
        with stream.producer(linger=0) as producer:
            producer.put("key", "probe")
        return True
    return False


def main(directory):
    with (
        Site(directory / "a", 3, secured=True) as first,
        Site(directory / "b", 3, secured=True, worker_settings=f'memory_bytes = "{MEMORY_MIB}MiB"') as second,
        Link(first, round_trip=0.08) as link,
    ):
        second.start_worker()
        key = first.create_key("mirror", (ROOT / "packaging/mirror-policy.json").read_text().replace("STREAM", "*"))
        source = ("--from", link.endpoints, "--remote-ca", first.credentials["ca"], "--remote-key-file", key)
        for nth in range(ROUNDS):
            with mirrored(first, second, source, f"live-{nth}") as (stream, mirror), steady_load(first, stream.name):
                lags = lags_ms(mirror)
                percentiles = statistics.quantiles(lags, n=100)
                print(
                    f"lag at {len(lags) / 20:,.0f} records/s: p50 {percentiles[49]:.0f} ms, p99 {percentiles[98]:.0f} ms"
                )
                print(f"planned switch: writers pause for {switch_pause(second, stream, mirror):.2f} s", flush=True)
        # Last, because the disk stays busy with a backlog's gigabytes.
        for nth in range(ROUNDS):
            with mirrored(first, second, source, f"backlog-{nth}") as (stream, _):
                direct, copied = backlog(first, second, stream.name)
            print(f"backlog: {copied:,.0f} records/s, {copied / direct:.2f} of the direct {direct:,.0f}", flush=True)
        peak_kib = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{second.worker.pid}/status").read_text())[1]
        print(f"the worker's peak memory: {int(peak_kib) >> 10} MiB, with memory_bytes = {MEMORY_MIB} MiB")


if __name__ == "__main__":
    # A node would take it for a setting.
    del os.environ["BRAID_PROGRAM"]
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary))
