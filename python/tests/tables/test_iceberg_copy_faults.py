"""Migrations and commands after which a copy in Iceberg could differ from its source."""

import shutil

import pytest
from copies import capture, deliver, events, expect, expect_waiting, move_by_dump
from lakes import query
from servers import PASSWORD
from test_iceberg_copy import described, expect_equal
from test_source import LARGE

ORDERS = "CREATE TABLE orders (id int PRIMARY KEY, item text); INSERT INTO orders VALUES (1, 'a'), (2, 'b');"


@pytest.fixture
def lake(tmp_path):
    return tmp_path / "lake"


def copy_to(lake):
    return ["--table=public.*", "--copy-to", lake.as_uri(), "--copy-option=every=200ms"]


def test_turning_whole_rows_on_sends_the_rows_again(cli, shop, stream, lake):
    shop(f"{ORDERS} UPDATE orders SET item = {LARGE}; ALTER TABLE orders ADD n int")
    capture(cli, shop, stream, "--table=public.*")
    events(stream, 4)
    shop("UPDATE orders SET n = 1; ALTER TABLE orders ADD state text DEFAULT 'new'")
    events(stream, 7)
    cli("source", "update", "shop", "--whole-rows")
    deliver(cli, "lake", stream, lake.as_uri(), "--copy-of=shop")
    expect_equal(shop, lake, "orders")


def test_a_copy_whose_table_another_database_has_taken_says_so(cli, shop, stream, new_database, new_stream, lake):
    other = new_database()
    for database in shop, other:
        database(ORDERS)
    capture(cli, shop, stream, *copy_to(lake))
    expect_equal(shop, lake, "orders")
    cli("source", "create", "other", "--from", other.url, "--stream", new_stream().name, PASSWORD, *copy_to(lake))
    expect_waiting(cli, "delivery", "shop-copy", "give each database its own --to")


@pytest.mark.parametrize("loss", ["reset", "removal"])
def test_an_idle_table_that_the_copy_lacks_is_reported(cli, shop, stream, lake, loss):
    shop(ORDERS)
    capture(cli, shop, stream, *copy_to(lake))
    expect_equal(shop, lake, "orders")
    if loss == "reset":
        cli("delivery", "reset", "shop-copy", "--to=latest", "--yes")
    else:
        shutil.rmtree(lake / "public/orders")
    expect_waiting(cli, "delivery", "shop-copy", "public.orders: the copy has not got its snapshot")
    cli("source", "resolve", "shop", "--reload")
    expect_equal(shop, lake, "orders")
    expect(lambda: described(cli)["state"], "running")


def test_a_type_or_a_table_that_comes_back_keeps_its_values(cli, shop, stream, lake):
    shop(f"{ORDERS} ALTER TABLE orders ADD at timestamp; ALTER DATABASE {shop.name} SET TimeZone = UTC")
    capture(cli, shop, stream, *copy_to(lake))
    for statements in (
        "SELECT",
        """BEGIN; ALTER TABLE orders ALTER at TYPE timestamptz; UPDATE orders SET at = '2026-01-01';
            ALTER TABLE orders ALTER at TYPE timestamp; COMMIT""",
        """CREATE SCHEMA old; ALTER TABLE orders SET SCHEMA old;
            CREATE TABLE orders (id int PRIMARY KEY, item text); INSERT INTO orders VALUES (3, 'c')""",
        "ALTER TABLE orders RENAME item TO article",
        "DROP TABLE orders; ALTER TABLE old.orders SET SCHEMA public",
    ):
        shop(statements)
        expect_equal(shop, lake, "orders")


def test_the_history_keeps_its_columns_after_a_dump_is_restored(cli, twins, stream, lake):
    old, new = twins
    old("""CREATE TABLE orders (id int PRIMARY KEY, legacy int, total int, tax int); ALTER TABLE orders DROP legacy;
        INSERT INTO orders VALUES (1, 100, 19)""")
    capture(cli, old, stream, *copy_to(lake))
    expect_equal(old, lake, "orders")
    move_by_dump(cli, old, new)
    new("UPDATE orders SET total = 200")
    expect_equal(new, lake, "orders")
    history = query(lake / "public/orders", "SELECT DISTINCT total, tax FROM lake WHERE id = 1 ORDER BY total")
    assert history.to_pylist() == [{"total": 100, "tax": 19}, {"total": 200, "tax": 19}]


def test_a_partitions_column_has_its_type_even_if_the_table_begins_empty(cli, shop, stream, lake):
    shop("CREATE TABLE orders (id int PRIMARY KEY, due date, region text)")
    capture(cli, shop, stream, "--table=orders", "--track")
    deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg", "--partition-by=day(after.due),after.region")
    expect(lambda: described(cli, "lake")["totals"]["delivered"], 1)
    shop("INSERT INTO orders VALUES (1, '2026-02-25', 'north')")
    expect(lambda: described(cli, "lake")["totals"]["delivered"], 2)
    assert query(lake, "SELECT DISTINCT typeof(after.due) AS due FROM lake").to_pylist() == [{"due": "DATE"}]


def test_a_json_column_keeps_the_placeholder_of_an_unchanged_value(cli, shop, stream, lake):
    shop(f"{ORDERS} ALTER TABLE orders ADD n int; UPDATE orders SET item = {LARGE}")
    capture(cli, shop, stream, "--table=orders", "--no-snapshot")
    deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg", "--schema=before json, after json")
    shop("UPDATE orders SET n = 1 WHERE id = 1")
    expect(lambda: described(cli, "lake")["totals"]["delivered"], 1)
    assert "__debezium_unavailable_value" in query(lake, "SELECT after FROM lake")["after"][0].as_py()
