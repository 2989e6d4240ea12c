"""A PostgreSQL database in Iceberg: the manual's view of each table has that table's rows."""

import contextlib
import json
import re
import shutil

import duckdb
import pytest
from cluster import wait_for
from copies import capture, deliver, events, expect, expect_waiting
from lakes import connect, has_merged_files, load, query
from manual import ROOT
from pipelines import put
from pyiceberg.exceptions import CommitStateUnknownException, NoSuchTableError
from rest_catalog import TOKEN, RestCatalog
from servers import Server
from test_source import LARGE, TYPES

(VIEW,) = re.findall(r"```sql\n(.*?)```", (ROOT / "docs/use/iceberg.md").read_text(), re.DOTALL)
OWN_COLUMNS = ["_op", "_number", "_generation", "_committed", "_key", "_unfit"]
ORDERS = """CREATE TABLE orders (id int PRIMARY KEY, item text, price numeric(6,2));
    INSERT INTO orders SELECT n, 'item ' || n, n / 4.0 FROM generate_series(1, 20) n;"""


@pytest.fixture
def lake(tmp_path):
    return tmp_path / "lake"


@pytest.fixture
def start(cli, shop, stream, lake):
    """Creates the source `shop` with the delivery `shop-copy`."""

    def run(*options, flags=()):
        options = [f"--copy-option={option}" for option in ("every=200ms", *options)]
        capture(cli, shop, stream, "--table=public.*", "--copy-to", lake.as_uri(), *options, *flags)

    return run


def view(location, select="*"):
    """The rows of the manual's view. `None` if the table or a column is missing."""
    database = connect()
    with contextlib.suppress(duckdb.Error):
        database.execute(VIEW.replace("VIEW", "TEMPORARY VIEW").replace("lake/public/orders", str(location)))
        return database.execute(f"SELECT {select} FROM orders ORDER BY ALL").fetchall()


def source_rows(shop, table):
    """The select list for the table's columns, and its rows as text."""
    columns = f"FROM pg_attribute WHERE attrelid = $${table}$$::regclass AND attnum > 0 AND NOT attisdropped"
    select = shop(f"""SELECT string_agg('"' || attname || '"::text', ',' ORDER BY attnum) {columns}""")
    return select, as_text(json.loads(shop(f"SELECT coalesce(json_agg(ARRAY[{select}]), '[]') FROM {table}")))


def as_text(rows):
    return None if rows is None else sorted(json.dumps(list(row)) for row in rows)


def expect_equal(shop, lake, *tables):
    for table in tables:
        select, rows = source_rows(shop, table)
        expect(lambda table=table, select=select: as_text(view(lake / "public" / table, select)), rows)


def types(location):
    fields = load(location).schema().fields
    return {field.name: str(field.field_type) for field in fields if field.name not in OWN_COLUMNS}


def count(location, condition):
    return query(location, f"FROM lake WHERE {condition}").num_rows


def described(cli, name="shop-copy"):
    return cli("delivery", "describe", name)[0]


def test_the_manuals_view_follows_changes_and_migrations(cli, shop, lake, start):
    shop(f"{ORDERS} CREATE TABLE idle (a text, b int, PRIMARY KEY (b, a)); INSERT INTO idle VALUES ('x', 1), ('y', 1)")
    start("partition-by=day(_committed),_generation")
    orders = lake / "public/orders"
    for statements in (
        f"INSERT INTO orders VALUES (21, {LARGE}, NULL); UPDATE orders SET price = 1 WHERE id IN (1, 21)",
        "UPDATE orders SET id = id + 100 WHERE id > 15; DELETE FROM orders WHERE id IN (2, 116)",
        "ALTER TABLE orders ADD note text; UPDATE orders SET note = 'n' WHERE id = 3",
        "ALTER TABLE orders ADD state text DEFAULT 'new'",
        "ALTER TABLE orders RENAME item TO article",
        "ALTER TABLE orders RENAME note TO x; ALTER TABLE orders RENAME state TO note; UPDATE orders SET x = 'x'",
        "ALTER TABLE orders ALTER price TYPE numeric(20,2); UPDATE orders SET price = 1e15 WHERE id = 4",
        "ALTER TABLE orders ALTER id TYPE bigint; INSERT INTO orders (id) VALUES (1e12)",
        "ALTER TABLE orders ALTER price TYPE text USING price || ' EUR'",
        "ALTER TABLE orders DROP x; UPDATE orders SET article = 'a' WHERE id = 5",
        "ALTER TABLE orders ADD x int; UPDATE orders SET x = 7 WHERE id = 5",
        "TRUNCATE orders",
        "INSERT INTO orders (id) VALUES (1); CREATE TABLE later AS SELECT 1 id; ALTER TABLE later ADD PRIMARY KEY (id)",
    ):
        shop(statements)
        expect_equal(shop, lake, "orders")
    expect_equal(shop, lake, "idle", "later")
    assert types(orders) == {"id": "long", "article": "string", "price_9": "decimal(20, 2)", "x_10": "string"} | {
        "note": "string",
        "price": "string",
        "x": "int",
    }
    assert load(orders).scan("_op = 'r'").to_arrow()["price_9"].drop_null()
    assert [field.name for field in load(orders).spec().fields] == ["_committed_day", "_generation"]
    assert (described(cli)["state"], described(cli)["totals"]["failed"]) == ("running", 0)

    shop("DROP TABLE orders; CREATE TABLE orders (note text, id int PRIMARY KEY); INSERT INTO orders VALUES ('b', 2)")
    expect_equal(shop, lake, "orders")


def test_the_view_has_all_rows_throughout_a_reload_of_one_table(cli, shop, lake, start):
    shop(f"""{ORDERS} INSERT INTO orders SELECT n, repeat('x', 200) FROM generate_series(21, 20000) n;
        CREATE TABLE idle (id int PRIMARY KEY)""")
    start("batch-bytes=1MiB")
    orders = lake / "public/orders"
    expect(lambda: view(orders, "count(*)"), [(20000,)])
    cli("source", "resolve", "shop", "--reload", "--table=orders")

    def is_reloaded():
        # Both queries read one state of the table.
        state = load(orders).metadata_location
        assert view(state, "count(*)") == [(20000,)]
        return count(state, "_op = 'complete'") == 2

    wait_for("the table is reloaded", is_reloaded)
    assert count(orders, "_op = 'r'") == 40000
    expect_equal(shop, lake, "orders", "idle")
    assert count(lake / "public/idle", "_op = 'complete'") == 1


def test_every_value_arrives_in_its_type_or_as_unfit(cli, shop, lake, start):
    values = TYPES | {
        "numeric(5,2)": ["-1.5", "NaN"],
        "numeric(5,2)[]": ["{1,NULL}", "{NaN}"],
        "amount": ["7"],
        "flag": ["t"],
        "moment": ["2026-01-01 01:00+01"],
        "words": ['{a,"b \\" c",NULL,"NULL"}'],
        "timestamp(0)": ["294276-12-31"],
    }
    shop(f"""CREATE TYPE mood AS ENUM ('glad'); CREATE DOMAIN amount int; CREATE DOMAIN flag bool;
        CREATE DOMAIN moment timestamptz; CREATE DOMAIN words text[];
        CREATE TABLE orders (id serial PRIMARY KEY, {", ".join(f'"{name}" {name}' for name in values)})""")
    shop("".join(f'INSERT INTO orders ("{name}") VALUES ($${text}$$);' for name in values for text in values[name]))
    start()
    orders = lake / "public/orders"
    expect(lambda: view(orders, "count(*)"), [(sum(map(len, values.values())),)])
    typed = {
        "smallint": ("int", ["-32768"]),
        "bigint": ("long", ["9223372036854775807"]),
        "real": ("double", ["1.1754944e-38", "nan", "-0.0"]),
        "float8": ("double", ["0.30000000000000004", "-inf", "1e+300"]),
        "boolean": ("boolean", ["true", "false"]),
        "date": ("date", ["2026-02-28", "infinity", "0044-03-15 (BC)", "12345-01-01"]),
        "timestamp": (
            "timestamp",
            ["1969-12-31 23:59:59.999999", "-infinity", "0044-03-15 (BC) 12:00:00", "9999-12-31 23:59:59"],
        ),
        "timestamptz": (
            "timestamptz",
            ["2026-03-29 00:30:00.5+00", "infinity", "12345-01-01 00:00:00+00", "9999-12-31 23:59:59+00"],
        ),
        "int[]": ("list<int>", ["[]"]),
        "text[]": ("list<string>", ["""['NULL', NULL, 'a,b', '"\\\\', '']"""]),
        "float8[]": ("list<double>", ["[nan, 1.5]"]),
        "numeric(5,2)": ("decimal(5, 2)", ["-1.50"]),
        "numeric(5,2)[]": ("list<decimal(5, 2)>", ["[1.00, NULL]"]),
        "amount": ("int", ["7"]),
        "flag": ("boolean", ["true"]),
        "moment": ("timestamptz", ["2026-01-01 00:00:00+00"]),
        "words": ("list<string>", ["""[a, 'b " c', NULL, 'NULL']"""]),
        "timestamp(0)": ("timestamp", []),
    }
    stored = types(orders)
    for name in values:
        select = f"""SELECT json_agg(format('%s', "{name}") ORDER BY id) FROM orders WHERE "{name}" IS NOT NULL"""
        texts = json.loads(shop(f"SET TimeZone = UTC; SET IntervalStyle = iso_8601; {select}"))
        found = [text for _, text in view(orders, f'id, "{name}"::text') if text is not None]
        assert (stored[name], found) == typed.get(name, ("string", texts)), name
    unfit = load(orders).scan("_unfit IS NOT NULL").to_arrow().sort_by("id")["_unfit"].to_pylist()
    assert list(map(json.loads, unfit)) == [
        {"int[]": [[1, 2], [3, None]]},
        {"int[]": "[0:1]={1,2}"},
        {"numeric(5,2)": "NaN"},
        {"numeric(5,2)[]": ["NaN"]},
        {"timestamp(0)": "294276-12-31 00:00:00"},
    ]
    assert count(orders, "\"timestamptz\" > '9000-01-01'") == 3
    assert described(cli)["totals"]["failed"] == 0


def test_names_cannot_leave_their_directory_or_collide(shop, lake, start):
    shop("""CREATE SCHEMA _braid; CREATE SCHEMA "..";
        CREATE TABLE _braid."a/b %" (id int PRIMARY KEY, _op text, a int, "A" int, "x.y" int);
        INSERT INTO _braid."a/b %" VALUES (1, 'mine', 2, 3, 4);
        CREATE TABLE ".."."é-" (id int PRIMARY KEY); INSERT INTO ".."."é-" VALUES (5)""")
    start(flags=["--table=_braid.*", '--table="..".*'])
    expect(lambda: view(lake / "-5fbraid/a-2fb-20-25"), [(1, "mine", 2, 3, 4)])
    assert list(types(lake / "-5fbraid/a-2fb-20-25")) == ["id", "_op_8", "a", "A_10", "x.y"]
    expect(lambda: view(lake / "-2e-2e/-c3-a9-2d"), [(5,)])


def test_events_may_arrive_in_any_order(cli, shop, stream, lake):
    shop(ORDERS)
    capture(cli, shop, stream, "--table=orders", "--whole-rows")
    events(stream, 22)
    shop("""UPDATE orders SET item = 'first'; ALTER TABLE orders RENAME item TO article; ALTER TABLE orders ADD item int;
        UPDATE orders SET item = id WHERE id < 4; DELETE FROM orders WHERE id = 20""")
    wait_for("the delete is sent", lambda: any(event["op"] == "d" for event in events(stream, 1)))
    records = sorted(stream.to_arrow().to_pylist(), key=lambda record: -json.loads(record["data"])["source"]["number"])
    cli("source", "pause", "shop")
    flags = ["--stream", stream.name, "--to", lake.as_uri(), "--format=iceberg", "--every=200ms", "--from=latest"]
    cli("delivery", "create", "lake", "--copy-of=shop", *flags)
    for start in range(0, len(records), 6):
        with stream.producer() as producer:
            for record in records[start : start + 6]:
                producer.put(record["partition_key"], record["data"])
        sent = min(start + 6, len(records))
        wait_for("they are processed", lambda sent=sent: sum(described(cli, "lake")["totals"].values()) >= sent)
    expect_equal(shop, lake, "orders")
    assert types(lake / "public/orders") == {"id": "int", "article": "string", "price": "decimal(6, 2)", "item": "int"}


def test_a_table_that_differs_stops_alone_and_names_its_reload(cli, shop, stream, lake, start, workers):
    wide = ", ".join(f"c{number} int" for number in range(1000))
    shop(f"{ORDERS} CREATE TABLE wide (id int PRIMARY KEY, {wide}); CREATE TABLE other (id int PRIMARY KEY)")
    start()
    expect_waiting(cli, "delivery", "shop-copy", "public.wide: the limit is 1000 columns")
    workers.stop()
    workers.add()
    shop("INSERT INTO other VALUES (1)")
    expect_equal(shop, lake, "orders", "other")
    expect_waiting(cli, "delivery", "shop-copy", "braid source resolve shop --reload --table public.wide")
    shop("ALTER TABLE wide " + ", ".join(f"DROP c{number}" for number in range(1, 1000)))
    shop("INSERT INTO wide VALUES (1, 2)")
    cli("source", "resolve", "shop", "--reload", "--table=public.wide")
    expect_equal(shop, lake, "wide")
    expect(lambda: described(cli)["state"], "running")

    shutil.rmtree(lake / "public/other")
    shop("INSERT INTO other VALUES (2)")
    expect_waiting(cli, "delivery", "shop-copy", "public.other: the copy has not got its snapshot")
    assert view(lake / "public/other") == []
    cli("source", "resolve", "shop", "--reload", "--table=public.other")
    expect_equal(shop, lake, "other")

    shop("ALTER TABLE orders DROP CONSTRAINT orders_pkey, ADD PRIMARY KEY (item); UPDATE orders SET id = 0")
    expect_waiting(cli, "delivery", "shop-copy", "public.orders: its key has changed")
    cli("source", "resolve", "shop", "--reload", "--table=public.orders")
    expect_equal(shop, lake, "orders")
    put(stream, [{"id": 1}])
    expect(
        lambda: [failure["errorCode"] for failure in cli("delivery", "errors", "shop-copy")], ["Iceberg.MalformedData"]
    )
    expect(lambda: described(cli)["state"], "running")


def test_a_catalog_gets_each_change_once_when_only_some_tables_commit(cli, shop, start, tmp_path, monkeypatch):
    def location(table):
        with contextlib.suppress(NoSuchTableError):
            return catalog.tables.load_table(("copies", "shop", "public", table)).metadata_location

    def fail(_):
        raise CommitStateUnknownException

    def lose_response(commit):
        commit()
        raise CommitStateUnknownException

    def lose_staged_files(_):
        for table in "a", "b":
            for manifest in (tmp_path / "lake/public" / table / "metadata").glob("*_0-s*.avro"):
                manifest.unlink()
        raise CommitStateUnknownException

    monkeypatch.setenv("TOKEN", TOKEN)
    shop("CREATE TABLE a (id int PRIMARY KEY, x int); CREATE TABLE b (id int PRIMARY KEY)")
    with RestCatalog(tmp_path) as catalog:
        start(f"catalog={catalog.url}", "warehouse=main", "table=copies.shop", "token-env=TOKEN")
        expect(lambda: [view(location(table)) for table in "ab"], [[], []])
        for number, fault in enumerate([fail, lose_response, lose_staged_files], 1):
            wait_for("both are complete", lambda: all(count(location(table), "_op = 'complete'") for table in "ab"))
            catalog.interceptors += [lambda commit: commit(), fault]
            rows = f"SELECT generate_series({10 * number}, {10 * number + 9})"
            shop(f"BEGIN; INSERT INTO a {rows}; INSERT INTO b {rows}; COMMIT")
            expect(lambda: [count(location(table), "_op = 'c'") for table in "ab"], [10 * number] * 2)
            assert catalog.interceptors == []
        for old, new in "xy", "yx":
            shop(f"ALTER TABLE a RENAME {old} TO {new}")
            expect(lambda new=new: view(location("a"), f"count({new}), count(*)"), [(0, 30)])
        assert [count(location(table), "_op = 'c'") for table in "ab"] == [30, 30]


@pytest.mark.slow
def test_many_tables_get_each_change_once_while_workers_die(cli, shop, stream, lake, start, workers):
    tables = [f"t{number}" for number in range(200)]
    shop("".join(f"CREATE TABLE {table} (id int PRIMARY KEY); INSERT INTO {table} VALUES (0);" for table in tables))
    start("keep-snapshots=5s")
    workers.add()
    expect_equal(shop, lake, tables[0])
    for number in range(1, 4):
        before = described(cli)["totals"]["delivered"]
        shop("".join(f"INSERT INTO {table} SELECT generate_series({number}0, {number}9);" for table in tables))
        wait_for("a batch is delivered", lambda before=before: described(cli)["totals"]["delivered"] > before)
        with workers.pop(0) as oldest:
            oldest.kill()
        workers.add()
    expect_equal(shop, lake, *tables)
    cli("source", "pause", "shop")

    def changes():
        return [event["source"] for event in events(stream, 1) if event["op"] != "m"]

    wait_for("all are counted", lambda: described(cli)["totals"]["delivered"] == len(changes()))
    sent = changes()
    for table in tables:
        numbers = load(lake / "public" / table).scan("_op != 'complete'").to_arrow()["_number"].to_pylist()
        assert sorted(numbers) == [change["number"] for change in sent if change["table"] == table]


@pytest.mark.slow
def test_a_copy_on_s3_is_found_again_by_a_new_worker(cli, shop, stream, workers, monkeypatch):
    def operations():
        with contextlib.suppress(FileNotFoundError):
            return sorted(load("s3://lake/shop/public/orders", access).scan().to_arrow()["_op"].to_pylist())

    monkeypatch.setenv("S3_KEY", "braid:secret")
    shop("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    with Server("seaweedfs") as server:
        access = {"s3.endpoint": f"http://{server.address}", "s3.region": "us-east-1"}
        access |= {"s3.access-key-id": "braid", "s3.secret-access-key": "secret"}
        options = [f"s3-endpoint=http://{server.address}", "s3-key-env=S3_KEY", "every=200ms", "keep-snapshots=1s"]
        flags = [f"--copy-option={option}" for option in options]
        capture(cli, shop, stream, "--table=public.*", "--copy-to=s3://lake/shop", *flags)
        expect(operations, ["complete", "r", "t"])
        cli("delivery", "update", "shop-copy", "--keep-snapshots=1h")
        shop("DELETE FROM orders")
        expect(operations, ["complete", "d", "r", "t"])
        workers.stop()
        workers.add()
        cli("delivery", "update", "shop-copy", "--keep-snapshots=1s")
        expect(lambda: len(load("s3://lake/shop/public/orders", access).snapshots()), 1)
        workers.stop()


def test_a_rollback_stops_a_copy_until_a_reset(cli, shop, start, tmp_path, monkeypatch):
    def rows():
        with contextlib.suppress(NoSuchTableError):
            return view(catalog.tables.load_table("shop.public.orders").metadata_location)

    monkeypatch.setenv("TOKEN", TOKEN)
    shop("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    with RestCatalog(tmp_path) as catalog:
        start(f"catalog={catalog.url}", "warehouse=main", "table=shop", "token-env=TOKEN")
        expect(rows, [(1,)])
        table = catalog.tables.load_table("shop.public.orders")
        table.manage_snapshots().rollback_to_snapshot(table.current_snapshot().parent_snapshot_id).commit()
        expect_waiting(cli, "delivery", "shop-copy", "public.orders: the table has lost rows")
        shop("UPDATE orders SET id = 2")
        cli("delivery", "reset", "shop-copy", "--to=trim-horizon", "--yes")
        expect(rows, [(2,)])


def test_a_restored_location_stops_a_copy_until_a_reset(cli, shop, lake, start, workers, tmp_path):
    shop(ORDERS)
    start()
    expect_equal(shop, lake, "orders")
    workers.stop()
    shutil.copytree(lake, tmp_path / "backup")
    workers.add()
    shop("DELETE FROM orders WHERE id > 1")
    expect_equal(shop, lake, "orders")
    workers.stop()
    shutil.rmtree(lake)
    (tmp_path / "backup").rename(lake)
    workers.add()
    shop("INSERT INTO orders (id) SELECT generate_series(2, 10)")
    expect_waiting(cli, "delivery", "shop-copy", "it was rolled back or restored")
    cli("delivery", "reset", "shop-copy", "--to=trim-horizon", "--yes")
    expect_equal(shop, lake, "orders")


def test_each_table_is_maintained(shop, lake, start):
    shop(ORDERS)
    start("keep-snapshots=1s")
    for number in range(10):
        shop(f"UPDATE orders SET price = {number}")
        expect_equal(shop, lake, "orders")
    wait_for("files are merged", lambda: has_merged_files(load(lake / "public/orders")))
    expect(lambda: len(load(lake / "public/orders").snapshots()), 1)
    expect(lambda: list(lake.glob("_braid/*/batches/*")), [])
    expect_equal(shop, lake, "orders")


def test_whole_events_take_their_types_from_the_source(cli, shop, stream, lake):
    shop("""CREATE TABLE orders (id int PRIMARY KEY, kg float8, items int[], at timestamp, total numeric(5,2), tag int);
        INSERT INTO orders VALUES (1, 2, array(SELECT hashint4(n) FROM generate_series(1, 3000) n), '2026-02-25 23:30');
        CREATE TABLE other (id text PRIMARY KEY, kg bool); INSERT INTO other VALUES ('a', true)""")
    capture(cli, shop, stream, "--table=public.*", "--track")
    flags = ["--source-table=orders", "--partition-by=day(after.at)", "--schema=after struct<tag: double>"]
    deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg", *flags)
    expect(lambda: described(cli, "lake")["totals"]["delivered"], 2)
    shop("""UPDATE orders SET kg = 'NaN', total = 1.5; INSERT INTO orders VALUES (2, 2.5, '{1}', NULL, 'NaN', 3);
        DELETE FROM orders WHERE id = 1""")
    expect(lambda: described(cli, "lake")["totals"]["delivered"], 5)
    select = "op, before.id, after.kg::text, len(after.items), after.at::text, after.total::text, after.tag, _unfit"
    rows = query(lake, f"SELECT {select} FROM lake WHERE op <> 't' ORDER BY source.number").to_pylist()
    assert [tuple(row.values()) for row in rows] == [
        ("r", None, "2.0", 3000, "2026-02-25 23:30:00", None, None, None),
        ("u", None, "nan", None, "2026-02-25 23:30:00", "1.50", None, '{"after.items":"__debezium_unavailable_value"}'),
        ("c", None, "2.5", 1, None, None, 3.0, '{"after.total":"NaN"}'),
        ("d", 1, None, None, None, None, None, None),
    ]
    assert load(lake).scan("after.at >= '2026-02-25T00:00:00'").to_arrow().num_rows == 2
    assert described(cli, "lake")["totals"]["failed"] == 0


def test_the_inferred_columns_of_an_older_table_keep_their_types(cli, shop, stream, lake):
    deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg")
    put(stream, [{"before": None, "after": {"id": 0, "total": "1.00", "at": "2026-01-01T00:00:00"}, "op": "r"}])
    expect(lambda: described(cli, "lake")["totals"]["delivered"], 1)
    shop("""CREATE TABLE orders (id int PRIMARY KEY, total numeric(5,2), at timestamp, kg float8);
        INSERT INTO orders VALUES (1, 'NaN', '2026-02-25', 2)""")
    capture(cli, shop, stream, "--table=orders")
    expect(lambda: count(lake, "op = 'r'"), 2)
    assert load(lake).scan("after.id = 1").to_arrow()["after"].to_pylist() == [
        {"id": 1, "total": "NaN", "at": "2026-02-25T00:00:00", "kg": 2.0}
    ]
    assert str(load(lake).schema().find_type("after.kg")) == "double"
