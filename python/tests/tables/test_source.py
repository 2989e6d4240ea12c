"""What a source makes of each kind of change, and whether a copy then equals its table."""

import pytest
from cluster import wait_for
from copies import capture, copy, events, expect

LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 1000) n)"
TYPES = {
    "smallint": ["-32768"],
    "bigint": ["9223372036854775807"],
    "real": ["1.1754944e-38", "NaN", "-0"],
    "float8": ["0.30000000000000004", "-Infinity", "1e300"],
    "numeric": ["123456789012345678901234567890.12345678901234567890", "NaN", "1.50"],
    "money": ["-1234.56"],
    "boolean": ["t", "f"],
    "text": ["", 'é😀 "\\\n\t', "null", "\\N", "__debezium_unavailable_value"],
    "char(4)": ["a"],
    "bytea": ["\\x00ff", ""],
    "date": ["2026-02-28", "infinity", "0044-03-15 BC", "12345-01-01"],
    "time": ["24:00:00", "01:02:03.000004"],
    "timetz": ["01:02:03+05:30"],
    "timestamp": ["1969-12-31 23:59:59.999999", "-infinity", "0044-03-15 12:00 BC", "9999-12-31 23:59:59"],
    "timestamptz": ["2026-03-29 02:30:00.5+02", "infinity", "12345-01-01 00:00Z", "9999-12-31 23:59:59Z"],
    "interval": ["-1 year 2 days -03:04:05.6"],
    "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
    "json": ['{"a": 1,  "a": 2}', "null", '"text"'],
    "jsonb": ['{"a": [1.000000000000000000001]}', "null"],
    "int[]": ["{{1,2},{3,NULL}}", "{}", "[0:1]={1,2}"],
    "text[]": ['{"NULL",NULL,"a,b","\\"\\\\",""}'],
    "float8[]": ["{NaN,1.5}"],
    "jsonb[]": ['{"{\\"a\\": 1}"}'],
    "timestamptz[]": ['{"2026-01-01 00:00Z"}'],
    "inet": ["::1/64"],
    "bit(3)": ["101"],
    "int4range": ["[1,5)", "empty"],
    "point": ["(1.5,2)"],
    "tsvector": ["a:1 b:2"],
    "mood": ["glad"],
}


def test_each_change_has_debeziums_envelope(cli, client, shop):
    shop("CREATE TABLE orders (id int PRIMARY KEY, total numeric); INSERT INTO orders VALUES (1, 9.50)")
    stream = client.stream("created-by-its-source")
    capture(cli, shop, stream, "--table=orders")
    events(stream, 1)
    shop("""INSERT INTO orders VALUES (2, NULL); UPDATE orders SET total = 3 WHERE id = 2;
        BEGIN; DELETE FROM orders; ROLLBACK; UPDATE orders SET id = 3 WHERE id = 1;
        ALTER TABLE orders REPLICA IDENTITY FULL, ADD paid timestamptz, DROP total;
        UPDATE orders SET paid = '2026-01-01 01:00+01' WHERE id = 2; DELETE FROM orders WHERE id = 3; TRUNCATE orders""")
    found = events(stream, 8)
    assert [(event["op"], event["before"], event["after"]) for event in found] == [
        ("r", None, {"id": 1, "total": "9.50"}),
        ("c", None, {"id": 2, "total": None}),
        ("u", None, {"id": 2, "total": "3"}),
        ("d", {"id": 1}, None),
        ("c", None, {"id": 3, "total": "9.50"}),
        ("u", {"id": 2, "paid": None}, {"id": 2, "paid": "2026-01-01T00:00:00Z"}),
        ("d", {"id": 3, "paid": None}, None),
        ("t", None, None),
    ]
    assert found[0]["source"].items() >= {
        ("name", "shop"),
        ("db", shop.name),
        ("table", "orders"),
        ("snapshot", "true"),
    }
    keys = set(stream.to_arrow()["partition_key"].to_pylist())
    assert keys == {"public.orders", "public.orders:1", "public.orders:2", "public.orders:3"}

    cli("source", "delete", "shop", "--yes")
    assert shop(f"TABLE pg_publication; SELECT 1 FROM pg_replication_slots WHERE database = '{shop.name}'") == ""


def test_a_copy_has_every_type_and_name_unchanged(cli, stream, shop, warehouse):
    table = '"Odd ""one\'s"'
    columns = ", ".join(f'"{name}" {name}' for name in TYPES)
    shop(f"CREATE TYPE mood AS ENUM ('glad'); CREATE TABLE {table} (id serial PRIMARY KEY, {columns})")
    inserts = [f'INSERT INTO {table} ("{name}") VALUES ($${value}$$);' for name in TYPES for value in TYPES[name]]
    shop("".join(inserts) + f"ALTER DATABASE {shop.name} SET DateStyle = German")
    warehouse(f"ALTER DATABASE {warehouse.name} SET DateStyle = German")
    capture(cli, shop, stream, "--table", table)
    copy(cli, stream, warehouse, "types", "--upsert=id", "--create-table")
    shop("".join(inserts))
    expect(lambda: cli("delivery", "errors", "types") or warehouse.rows("types"), shop.rows(table))


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_large_values_survive_updates_and_changed_keys(cli, stream, shop, warehouse, identity):
    shop(f"""CREATE TABLE pages (site text, id int, views int, body text, PRIMARY KEY (id, site));
        ALTER TABLE pages REPLICA IDENTITY {identity}""")
    capture(cli, shop, stream, "--table=pages")
    copy(cli, stream, warehouse, "pages", "--upsert=site,id", "--create-table")
    fill = f"INSERT INTO pages SELECT 'a:b', id, 0, {LARGE} || id FROM generate_series(1, 8) id;"
    count, move = "UPDATE pages SET views = views + 1;", "UPDATE pages SET id = id + 10;"
    for statements in (fill, count, move, fill + count + "DELETE FROM pages WHERE id > 8;" + move + move + count):
        shop(statements)
        expect(lambda: warehouse.rows("pages"), shop.rows("pages"))
    shop("TRUNCATE pages;" + fill)
    expect(lambda: warehouse.rows("pages"), shop.rows("pages"))
    assert cli("delivery", "errors", "pages") == []


def test_a_new_column_waits_in_the_error_stream_and_a_replay_undoes_nothing(cli, stream, shop, warehouse):
    shop("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1), (2), (3)")
    capture(cli, shop, stream, "--table=orders")
    copy(cli, stream, warehouse, "orders", "--upsert=id", "--create-table")
    expect(lambda: len(warehouse.rows("orders")), 3)
    shop("ALTER TABLE orders ADD note text; UPDATE orders SET note = 'old'")
    expect(lambda: len(cli("delivery", "errors", "orders")), 3)
    warehouse("ALTER TABLE orders ADD note text")
    shop("UPDATE orders SET note = 'new' WHERE id = 1; DELETE FROM orders WHERE id = 2")
    expect(lambda: warehouse.rows("orders"), ["(1,new)", "(3,)"])
    cli("delivery", "replay", "orders")
    expect(lambda: cli("delivery", "describe", "orders")[0]["replayed"]["delivered"], 3)
    assert warehouse.rows("orders") == shop.rows("orders")


def test_a_key_may_change_its_spelling_but_not_its_columns(cli, refused, stream, shop, warehouse):
    for database in shop, warehouse:
        database(
            "CREATE EXTENSION citext; CREATE DOMAIN login AS citext;"
            "CREATE TABLE users (name login, n numeric, site int, PRIMARY KEY (name, n))"
        )
    capture(cli, shop, stream, "--table=users")
    loop = ["--stream", stream.name, "--to", shop.url, "--table=users", "--upsert=name,n"]
    for flags in loop, loop[:-1]:
        assert "source shop reads this table" in refused("delivery", "create", "loop", *flags)
    copy(cli, stream, warehouse, "users", "--upsert=name,n")
    for statement in (
        "INSERT INTO users SELECT 'a', generate_series(1, 20), 1",
        "UPDATE users SET name = 'A', n = n + 0.0",
    ):
        shop(statement)
        expect(lambda: warehouse.rows("users"), rows := shop.rows("users"))
    shop(
        "ALTER TABLE users DROP CONSTRAINT users_pkey, ADD PRIMARY KEY (n, site); INSERT INTO users VALUES ('A', 1, 2)"
    )
    expect(lambda: [failure["errorCode"] for failure in cli("delivery", "errors", "users")], ["Postgres.KeyMismatch"])
    assert warehouse.rows("users") == rows


def test_tables_are_added_and_removed(cli, refused, stream, shop):
    shop("""CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (1);
        CREATE TABLE b (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE rest PARTITION OF b DEFAULT;
        INSERT INTO b VALUES (2)""")
    capture(cli, shop, stream, "--table=a", "--no-snapshot")
    shop("INSERT INTO a VALUES (3)")
    events(stream, 1)
    assert "does not read public.b" in refused("source", "update", "shop", "--remove-table=b")
    cli("source", "update", "shop", "--table=b", "--remove-table=a", "--unset=no-snapshot")
    events(stream, 2)
    shop("INSERT INTO a VALUES (4); INSERT INTO b VALUES (5)")
    found = [(event["source"]["table"], event["op"], event["after"]["id"]) for event in events(stream, 3)]
    assert found == [("a", "c", 3), ("b", "r", 2), ("b", "c", 5)]


def test_an_idle_table_holds_no_wal(cli, stream, shop, warehouse):
    shop("CREATE TABLE idle (id int PRIMARY KEY)")
    capture(cli, shop, stream, "--table=idle")
    end = warehouse("CREATE TABLE busy AS SELECT generate_series(1, 1000); SELECT pg_current_wal_lsn()")
    is_free = f"CHECKPOINT; SELECT restart_lsn >= '{end}' FROM pg_replication_slots WHERE database = '{shop.name}'"
    expect(lambda: shop(is_free), "t")


def test_a_value_that_no_stream_takes_is_reported(cli, client, shop):
    shop("CREATE TABLE files (id int PRIMARY KEY, body text); INSERT INTO files VALUES (1, repeat('x', 11000000))")
    capture(cli, shop, client.stream("files"), "--table=files")
    assert events(client.stream("files"), 1)[0]["after"] == {"id": 1, "body": "__debezium_unavailable_value"}
    assert "lacks after.body" in cli("source", "errors", "shop")[0]["errorMessage"]


@pytest.mark.slow
def test_a_snapshot_and_a_transaction_resume_after_kills(cli, stream, shop, workers):
    rows = 200_000

    def kill_after(count):
        wait_for("a part is read", lambda: cli("source", "describe", "shop")[0]["totals"]["delivered"] > count)
        workers.kill()
        assert stream.to_arrow().num_rows < count + rows

    shop(f"CREATE TABLE big (id text PRIMARY KEY, n int); INSERT INTO big SELECT generate_series(1, {rows}), 0")
    capture(cli, shop, stream, "--table=big", "--no-wait")
    kill_after(0)
    shop("UPDATE big SET n = 1 WHERE id IN ('1', '99999')")
    workers.add()
    expect(lambda: cli("source", "describe", "shop")[0]["snapshots_left"], 0)
    shop("DELETE FROM big")
    kill_after(rows + 2)
    workers.add()
    histories = {}
    for event in events(stream, 2 * rows + 2):
        row = event["after"] or event["before"]
        histories[row["id"]] = histories.get(row["id"], "") + f"{event['op']}{row.get('n', '')}"
    assert (histories.pop("1"), histories.pop("99999")) == ("r0u1d", "u1r1d")
    assert (len(histories), set(histories.values())) == (rows - 2, {"r0d"})
