"""The benchmark's parts for database copies."""

import math
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from dev_cluster import SCRIPTS, Cluster
from measurements import MIB, Result
from sources import HOSTS, insert, sql

TABLES = [f"t{nth}" for nth in range(200)]
COLUMNS = "id bigserial PRIMARY KEY, placed timestamptz DEFAULT now(), n int, note text"
MEMORY_MIB = 256
WORKER = f"{HOSTS}memory_bytes = {MEMORY_MIB * MIB}"


def rate(cluster: Cluster, scale: float) -> Result:
    """A subscription and a copy apply the same backlog in turns, on one server. Each time includes the start."""
    rounds, each = math.ceil(500 * scale), 10
    ours, theirs, connections, memory_mib = [], [], 0, 0.0
    with copied_tables(cluster) as server:
        subscribe(server)
        for turn in range(1, 4):
            inserts = "".join(f"{insert(table, each, 100)}; COMMIT; " for table in TABLES)
            sql(f"{server}/shop", f"DO $$ BEGIN FOR round IN 1..{rounds} LOOP {inserts} END LOOP; END $$")
            sql(f"{server}/shop", "CHECKPOINT")
            rows, last_id = rounds * each * len(TABLES), turn * rounds * each
            theirs.append(rows / apply_by_subscription(server, last_id))
            start = time.monotonic()
            with cluster.worker(WORKER) as worker:
                connections = max(connections, await_rows(f"{server}/warehouse", last_id))
                ours.append(rows / (time.monotonic() - start))
                memory_mib = max(memory_mib, worker.peak_rss_mib())
                assert cluster.braid("source", "verify", "shop")["rows"] == turn * rows
    details = {
        "copy_per_s": statistics.median(ours),
        "subscription_per_s": statistics.median(theirs),
        "connections": connections,
        "peak_rss_mib": memory_mib,
    }
    percent = 100 * details["copy_per_s"] / details["subscription_per_s"]
    return Result("changes/s, % of a subscription's (medians of 3)", percent, 50, details, higher_is_better=True)


def memory(cluster: Cluster, scale: float) -> Result:
    each = max(10, math.ceil(5_000 * scale))
    with copied_tables(cluster) as server, cluster.worker(WORKER) as worker:
        sql(f"{server}/shop", ";".join(insert(table, each, 1_000) for table in TABLES))
        connections = await_rows(f"{server}/warehouse", each)
        details = {"transaction_gb": each * len(TABLES) / 1e6, "connections": connections}
        return Result("the worker's peak RSS, MiB", worker.peak_rss_mib(), MEMORY_MIB, details)


PARTS: dict[str, Callable[[Cluster, float], Result]] = {"copy-rate": rate, "copy-memory": memory}


@contextmanager
def copied_tables(cluster: Cluster) -> Iterator[str]:
    """Yields a server's URL. Its database `shop` has empty tables, which `warehouse` has a copy of. No worker runs."""
    command = [str(SCRIPTS / "pipeline-server"), "postgres"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout
        server = f"postgres://braid:secret@127.0.0.1:{int(process.stdout.readline())}"
        for statement in (
            "ALTER SYSTEM SET autovacuum = off",
            # A subscription would otherwise wait up to five seconds before it starts.
            "ALTER SYSTEM SET wal_retrieve_retry_interval = '20ms'",
            "SELECT pg_reload_conf()",
            *(f"CREATE DATABASE {name}" for name in ("shop", "warehouse", "peer")),
        ):
            sql(f"{server}/postgres", statement)
        create_tables(f"{server}/shop")
        cluster.environment["PGPASSWORD"] = "secret"
        url = server.replace(":secret", "")
        flags = ["--table=public.*", "--stream=shop", "--password-env=PGPASSWORD", "--no-wait"]
        cluster.braid("stream", "create", "shop", "--shards=4")
        cluster.braid("source", "create", "shop", f"--from={url}/shop", f"--copy-to={url}/warehouse", *flags)
        with cluster.worker(WORKER) as worker:
            worker.wait_for("the slot", lambda: cluster.braid("source", "describe", "shop")["state"] == "running")
            cluster.braid("source", "verify", "shop")
        yield server


def create_tables(url: str) -> None:
    sql(url, "".join(f"CREATE TABLE {table} ({COLUMNS});" for table in TABLES))


def subscribe(server: str) -> None:
    create_tables(f"{server}/peer")
    sql(f"{server}/shop", "CREATE PUBLICATION peer FOR ALL TABLES")
    sql(f"{server}/shop", "SELECT pg_create_logical_replication_slot('peer', 'pgoutput')")
    options = "create_slot = false, copy_data = false, enabled = false"
    sql(f"{server}/peer", f"CREATE SUBSCRIPTION peer CONNECTION '{server}/shop' PUBLICATION peer WITH ({options})")


def apply_by_subscription(server: str, last_id: int) -> float:
    """Returns the seconds that it takes."""
    start = time.monotonic()
    sql(f"{server}/peer", "ALTER SUBSCRIPTION peer ENABLE")
    await_rows(f"{server}/peer", last_id)
    seconds = time.monotonic() - start
    sql(f"{server}/peer", "ALTER SUBSCRIPTION peer DISABLE")
    return seconds


def await_rows(url: str, last_id: int) -> int:
    """Waits in the server, which costs little, for the last 100 rows: some are in each shard.

    Returns the most connections that a worker has had meanwhile, to both databases.
    """
    last_rows = " UNION ALL ".join(f"SELECT FROM {table} WHERE id > {last_id - 10}" for table in TABLES[-10:])
    wait = f"""
        CREATE FUNCTION pg_temp.wait(OUT most bigint) LANGUAGE plpgsql AS $$ BEGIN
            most = 0;
            WHILE (SELECT count(*) FROM ({last_rows}) AS last_rows) < 100 LOOP
                PERFORM pg_sleep(0.02), pg_stat_clear_snapshot();
                most = greatest(most, (SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'braid%'));
            END LOOP;
        END $$"""
    return int(sql(url, f"SET statement_timeout = '600s'; SET enable_seqscan = off; {wait}; SELECT pg_temp.wait()"))
