"""The benchmark's parts for PostgreSQL sources."""

import math
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from dev_cluster import SCRIPTS, Cluster, Program, tool
from measurements import MIB, Result

HOSTS = 'hosts = ["127.0.0.1"]\n'


def rate(cluster: Cluster, scale: float) -> Result:
    """Both read the same WAL with pgoutput, in turns. The source's time includes the worker's start."""
    transactions, each = math.ceil(100_000 * scale), 10
    ours, theirs = [], []
    with captured_table(cluster) as url:
        publication = sql(url, "SELECT pubname FROM pg_publication")
        sql(url, "SELECT pg_create_logical_replication_slot('peer', 'pgoutput')")
        for turn in range(1, 4):
            statement = insert("orders", each, 100)
            sql(url, f"DO $$ BEGIN FOR t IN 1..{transactions} LOOP {statement}; COMMIT; END LOOP; END $$")
            end = sql(url, "CHECKPOINT; SELECT pg_current_wal_lsn()")
            flags = ["--start", "--slot=peer", f"--endpos={end}", f"--file={cluster.home}/peer", f"--dbname={url}"]
            options = ["--option=proto_version=1", f"--option=publication_names={publication}"]
            program, start = tool("postgres") / "pg_recvlogical", time.monotonic()
            subprocess.run([program, *flags, *options], check=True)
            theirs.append(transactions * each / (time.monotonic() - start))
            start = time.monotonic()
            with cluster.worker(HOSTS) as worker:
                drain(cluster, worker, turn * transactions * each)
                ours.append(transactions * each / (time.monotonic() - start))
    rates = {"source_per_s": statistics.median(ours), "pg_recvlogical_per_s": statistics.median(theirs)}
    percent = 100 * rates["source_per_s"] / rates["pg_recvlogical_per_s"]
    return Result("changes/s, % of pg_recvlogical's (medians of 3)", percent, 50, rates, higher_is_better=True)


def memory(cluster: Cluster, scale: float) -> Result:
    rows, memory_mib = math.ceil(1_000_000 * scale), 128
    with captured_table(cluster) as url, cluster.worker(f"{HOSTS}memory_bytes = {memory_mib * MIB}") as worker:
        sql(url, insert("orders", rows, 1_000))
        drain(cluster, worker, rows)
        return Result("the worker's peak RSS, MiB", worker.peak_rss_mib(), memory_mib, {"transaction_gb": rows / 1e6})


PARTS: dict[str, Callable[[Cluster, float], Result]] = {"source-rate": rate, "source-memory": memory}


@contextmanager
def captured_table(cluster: Cluster) -> Iterator[str]:
    """Yields the URL of a database with an empty table, whose source has its slot and no worker."""
    command = [str(SCRIPTS / "pipeline-server"), "postgres"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout
        url = f"postgres://braid:secret@127.0.0.1:{int(server.stdout.readline())}/postgres"
        sql(url, "CREATE TABLE orders (id bigserial PRIMARY KEY, placed timestamptz DEFAULT now(), n int, note text)")
        sql(url, "ALTER TABLE orders SET (autovacuum_enabled = off)")
        cluster.environment["PGPASSWORD"] = "secret"
        flags = ["--table=orders", "--stream=orders", "--password-env=PGPASSWORD", "--no-snapshot"]
        cluster.braid("stream", "create", "orders", "--shards=4")
        cluster.braid("source", "create", "shop", "--from", url.replace(":secret", ""), "--no-wait", *flags)
        with cluster.worker(HOSTS) as worker:
            worker.wait_for("the slot", lambda: cluster.braid("source", "describe", "shop")["state"] == "running")
        yield url


def insert(table: str, rows: int, note_bytes: int) -> str:
    note = f"rpad('', {note_bytes}, md5(n::text))"
    return f"INSERT INTO {table} (n, note) SELECT n, {note} FROM generate_series(1, {rows}) n"


def sql(url: str, statement: str) -> str:
    return subprocess.check_output([tool("postgres") / "psql", "-XAtqc", statement, url], text=True).strip()


def drain(cluster: Cluster, worker: Program, rows: int) -> None:
    worker.wait_for("all rows", lambda: cluster.braid("source", "describe", "shop")["totals"]["delivered"] == rows, 0.2)
