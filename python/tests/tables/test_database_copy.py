"""One command copies a database: what it creates, what it refuses, and what it says when the copy differs."""

import json
import subprocess

import pytest
from cluster import wait_for
from copies import capture, column_types, copy_database, events, expect, expect_equal, expect_waiting, run
from servers import PASSWORD, Database
from test_source import LARGE, TYPES

SHOP = """
    CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'Ann'), (2, 'Bo');
    CREATE TABLE lines (item text, nth int, price numeric(6,2), PRIMARY KEY (nth, item));
    INSERT INTO lines VALUES ('a', 1, 1.5), ('a', 2, 2);
"""


def state(cli, kind, name):
    return cli(kind, "describe", name)[0]["state"]


def test_all_tables_arrive_with_their_keys_and_types(cluster, cli, stream, shop, warehouse):
    odd = 'sales."Odd ""one\'s"'
    columns = ", ".join(f'"{name}" {name}' for name in TYPES)
    shop(f"""{SHOP} CREATE TYPE mood AS ENUM ('glad'); CREATE SCHEMA sales; CREATE TABLE nothing (id int PRIMARY KEY);
        CREATE TABLE {odd} (id serial PRIMARY KEY, {columns}); CREATE TABLE skipped (id int)""")
    inserts = "".join(f'INSERT INTO {odd} ("{name}") VALUES ($${value}$$);' for name in TYPES for value in TYPES[name])
    shop(inserts)
    copy_database(cli, shop, stream, warehouse, "--table=sales.*", "--exclude-table=skip*")
    shop(f"""{inserts} UPDATE users SET id = 3, name = {LARGE} WHERE id = 1; UPDATE users SET id = 4 WHERE id = 3;
        DELETE FROM lines WHERE nth = 2""")
    expect_equal(shop, warehouse, "users", "lines", "nothing", odd)
    assert column_types(warehouse, odd) == {**column_types(shop, odd), "mood": "text"}
    key = "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'lines'::regclass AND contype = 'p'"
    assert (warehouse(key), column_types(warehouse, "skipped")) == ("PRIMARY KEY (nth, item)", None)
    assert cli("source", "verify", "shop")[0]["tables"] == 4
    assert [found["name"] for found in cli("delivery", "list")[0]] == ["shop-copy"]
    assert "shop" not in run(cluster, "doctor")[1]


def test_an_insert_replaces_a_row_that_the_copy_has_already(cli, stream, shop, warehouse):
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users")
    warehouse("INSERT INTO users VALUES (3, 'stray')")
    shop("INSERT INTO users VALUES (3, 'Cy'), (4, 'Di')")
    expect_equal(shop, warehouse, "users")


def test_a_key_may_change_its_spelling(cli, stream, shop, warehouse):
    """With so many keys, some reach the copy in their new spelling before the old one is deleted."""
    shop("CREATE TABLE tags (id jsonb PRIMARY KEY)")
    shop("INSERT INTO tags SELECT jsonb_build_array(n) FROM generate_series(1, 100) n")
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "tags")
    shop("UPDATE tags SET id = jsonb_build_array((id ->> 0)::numeric(5,1))")
    assert cli("source", "verify", "shop")[0]["equal"]


def test_a_truncation_empties_only_its_table(cli, stream, shop, warehouse):
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users", "lines")
    shop("INSERT INTO lines VALUES ('b', 3, 3); TRUNCATE lines; INSERT INTO lines VALUES ('c', 4, 4)")
    expect_equal(shop, warehouse, "lines", "users")


def test_a_reload_repairs_one_table_while_its_rows_stay_readable(cli, refused, stream, shop, warehouse):
    shop(f"{SHOP} INSERT INTO users SELECT n, 'many' FROM generate_series(3, 20000) n")
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users", "lines")
    warehouse("""UPDATE users SET name = 'wrong' WHERE id = 1; UPDATE users SET id = 0 WHERE id = 2;
        CREATE VIEW names AS SELECT name FROM users; DELETE FROM lines""")
    assert "does not read public.nobody" in refused("source", "resolve", "shop", "--reload", "--table=nobody")
    cli("source", "resolve", "shop", "--reload", "--table=users", "--no-wait")

    def is_repaired():
        count, name = warehouse("SELECT count(*), min(name) FROM names").split("|")
        assert count == "20000"
        return name == "Ann"

    wait_for("the table is reloaded", is_repaired)
    expect_equal(shop, warehouse, "users")
    assert warehouse.rows("lines") == []


def test_an_excluded_column_never_enters_the_stream(cli, stream, shop, warehouse):
    shop("CREATE TABLE users (id int PRIMARY KEY, pin text, name text); INSERT INTO users VALUES (1, 'hush', 'Ann')")
    shop("ALTER TABLE users REPLICA IDENTITY FULL")
    copy_database(cli, shop, stream, warehouse, "--exclude-column=users.pin")
    expect(lambda: column_types(warehouse, "users"), {"id": "integer", "name": "text"})
    shop(
        "UPDATE users SET name = 'Bo'; ALTER TABLE users RENAME pin TO code; INSERT INTO users VALUES (2, 'hush', 'Cy')"
    )
    expect(lambda: warehouse.rows("users"), ["(1,Bo)", "(2,Cy)"])
    assert "hush" not in json.dumps(events(stream, 3))
    assert cli("source", "verify", "shop")[0]["equal"]


def test_a_mistyped_exclusion_holds_its_table_back(cli, stream, shop, warehouse):
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse, "--exclude-column=users.nmae")
    expect_waiting(cli, "source", "shop", "public.users has no column")
    expect_equal(shop, warehouse, "lines")
    assert "Ann" not in json.dumps(events(stream, 1))


def test_a_table_without_a_key_waits_alone(cli, stream, shop, warehouse):
    shop(f"{SHOP} CREATE TABLE log (id int); INSERT INTO log VALUES (1)")
    copy_database(cli, shop, stream, warehouse)
    expect_waiting(cli, "source", "shop", "ALTER TABLE public.log ADD PRIMARY KEY")
    shop("UPDATE log SET id = 2; INSERT INTO users VALUES (3, 'Cy')")
    expect_equal(shop, warehouse, "users")
    shop("ALTER TABLE log ADD PRIMARY KEY (id)")
    expect_equal(shop, warehouse, "log")
    expect(lambda: state(cli, "source", "shop"), "running")


def test_a_copy_that_begins_after_the_snapshot_asks_for_a_new_one(cluster, cli, stream, shop, warehouse):
    shop(SHOP)
    capture(cli, shop, stream, "--table=public.*")
    events(stream, 8)
    flags = ["--stream", stream.name, "--to", warehouse.url, PASSWORD, "--from=latest"]
    cli("delivery", "create", "late", "--copy-of=shop", *flags)
    expect_waiting(cli, "delivery", "late", "public.lines: the copy has not got its snapshot")
    shop("UPDATE users SET name = 'Cy' WHERE id = 1")
    expect_waiting(cli, "delivery", "late", "`braid source resolve shop --reload`")
    code, said = run(cluster, "doctor")
    assert code != 0 and "braid source resolve shop --reload" in said
    cli("source", "resolve", "shop", "--reload")
    expect_equal(shop, warehouse, "users", "lines")
    expect(lambda: state(cli, "delivery", "late"), "running")


def test_an_existing_source_gets_a_copy(cli, refused, stream, shop, warehouse):
    shop(SHOP)
    capture(cli, shop, stream, "--table=users")
    events(stream, 2)
    flags = ["--stream", stream.name, "--to", warehouse.url, "--copy-of=shop"]
    assert "source update shop --track" in refused("delivery", "create", "early", *flags)
    said = cli(
        "source", "update", "shop", "--table=lines", "--copy-to", warehouse.url, "--copy-password-env=PGPASSWORD"
    )
    assert said[0]["state"] == "running"
    # The copy is stored first, so it may wait a moment for the source's new version.
    expect(lambda: state(cli, "delivery", "shop-copy"), "running")
    shop("INSERT INTO users VALUES (3, 'Cy')")
    expect_equal(shop, warehouse, "users", "lines")
    assert cli("source", "verify", "shop")[0]["equal"]


def test_a_source_that_is_created_again_removes_the_rows_that_were_deleted_meanwhile(cli, stream, shop, warehouse):
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users", "lines")
    cli("source", "delete", "shop", "--yes")
    expect_waiting(cli, "delivery", "shop-copy", "source shop does not exist")
    shop("DELETE FROM users WHERE id = 1; ALTER TABLE lines ADD note text DEFAULT 'new'")
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users", "lines")


def test_a_dumped_schema_is_taken_over_and_its_triggers_stay_silent(cli, stream, shop, warehouse):
    schema = """CREATE TABLE users (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text NOT NULL);
        CREATE TABLE orders (id int PRIMARY KEY, buyer int REFERENCES users, nth int GENERATED ALWAYS AS IDENTITY);"""
    shop(f"{schema} INSERT INTO users (name) VALUES ('Ann'); INSERT INTO orders VALUES (1, 1)")
    warehouse(f"""{schema} CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN NEW.name = 'stamped'; RETURN NEW; END $$;
        CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON users FOR EACH ROW EXECUTE FUNCTION stamp()""")
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users", "orders")
    shop("UPDATE users SET name = 'Bo'")
    expect_equal(shop, warehouse, "users")


def test_a_table_whose_key_has_a_nondeterministic_collation_is_not_taken_over(cli, stream, shop, warehouse):
    schema = """CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE logins (name text COLLATE caseless PRIMARY KEY);
        CREATE TABLE users (id int PRIMARY KEY, name text COLLATE caseless);"""
    shop(f"{schema} INSERT INTO logins VALUES ('Ann'); INSERT INTO users VALUES (1, 'Ann')")
    warehouse(schema)
    copy_database(cli, shop, stream, warehouse)
    expect_waiting(cli, "delivery", "shop-copy", "has a nondeterministic collation")
    expect_equal(shop, warehouse, "users")
    warehouse('ALTER TABLE logins ALTER name TYPE text COLLATE "default"')
    cli("source", "resolve", "shop", "--reload", "--table=logins")
    expect_equal(shop, warehouse, "logins")


def test_a_worker_without_its_cluster_does_not_take_the_source_for_deleted(
    cluster, cli, stream, shop, warehouse, workers, capfd
):
    # So that its log is captured.
    workers.stop()
    workers.add()
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users")
    capfd.readouterr()
    logged = []

    def has_stopped():
        logged.append(capfd.readouterr().err)
        return "name=shop-copy}: stopped" in "".join(logged)

    for node in list(cluster.processes):
        cluster.kill(node)
    wait_for("the copy has stopped", has_stopped)
    assert "does not exist" not in "".join(logged)
    cluster.start_all()
    shop("INSERT INTO users VALUES (3, 'Cy')")
    expect_equal(shop, warehouse, "users")


def test_a_table_stops_when_its_key_gets_a_nondeterministic_collation(cli, stream, shop, warehouse):
    logins = '"Log ins"'
    shop(f"{SHOP} CREATE TABLE {logins} (name text PRIMARY KEY); INSERT INTO {logins} VALUES ('Ann')")
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, logins)
    warehouse(f"""CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        ALTER TABLE {logins} ALTER name TYPE text COLLATE caseless""")
    shop(f"UPDATE {logins} SET name = 'ann'; INSERT INTO users VALUES (3, 'Cy')")
    expect_waiting(cli, "delivery", "shop-copy", "has a nondeterministic collation")
    expect_equal(shop, warehouse, "users")
    assert warehouse.rows(logins) == ["(Ann)"]
    warehouse(f'ALTER TABLE {logins} ALTER name TYPE text COLLATE "default"')
    cli("source", "resolve", "shop", "--reload", f"--table={logins}")
    expect_equal(shop, warehouse, logins)


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("INSERT INTO users VALUES (9, 'mine')", "the destination has this table already, with rows"),
        ("CREATE TABLE admins () INHERITS (users)", "it has a parent or a child by INHERITS"),
    ],
)
def test_a_table_that_has_other_rows_is_left_alone(cli, stream, shop, warehouse, statement, reason):
    shop(SHOP)
    warehouse(f"CREATE TABLE users (id int PRIMARY KEY, name text); {statement}")
    before = warehouse.rows("users")
    copy_database(cli, shop, stream, warehouse)
    expect_waiting(cli, "delivery", "shop-copy", f"public.users: {reason}")
    expect_equal(shop, warehouse, "lines")
    assert warehouse.rows("users") == before


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (["--copy-to=SHOP"], "would loop"),
        (["--copy-to=https://example.com/"], "needs PostgreSQL or Iceberg"),
        (["--copy-to=WAREHOUSE", "--no-snapshot"], "cannot be used with"),
        (["--copy-to=WAREHOUSE", "--copy-option=jq=."], "--jq: does not apply to a database copy"),
        (["--copy-to=WAREHOUSE", "--copy-option=evry=1s"], "unexpected argument"),
        (["--copy-to=file:///lake", "--copy-drops"], "applies only to PostgreSQL"),
        (["--copy-drops"], "--copy-to"),
    ],
)
def test_a_refused_command_creates_nothing(cli, refused, shop, warehouse, flags, reason):
    flags = [flag.replace("SHOP", shop.url).replace("WAREHOUSE", warehouse.url) for flag in flags]
    assert reason in refused("source", "create", "shop", "--from", shop.url, "--stream=unmade", "--table=*", *flags)
    assert cli("source", "list") == cli("delivery", "list") == [[]]
    assert "unmade" in refused("stream", "describe", "unmade")


def test_verify_names_the_keys_that_differ_under_writes(cluster, cli, stream, shop, warehouse):
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users", "lines")
    with subprocess.Popen(shop.psql(), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as writer:
        print("INSERT INTO users SELECT max(id) + 1, 'new' FROM users \\watch 0.01", file=writer.stdin, flush=True)
        try:
            assert cli("source", "verify", "shop")[0]["equal"]
            warehouse("UPDATE users SET name = 'Al' WHERE id = 1; UPDATE lines SET item = 'b' WHERE nth = 2")
            code, said = run(cluster, "source", "verify", "shop")
        finally:
            writer.terminate()
    assert code == 4
    for difference in (
        "users (1) its values differ",
        "lines (2,a) the copy lacks it",
        "lines (2,b) only the copy has it",
    ):
        assert difference in said
    assert said.count("public.") == 3
    code, said = run(cluster, "doctor")
    assert code != 0 and "The copy of source shop differs in 2 tables" in said
    cli("source", "resolve", "shop", "--reload", "--table=users")
    assert "differs in 1 table" in run(cluster, "doctor")[1]
    cli("source", "resolve", "shop", "--reload", "--table=lines")
    assert "shop" not in run(cluster, "doctor")[1]
    assert cli("source", "verify", "shop")[0]["equal"]


@pytest.mark.slow
def test_verify_finds_one_altered_cell_among_a_million_rows(cluster, cli, stream, shop, warehouse):
    shop("CREATE TABLE big AS SELECT n AS id, n % 7 AS cell FROM generate_series(1, 1000000) n")
    shop("ALTER TABLE big ADD PRIMARY KEY (id)")
    copy_database(cli, shop, stream, warehouse)
    expect(lambda: column_types(warehouse, "big") and warehouse("SELECT count(*) FROM big"), "1000000", bound_s=600)
    warehouse("UPDATE big SET cell = cell + 1 WHERE id = 765432")
    said = subprocess.run(
        cluster.command("source", "verify", "shop", "--output=json"), capture_output=True, check=False
    )
    result = json.loads(said.stdout)
    assert (said.returncode, result["rows"]) == (4, 1_000_000)
    assert result["differences"] == [{"table": "public.big", "key": "(765432)", "reason": "its values differ"}]


def test_two_hundred_tables_take_at_most_eight_connections(cli, postgres, new_stream, shop, warehouse):
    tables = [f"t{nth}" for nth in range(200)]
    shop("".join(f"CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1);" for name in tables))
    copy_database(cli, shop, new_stream(shards=8), warehouse)
    admin, counts = Database(postgres), []
    databases = f"datname IN ('{shop.name}', '{warehouse.name}')"
    union = " UNION ALL ".join(f"TABLE {name}" for name in tables)

    def has_rows(count):
        select = f"SELECT count(*) FROM pg_stat_activity WHERE {databases} AND application_name <> 'psql'"
        counts.append(int(admin(select)))
        is_created = warehouse("SELECT count(*) FROM pg_tables WHERE schemaname = 'public'") == "200"
        return is_created and warehouse(f"SELECT count(*) FROM ({union}) AS rows") == str(count)

    wait_for("the snapshots have arrived", lambda: has_rows(200))
    shop("".join(f"INSERT INTO {name} VALUES (2);" for name in tables))
    wait_for("the changes have arrived", lambda: has_rows(400))
    assert 0 < max(counts) <= 8
