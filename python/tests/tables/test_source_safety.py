"""A source holds up neither the database's commits nor its shutdown, and never replaces a standby."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from cluster import BOUND_S, wait_for
from copies import capture, events, expect
from servers import Database, Server

SOURCE = "FROM pg_stat_replication WHERE application_name = 'braid source'"
WAITING_COMMITS = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@pytest.fixture
def shop(cli, stream):
    with Server("postgres") as server:
        database = Database(server)
        database("""CREATE TABLE orders (id int PRIMARY KEY, note text);
            ALTER TABLE orders ALTER note SET STORAGE EXTERNAL; INSERT INTO orders VALUES (1, repeat('x', 10000))""")
        capture(cli, database, stream, "--table=orders")
        expect(lambda: database(f"SELECT flush_lsn IS NOT NULL {SOURCE} AND state = 'streaming'"), "t")
        yield database


def accept_any_standby(shop):
    shop("ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()")
    expect(lambda: shop(f"SELECT sync_state {SOURCE} AND flush_lsn IS NULL"), "async")


def expect_confirmed(shop, lsn):
    expect(lambda: shop(f"SELECT confirmed_flush_lsn >= '{lsn}' FROM pg_replication_slots"), "t")


def shut_down(shop):
    """As `pg_ctl stop -m fast` does."""
    pid_file = Path(shop("SHOW data_directory")) / "postmaster.pid"
    os.kill(int(pid_file.read_text().split()[0]), signal.SIGINT)
    wait_for("the server has stopped", lambda: not pid_file.exists())


def test_only_a_real_standby_acknowledges_commits(stream, shop, workers):
    accept_any_standby(shop)
    insert = subprocess.Popen([*shop.psql(), "-c", "INSERT INTO orders VALUES (2)"])
    expect(lambda: shop(WAITING_COMMITS), "1")
    lsn = shop("SELECT pg_current_wal_lsn()")
    expect(lambda: shop(f"SELECT write_lsn >= '{lsn}' {SOURCE}"), "t")
    workers.stop()
    workers.add()
    expect_confirmed(shop, lsn)
    expect(lambda: shop(f"SELECT state {SOURCE}"), "streaming")
    assert shop(WAITING_COMMITS) == "1"

    shop.server.command("start-standby")
    assert insert.wait(BOUND_S) == 0
    assert shop("SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'") == "standby"
    # The source reads the large value from the table, so it waits for this commit.
    shop("UPDATE orders SET id = 3 WHERE id = 1")
    assert events(stream, 4)[-1]["after"] == {"id": 3, "note": "x" * 10000}
    shut_down(shop)


@pytest.mark.slow
def test_the_slot_advances_under_load_without_a_flush_position(stream, shop):
    def insert_until_confirmed():
        shop("INSERT INTO orders SELECT generate_series(max(id) + 1, max(id) + 20) FROM orders")
        return shop(f"SELECT restart_lsn > '{lsn}' FROM pg_replication_slots") == "t"

    shop.server.command("start-standby")
    accept_any_standby(shop)
    lsn = shop("SELECT pg_current_wal_lsn()")
    wait_for("the slot releases its WAL", insert_until_confirmed)
    count = int(shop("SELECT count(*) FROM orders"))
    assert [event["after"]["id"] for event in events(stream, count)] == list(range(1, count + 1))


def test_a_frozen_worker_does_not_block_a_shutdown(stream, shop, workers):
    workers[0].send_signal(signal.SIGSTOP)
    shop("INSERT INTO orders VALUES (2); ALTER SYSTEM SET wal_sender_timeout = '3s'; SELECT pg_reload_conf()")
    shut_down(shop)
    shop.server.command("start")
    shop("INSERT INTO orders VALUES (3)")
    workers[0].send_signal(signal.SIGCONT)
    assert [event["after"]["id"] for event in events(stream, 3)] == [1, 2, 3]
