"""A database copy holds up neither database, and lets no excluded column through."""

import json
import subprocess

import pytest
from cluster import BOUND_S, wait_for
from copies import column_types, copy_database, events, expect, expect_equal, expect_waiting, move_by_dump
from servers import Database, Server, tool

DAYS = """
    CREATE TABLE days (id int PRIMARY KEY, pin text) PARTITION BY LIST (id); CREATE TABLE rest PARTITION OF days DEFAULT;
    INSERT INTO days VALUES (1, 'hush'); CREATE TABLE other (id int PRIMARY KEY);
"""
USERS = "CREATE TABLE users (id int PRIMARY KEY, pin text, age int); INSERT INTO users VALUES (1, 'hush', 30);"


def test_partitions_without_their_parents_identity_are_not_published(cli, stream, shop, warehouse):
    shop("""CREATE TABLE days (id int NOT NULL, note text) PARTITION BY LIST (id); CREATE UNIQUE INDEX key ON days (id);
        CREATE TABLE rest PARTITION OF days DEFAULT; ALTER TABLE days REPLICA IDENTITY USING INDEX key;
        INSERT INTO days VALUES (1, 'a')""")
    copy_database(cli, shop, stream, warehouse)
    fix = "ALTER TABLE rest REPLICA IDENTITY FULL"
    expect_waiting(cli, "source", "shop", fix)
    shop(f"UPDATE days SET note = 'b'; {fix}")
    expect_equal(shop, warehouse, "days")


@pytest.fixture
def other_server():
    """Its open transactions don't hold up the source's slots."""
    with Server("postgres") as server:
        yield Database(server)


def test_a_comparison_that_waits_for_the_copy_locks_no_table(cli, cluster, stream, shop, other_server):
    warehouse = other_server
    shop(DAYS)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "days", "other")
    with warehouse.open_transaction("LOCK other"):
        shop("INSERT INTO other VALUES (1)")
        verify = subprocess.Popen(cluster.command("source", "verify", "shop"))
        is_waiting = "SELECT count(*) FROM pg_replication_slots WHERE temporary AND confirmed_flush_lsn IS NOT NULL"
        expect(lambda: shop(is_waiting), "1")
        locks = "SELECT count(*) FROM pg_locks WHERE relation IN ('days'::regclass, 'rest'::regclass)"
        assert {shop(locks) for _ in range(20)} == {"0"}
    assert verify.wait(BOUND_S) == 0


@pytest.mark.parametrize(
    ("statement", "reason"),
    [("LOCK rest; LOCK added", "public.added is locked"), ("", "the oldest has pid")],
    ids=["locks", "an open transaction"],
)
def test_the_changes_go_on_while_a_new_table_waits(cli, stream, shop, warehouse, workers, statement, reason):
    shop(DAYS)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "days", "other")
    workers.stop()
    shop("CREATE TABLE added (id int PRIMARY KEY); INSERT INTO added VALUES (1)")
    with shop.open_transaction(statement):
        workers.add()
        expect_waiting(cli, "source", "shop", reason)
        shop("INSERT INTO other VALUES (1)")
        expect_equal(shop, warehouse, "other")
    expect_equal(shop, warehouse, "added")
    expect(lambda: cli("source", "describe", "shop")[0]["state"], "running")


def test_a_migration_that_waits_for_a_reader_names_its_table_and_lets_others_read(cli, stream, shop, warehouse):
    shop(USERS)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users")
    with warehouse.open_transaction("LOCK users IN ACCESS SHARE MODE"):
        shop("ALTER TABLE users ADD city text; UPDATE users SET age = 31")
        expect_waiting(cli, "delivery", "shop-copy", "until no transaction in the copy uses public.users")
        assert warehouse.rows("users") == ["(1,hush,30)"]
    expect_equal(shop, warehouse, "users")


def test_an_exclusion_follows_its_column_and_its_table(cli, stream, shop, warehouse):
    shop(USERS)
    copy_database(cli, shop, stream, warehouse, "--exclude-column=users.pin")
    wait_for("it has the table", lambda: column_types(warehouse, "users"))
    shop("ALTER TABLE users RENAME pin TO code")
    cli("source", "update", "shop", "--exclude-column=users.age")
    shop("ALTER TABLE users RENAME TO people; INSERT INTO people VALUES (2, 'hush', 2)")
    expect(lambda: column_types(warehouse, "people") and warehouse.rows("people"), ["(1)", "(2)"])
    shop("INSERT INTO people VALUES (3, 'hush', 3)")
    expect(lambda: warehouse.rows("people"), ["(1)", "(2)", "(3)"])
    assert "hush" not in json.dumps(events(stream, 1))
    cli("source", "update", "shop", "--unset=exclude-column")
    expect_equal(shop, warehouse, "people")


def test_a_renamed_excluded_column_stays_out_of_tables_that_wait_or_copy_it(cli, stream, shop, warehouse):
    shop(f"{USERS} CREATE TABLE archive (id int PRIMARY KEY)")
    copy_database(cli, shop, stream, warehouse, "--exclude-column=users.pin")
    wait_for("it has the table", lambda: column_types(warehouse, "users"))
    shop("""BEGIN; ALTER TABLE users RENAME pin TO code; DROP TABLE archive;
        CREATE TABLE archive (LIKE users INCLUDING ALL); INSERT INTO archive TABLE users;
        CREATE TABLE backup (LIKE users INCLUDING ALL); INSERT INTO backup TABLE users;
        ALTER TABLE users ADD pin text, DROP CONSTRAINT users_pkey; COMMIT""")
    expect(lambda: shop("SELECT count(*) FROM pg_publication_rel WHERE prrelid = 'users'::regclass"), "0")
    shop("ALTER TABLE users ADD PRIMARY KEY (id); INSERT INTO users VALUES (2, 'hush', 2, 'hush')")
    expect(lambda: warehouse("SELECT count(*) FROM users"), "2")
    assert {event["source"]["table"] for event in events(stream, 1) if "hush" in json.dumps(event)} == set()
    for table in ("archive", "backup"):
        expect_waiting(cli, "source", "shop", f"--exclude-column public.{table}.code")


@pytest.mark.parametrize("name", ["pin", "code"])
def test_an_exclusion_outlasts_its_table(cli, stream, shop, warehouse, workers, name):
    shop(USERS)
    copy_database(cli, shop, stream, warehouse, "--exclude-column=users.pin", "--copy-drops")
    wait_for("it has the table", lambda: column_types(warehouse, "users"))
    if name != "pin":
        shop(f"ALTER TABLE users RENAME pin TO {name}")
    shop("CREATE TABLE backup (LIKE users INCLUDING ALL); INSERT INTO backup TABLE users")
    expect_waiting(cli, "source", "shop", f"--exclude-column public.backup.{name}")
    shop("DROP TABLE users")
    expect(lambda: column_types(warehouse, "users"), None)
    workers.stop()
    shop("CREATE TABLE restored (LIKE backup INCLUDING ALL); INSERT INTO restored TABLE backup")
    workers.add()
    expect_waiting(cli, "source", "shop", f"--exclude-column public.restored.{name}")
    assert "hush" not in json.dumps(events(stream, 1))


def test_a_new_table_with_an_excluded_name_waits_for_a_decision(cli, stream, shop, warehouse):
    shop(DAYS)
    copy_database(cli, shop, stream, warehouse, "--exclude-column=days.pin")
    wait_for("it has the table", lambda: column_types(warehouse, "days"))
    shop("ALTER TABLE days DETACH PARTITION rest")
    expect_waiting(cli, "source", "shop", "--exclude-column public.rest.pin, or to send it, with --table public.rest")
    assert "hush" not in json.dumps(events(stream, 1))
    cli("source", "update", "shop", "--table=public.rest")
    expect_equal(shop, warehouse, "rest")


def test_a_restored_dump_is_matched_by_names(cli, stream, twins, warehouse):
    """The dump has the tables in alphabetical order, so `products` gets the oid of `users`."""
    old, new = twins
    old("""CREATE TABLE orders (id int, legacy int, total int, tax int); CREATE TABLE users (id int, ssn text);
        CREATE TABLE products (id int, item text); CREATE TABLE wallets (id int, legacy int, pin text, owner text);
        ALTER TABLE orders DROP legacy, ADD PRIMARY KEY (id); ALTER TABLE wallets DROP legacy, ADD PRIMARY KEY (id);
        ALTER TABLE users ADD PRIMARY KEY (id); ALTER TABLE products ADD PRIMARY KEY (id);
        INSERT INTO orders VALUES (1, 100, 19); INSERT INTO users VALUES (1, 'hush');
        INSERT INTO wallets VALUES (1, 'hush', 'Ann')""")
    copy_database(cli, old, stream, warehouse, "--exclude-column=users.ssn", "--exclude-column=wallets.pin")
    expect_equal(old, warehouse, "orders")
    warehouse("CREATE VIEW revenue AS SELECT total FROM orders")
    old("ALTER TABLE wallets RENAME pin TO code")
    move_by_dump(cli, old, new)
    new("UPDATE orders SET total = 200; INSERT INTO products VALUES (1, 'tea')")
    expect_equal(new, warehouse, "orders", "products")
    assert warehouse.rows("revenue") == ["(200)"]
    expect_waiting(cli, "source", "shop", "public.wallets has no column")
    exclusions = ["--exclude-column=users.ssn", "--exclude-column=wallets.code"]
    cli("source", "update", "shop", "--unset=exclude-column", *exclusions)
    new("UPDATE wallets SET owner = 'Bo'")
    expect(lambda: warehouse.rows("wallets"), ["(1,Bo)"])
    assert "hush" not in json.dumps(events(stream, 1))


def test_a_dump_that_is_restored_on_a_clone_is_matched_by_names(cli, stream, other_server, warehouse):
    """A standby of the empty server has its system id, and gives out the same oids."""
    shop = other_server
    shop.server.command("start-standby", "stop-standby")
    shop("""CREATE TABLE orders (id int, legacy int, total int, tax int);
        CREATE TABLE wallets (id int, legacy int, pin text, owner text);
        ALTER TABLE orders DROP legacy, ADD PRIMARY KEY (id); ALTER TABLE wallets DROP legacy, ADD PRIMARY KEY (id);
        INSERT INTO orders VALUES (1, 100, 19); INSERT INTO wallets VALUES (1, 'hush', 'Ann')""")
    copy_database(cli, shop, stream, warehouse, "--exclude-column=wallets.pin")
    expect_equal(shop, warehouse, "orders")
    warehouse("CREATE VIEW revenue AS SELECT total FROM orders")
    shop("ALTER TABLE wallets RENAME pin TO code")
    identity = "SELECT system_identifier, 'orders'::regclass::oid, 'wallets'::regclass::oid FROM pg_control_system()"
    before = shop(identity)
    dump = subprocess.check_output([tool("postgres") / "pg_dump", shop.url], text=True)
    shop.server.command("promote")
    shop(f"{dump} UPDATE public.orders SET total = 200")
    assert shop(identity) == before
    cli("source", "resolve", "shop", "--reload")
    expect_equal(shop, warehouse, "orders")
    assert warehouse.rows("revenue") == ["(200)"]
    expect_waiting(cli, "source", "shop", "public.wallets has no column")
    assert "hush" not in json.dumps(events(stream, 1))


def test_a_named_table_waits_after_a_move_if_a_new_column_has_the_excluded_name(cli, stream, twins, warehouse):
    """`orders` has a column of the same name that was never excluded."""
    old, new = twins
    old(f"""CREATE TABLE orders (id int PRIMARY KEY, code text); {USERS}
        CREATE TABLE wallets (LIKE users INCLUDING ALL); INSERT INTO wallets TABLE users""")
    tables = ["--table=orders", "--table=users", "--table=wallets"]
    copy_database(cli, old, stream, warehouse, *tables, "--exclude-column=users.pin", "--exclude-column=wallets.pin")
    wait_for("it has the table", lambda: column_types(warehouse, "wallets"))
    for table in ("users", "wallets"):
        old(f"ALTER TABLE {table} RENAME pin TO code; ALTER TABLE {table} ADD pin text")
    # When the source finds this table, it has also seen the new names.
    old("CREATE TABLE visits (id int PRIMARY KEY); INSERT INTO visits VALUES (1)")
    expect_equal(old, warehouse, "visits")
    move_by_dump(cli, old, new)
    new("INSERT INTO orders VALUES (1, 'open'); UPDATE wallets SET age = 31")
    expect_equal(new, warehouse, "orders")
    for table in ("users", "wallets"):
        expect_waiting(cli, "source", "shop", f"--exclude-column public.{table}.code")
    cli("source", "update", "shop", "--exclude-column=users.code", "--exclude-column=wallets.code")
    expect(lambda: warehouse.rows("wallets"), ["(1,31)"])
    assert "hush" not in json.dumps(events(stream, 1))
