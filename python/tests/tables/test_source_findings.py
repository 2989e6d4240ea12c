"""Values and events that once stopped a source, or made upserts differ while everything said `running`."""

import json
import os
import subprocess
import tempfile

import pytest
from cluster import wait_for
from copies import (
    capture,
    column_types,
    copy,
    copy_database,
    events,
    expect,
    expect_equal,
    expect_processed,
    expect_waiting,
    run,
)
from servers import PASSWORD, Database, Server

ORDERS = "CREATE TABLE orders (id int PRIMARY KEY, note text); INSERT INTO orders VALUES (1, 'a'), (2, 'b');"


def test_an_undecodable_row_fails_alone(cluster, cli, postgres, stream, warehouse):
    Database(postgres)("CREATE DATABASE western ENCODING WIN1252 TEMPLATE template0")
    shop = Database(postgres, "western")
    shop(r"""SET client_encoding = UTF8; CREATE TABLE "menü" (id int PRIMARY KEY, "café" text);
        INSERT INTO "menü" VALUES (1, '€'), (2, E'\x81')""")
    copy_database(cli, shop, stream, warehouse)
    shop(r"""SET client_encoding = UTF8; INSERT INTO "menü" VALUES (3, E'\x81'), (4, 'é')""")
    expect(lambda: column_types(warehouse, '"menü"') and warehouse.rows('"menü"'), ["(1,€)", "(4,é)"])
    expect(
        lambda: [failure["errorCode"] for failure in cli("source", "errors", "shop")], ["Source.UndecodableValue"] * 2
    )
    expect(lambda: "Source shop has left values out of 2 records" in run(cluster, "doctor")[1], True)
    assert run(cluster, "doctor")[0] != 0
    cli("source", "resolve", "shop", "--accept-loss")
    assert "shop" not in run(cluster, "doctor")[1]


def test_failed_records_fail_the_doctor_until_their_loss_is_accepted(cluster, cli, stream, warehouse):
    warehouse("CREATE TABLE orders (id int)")
    copy(cli, stream, warehouse, "orders")
    for _ in range(2):
        cli("put", stream.name, "--key=k", '{"id": "text"}')
        wait_for("the doctor sees it", lambda: "Delivery orders has failed records" in run(cluster, "doctor")[1])
        assert run(cluster, "doctor")[0] != 0
        cli("delivery", "resolve", "orders", "--accept-loss")
        assert "orders" not in run(cluster, "doctor")[1]
    assert len(cli("delivery", "errors", "orders")) == 2


def test_a_sources_changes_supersede_an_earlier_plain_record(cli, stream, shop, warehouse):
    shop(ORDERS)
    capture(cli, shop, stream, "--table=orders")
    copy(cli, stream, warehouse, "orders", "--upsert=id", "--create-table")
    expect_equal(shop, warehouse, "orders")
    cli("put", stream.name, "--key=k", '{"id": 1, "note": "by hand"}')
    expect(lambda: warehouse.rows("orders"), ['(1,"by hand")', "(2,b)"])
    shop("UPDATE orders SET note = 'later' WHERE id = 1")
    expect_equal(shop, warehouse, "orders")


def test_two_sources_of_one_table_may_not_feed_one_upsert(cli, refused, stream, shop, warehouse, new_database):
    shop(ORDERS)
    capture(cli, shop, stream, "--table=orders")
    copy(cli, stream, warehouse, "orders", "--upsert=id", "--create-table")
    flags = ["--from", new_database().url, "--stream", stream.name, "--table=orders", PASSWORD]
    assert "two sources would write public.orders" in refused("source", "create", "second", *flags)


def test_an_upsert_that_is_older_than_its_source_takes_only_its_namesake(cli, stream, shop, warehouse):
    shop(f"{ORDERS} CREATE TABLE carts (id int PRIMARY KEY); INSERT INTO carts VALUES (7)")
    copy(cli, stream, warehouse, "orders", "--upsert=id", "--create-table=id int, note string")
    capture(cli, shop, stream, "--table=orders", "--table=carts")
    shop("TRUNCATE carts; INSERT INTO orders VALUES (3, 'c')")
    expect_equal(shop, warehouse, "orders")


@pytest.mark.parametrize("gone", ["table", "source"])
def test_an_upsert_passes_over_a_table_that_is_no_longer_read(cli, stream, shop, warehouse, workers, gone):
    shop(f"{ORDERS} CREATE TABLE carts (id int PRIMARY KEY); INSERT INTO carts VALUES (1)")
    copy(cli, stream, warehouse, "orders", "--upsert=id", "--create-table=id int, note string")
    cli("delivery", "pause", "orders")
    capture(cli, shop, stream, "--table=orders", "--table=carts")
    events(stream, 3)
    shop("DELETE FROM carts")
    events(stream, 4)
    if gone == "table":
        cli("source", "update", "shop", "--remove-table=carts")
    else:
        cli("source", "delete", "shop", "--yes")
    workers.stop()
    workers.add()
    cli("delivery", "resume", "orders")
    if gone == "source":
        expect_waiting(cli, "delivery", "orders", "update the delivery with --source-table")
        cli("delivery", "update", "orders", "--source-table=orders")
    expect_processed(cli, "orders", 4)
    assert warehouse.rows("orders") == shop.rows("orders")


def test_an_upsert_of_another_name_waits_at_a_second_table(cli, stream, shop, warehouse, workers):
    shop(f"{ORDERS} CREATE TABLE carts (id int PRIMARY KEY); INSERT INTO carts VALUES (1)")
    copy(cli, stream, warehouse, "sales", "--upsert=id", "--create-table=id int, note string")
    capture(cli, shop, stream, "--table=orders")
    expect_processed(cli, "sales", 2)
    cli("delivery", "pause", "sales")
    cli("source", "update", "shop", "--table=carts")
    events(stream, 3)
    cli("source", "update", "shop", "--remove-table=carts")
    workers.stop()
    workers.add()
    cli("delivery", "resume", "sales")
    expect_waiting(cli, "delivery", "sales", "the changes of carts may not be meant for this delivery")
    cli("delivery", "update", "sales", "--source-table=orders")
    expect_processed(cli, "sales", 3)
    assert warehouse.rows("sales") == shop.rows("orders")


@pytest.mark.parametrize("name", ["orders", "sales"])
def test_an_upsert_waits_when_its_source_changes_to_another_table(cli, stream, shop, warehouse, name):
    shop(f"{ORDERS} CREATE TABLE carts (id int PRIMARY KEY); INSERT INTO carts VALUES (1)")
    copy(cli, stream, warehouse, name, "--upsert=id", "--create-table=id int, note string")
    capture(cli, shop, stream, "--table=orders")
    expect_processed(cli, name, 2)
    cli("source", "update", "shop", "--remove-table=orders", "--table=carts")
    expect_waiting(cli, "delivery", name, "no source reads public.orders any more")
    assert warehouse.rows(name) == shop.rows("orders")


def test_truncating_a_table_that_was_swapped_out_empties_no_copy(cli, stream, shop, warehouse):
    shop(f"{ORDERS} CREATE TABLE marks (id int PRIMARY KEY)")
    capture(cli, shop, stream, "--table=orders", "--table=marks")
    events(stream, 2)
    shop("""CREATE TABLE new (LIKE orders INCLUDING ALL); ALTER TABLE orders RENAME TO old;
        ALTER TABLE new RENAME TO orders; TRUNCATE old; INSERT INTO marks VALUES (1)""")
    assert [(event["source"]["table"], event["op"]) for event in events(stream, 3)[2:]] == [("marks", "c")]
    expect_waiting(cli, "source", "shop", "resolve shop --reload --table public.orders")


def test_a_source_that_is_created_again_replaces_an_upserts_rows(cli, stream, shop, warehouse):
    shop(ORDERS)
    capture(cli, shop, stream, "--table=orders")
    copy(cli, stream, warehouse, "orders", "--upsert=id", "--create-table")
    expect_equal(shop, warehouse, "orders")
    cli("source", "delete", "shop", "--yes")
    shop("DELETE FROM orders WHERE id = 1")
    capture(cli, shop, stream, "--table=orders")
    expect_equal(shop, warehouse, "orders")


def test_thirty_upserts_share_a_pool(cli, stream, warehouse):
    for nth in range(30):
        copy(cli, stream, warehouse, f"t{nth}", "--upsert=id", "--create-table=id int", "--no-wait")
    cli("put", stream.name, "--key=k", '{"id": 1}')
    for nth in range(30):
        expect(lambda nth=nth: column_types(warehouse, f"t{nth}") and warehouse.rows(f"t{nth}"), ["(1)"])
    others = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name <> 'psql'"
    assert int(warehouse(others)) <= 8


def test_an_added_table_without_a_key_holds_up_no_other(cli, stream, shop):
    shop(f"{ORDERS} CREATE TABLE log (id int)")
    capture(cli, shop, stream, "--table=orders")
    cli("source", "update", "shop", "--table=log", "--no-wait")
    expect_waiting(cli, "source", "shop", "public.log needs a primary key")
    shop("INSERT INTO orders VALUES (3, 'c')")
    assert events(stream, 3)[2]["after"]["id"] == 3


def test_an_unlogged_partition_is_refused(cli, stream, shop):
    shop("""CREATE TABLE days (id int PRIMARY KEY) PARTITION BY LIST (id);
        CREATE UNLOGGED TABLE rest PARTITION OF days DEFAULT""")
    capture(cli, shop, stream, "--table=days")
    expect_waiting(cli, "source", "shop", "rest is a view, or an unlogged or foreign table")


def test_a_partition_that_was_unlogged_for_a_while_is_a_loss(cli, stream, shop, warehouse):
    shop("""CREATE TABLE days (id int PRIMARY KEY) PARTITION BY LIST (id);
        CREATE TABLE rest PARTITION OF days DEFAULT; INSERT INTO days VALUES (1)""")
    capture(cli, shop, stream, "--table=days")
    copy(cli, stream, warehouse, "days", "--upsert=id", "--create-table")
    expect_equal(shop, warehouse, "days")
    shop("ALTER TABLE rest SET UNLOGGED; INSERT INTO days VALUES (2)")
    expect_waiting(cli, "source", "shop", "the WAL lacks its changes")
    shop("ALTER TABLE rest SET LOGGED")
    wait_for("it sees the table logged", lambda: "the WAL lacks" not in json.dumps(cli("source", "describe", "shop")))
    expect_waiting(cli, "source", "shop", "resolve shop --reload --table public.days")
    cli("source", "resolve", "shop", "--reload", "--table=days")
    expect_equal(shop, warehouse, "days")
    expect(lambda: cli("source", "describe", "shop")[0]["state"], "running")


def test_an_old_row_is_whole_only_if_the_partitions_send_it(cli, stream, shop):
    shop("""CREATE TABLE days (id int PRIMARY KEY, note text) PARTITION BY LIST (id); ALTER TABLE days REPLICA IDENTITY FULL;
        CREATE TABLE rest PARTITION OF days DEFAULT; INSERT INTO days VALUES (1, 'a')""")
    capture(cli, shop, stream, "--table=days")
    events(stream, 1)
    shop("DELETE FROM days")
    assert events(stream, 2)[1]["before"] == {"id": 1}


@pytest.mark.parametrize(("column", "value"), [("bytea", "AP8="), ("interval", 60_000_000)])
def test_a_value_in_debeziums_own_encoding_is_refused(cli, stream, warehouse, column, value):
    warehouse(f"CREATE TABLE orders (id int PRIMARY KEY, value {column})")
    copy(cli, stream, warehouse, "orders", "--upsert=id")
    event = {"op": "c", "after": {"id": 1, "value": value}, "source": {"schema": "public", "table": "orders"}}
    cli("put", stream.name, "--key=k", json.dumps(event))
    assert "Debezium" in wait_for("it fails", lambda: cli("delivery", "errors", "orders"))[0]["errorMessage"]
    assert warehouse.rows("orders") == []


def test_a_snapshot_gives_way_to_a_migration(cli, new_stream, shop, workers):
    shop("CREATE TABLE big AS SELECT n AS id FROM generate_series(1, 500000) n; ALTER TABLE big ADD PRIMARY KEY (id)")
    # The stream's limit keeps the snapshot from ending.
    capture(cli, shop, new_stream(shards=1, limits=None), "--table=big", "--no-wait")
    locks = "SELECT count(*) FROM pg_locks WHERE relation = 'big'::regclass AND mode = 'AccessShareLock'"
    expect(lambda: shop(locks), "1")
    shop("SET lock_timeout = '60s'; ALTER TABLE big ADD note text")
    assert cli("source", "describe", "shop")[0]["snapshots_left"] == 1


def test_a_source_and_a_delivery_may_share_their_name(cli, stream, shop, warehouse):
    shop("CREATE TABLE shop (id int PRIMARY KEY); INSERT INTO shop VALUES (1)")
    capture(cli, shop, stream, "--table=shop")
    copy(cli, stream, warehouse, "shop", "--upsert=id", "--create-table")
    expect_equal(shop, warehouse, "shop")


def test_upserts_that_begin_after_the_snapshot_get_a_warning(cluster, cli, stream, shop, warehouse):
    shop(ORDERS)
    capture(cli, shop, stream, "--table=orders")
    flags = ["--stream", stream.name, "--to", warehouse.url, PASSWORD, "--upsert=id", "--create-table"]
    advice = "braid source resolve shop --reload"
    assert advice not in run(cluster, "delivery", "create", "early", "--table=early", *flags)[1]
    assert advice in run(cluster, "delivery", "create", "late", "--table=late", "--from=latest", *flags)[1]
    assert advice in run(cluster, "delivery", "reset", "early", "--to=latest", "--dry-run")[1]


def test_yen_stay_yen(cli, stream, monkeypatch):
    with tempfile.TemporaryDirectory() as locales:
        os.chmod(locales, 0o755)  # the server runs as another user
        subprocess.run(["localedef", "-i", "ja_JP", "-f", "UTF-8", f"{locales}/ja_JP.UTF-8"], check=True)
        monkeypatch.setenv("LOCPATH", locales)
        with Server("postgres") as server:
            shop, warehouse = Database(server), Database(server, "warehouse")
            shop("CREATE DATABASE warehouse; ALTER ROLE braid SET lc_monetary = 'ja_JP.UTF-8'")
            shop("CREATE TABLE prices (id int PRIMARY KEY, price money); INSERT INTO prices VALUES (1, 1000)")
            copy_database(cli, shop, stream, warehouse)
            expect_equal(shop, warehouse, "prices")
            assert warehouse("SELECT price::numeric FROM prices") == "1000"
