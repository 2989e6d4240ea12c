"""pgbench runs while workers, nodes and both databases are killed, and shards split and merge."""

import contextlib
import json
import signal
import subprocess
import threading
from collections import Counter

import pytest
from cluster import wait_for
from copies import capture, copy, expect
from counting import reshard
from servers import Database, Server, tool

KEYS = {"pgbench_accounts": "aid", "pgbench_branches": "bid", "pgbench_tellers": "tid", "pgbench_history": "id"}
# pgbench's own transaction deletes nothing, and changes no key.
CHURN = r"""\set id random(1, 2000)
DELETE FROM pgbench_accounts WHERE aid = -:id;
UPDATE pgbench_accounts SET aid = -aid WHERE aid = :id;
"""


@contextlib.contextmanager
def pgbench(shop, script, rate):
    stopped = threading.Event()

    def run():
        flags = ["--no-vacuum", "--client=4", "--time=2", f"--rate={rate}", "-b", "tpcb-like@4", "-f", script]
        while not stopped.wait(0.05):
            subprocess.run([tool("postgres") / "pgbench", *flags, shop.url], capture_output=True, check=False)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


@pytest.mark.parametrize(
    ("accounts", "rate", "rounds"),
    [(5_000, 50, 1), pytest.param(100_000, 300, 4, marks=[pytest.mark.slow, pytest.mark.timeout(1800)])],
)
def test_the_copy_equals_the_source(cluster, cli, stream, workers, tmp_path, accounts, rate, rounds):
    def progress():
        newest = "SELECT coalesce(max(id), 0) FROM pgbench_history"
        before = int(shop(newest))
        wait_for("the copy has a newer transaction", lambda: int(warehouse(newest)) > before, 240)

    with Server("postgres") as first, Server("postgres") as second:
        shop, warehouse = Database(first), Database(second)
        subprocess.run([tool("postgres") / "pgbench", "--initialize", "--quiet", shop.url], check=True)
        shop(
            f"DELETE FROM pgbench_accounts WHERE aid > {accounts}; ALTER TABLE pgbench_history ADD id serial PRIMARY KEY"
        )
        (tmp_path / "churn.sql").write_text(CHURN)
        with pgbench(shop, tmp_path / "churn.sql", rate):
            capture(cli, shop, stream, *(f"--table={table}" for table in KEYS))
            for table, key in KEYS.items():
                copy(cli, stream, warehouse, table, "--upsert", key, "--create-table")
            for nth in range(rounds):
                progress()
                workers.kill()
                workers.add()
                reshard(stream)
                progress()
                first.command("stop", "start")
                cluster.kill(nth % 3)
                progress()
                second.command("stop", "start")
                cluster.start_all()
                progress()
                if nth % 2:
                    workers[0].send_signal(signal.SIGSTOP)
                    workers.add()
                    progress()
                    workers[0].send_signal(signal.SIGCONT)
        for table in KEYS:
            expect(lambda table=table: warehouse.rows(table), shop.rows(table), 240)
            assert cli("delivery", "errors", table) == []
        check_stream(stream, int(shop("SELECT count(*) FROM pgbench_history")))


def check_stream(stream, transactions):
    """Upserts would hide a change that is repeated, out of order, or missing before a later one."""
    newest, counts = {}, Counter()
    for record in stream.to_arrow().to_pylist():
        event, key = json.loads(record["data"]), record["partition_key"]
        assert event["source"]["number"] > newest.get(key, 0)
        newest[key] = event["source"]["number"]
        counts[event["source"]["table"].removeprefix("pgbench_"), event["op"]] += 1
    assert counts["history", "r"] + counts["history", "c"] == transactions
    assert counts["history", "c"] == counts["tellers", "u"] == counts["branches", "u"]
    assert counts["accounts", "d"] > 0
    print(f"{transactions} transactions, {counts.total()} events")
