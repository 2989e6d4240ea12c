"""What a database copy makes of the source's migrations."""

import pytest
from copies import column_types, copy_database, expect, expect_equal, expect_waiting, run

SHOP = """
    CREATE TABLE users (id int PRIMARY KEY, name varchar(5), age smallint); INSERT INTO users VALUES (1, 'Ann', 30);
    CREATE TABLE other (id int PRIMARY KEY);
"""
CARRIED_OVER = {
    "added": "ALTER TABLE users ADD a text, ADD b int NOT NULL DEFAULT 7, ADD c int[] DEFAULT '{1,2}'",
    "added, with a quote": 'ALTER TABLE users ADD a text DEFAULT $$it\'s \\ "so"$$, ADD b timestamptz DEFAULT now()',
    "added, with a volatile default": "ALTER TABLE users ADD a float8 DEFAULT random()",
    "renamed": "ALTER TABLE users RENAME name TO nick; ALTER TABLE users RENAME id TO number",
    "swapped": "ALTER TABLE users RENAME name TO x; ALTER TABLE users RENAME age TO name; ALTER TABLE users RENAME x TO age",
    "widened": "ALTER TABLE users ALTER name TYPE text, ALTER age TYPE int, ALTER id TYPE bigint",
    "rewritten": "ALTER TABLE users ALTER age TYPE smallint USING age + 1",
    "replaced": "CREATE TABLE new (LIKE users INCLUDING ALL); DROP TABLE users; ALTER TABLE new RENAME TO users",
    "renumbered without its key": """ALTER TABLE users REPLICA IDENTITY FULL, DROP CONSTRAINT users_pkey;
        UPDATE users SET id = 3 - id; ALTER TABLE users ADD PRIMARY KEY (id), REPLICA IDENTITY DEFAULT""",
}


@pytest.mark.parametrize("is_running", [True, False], ids=["while running", "while stopped"])
def test_columns_and_tables_carry_over(cli, stream, shop, warehouse, workers, is_running):
    tables = {f"users{nth}": sql for nth, sql in enumerate(CARRIED_OVER.values())}
    shop("".join(SHOP.splitlines()[1].replace("users", name) for name in tables))
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, *tables)
    if not is_running:
        workers.stop()
    for name, migration in tables.items():
        insert = f"INSERT INTO {name} VALUES"
        shop(f"{insert} (2, 'Bo', 2); BEGIN; {migration.replace('users', name)}; {insert} (3, 'Cy', 3); COMMIT")
    shop("CREATE TABLE added (id int PRIMARY KEY); INSERT INTO added VALUES (1)")
    if not is_running:
        workers.add()
    expect_equal(shop, warehouse, "added", *tables)
    for name in tables:
        expect(lambda name=name: column_types(warehouse, name), column_types(shop, name))
    assert cli("source", "verify", "shop")[0]["equal"]


def test_rows_that_change_without_the_index_of_their_identity_are_reloaded(cli, stream, shop, warehouse):
    def add_index(table):
        return f"CREATE UNIQUE INDEX {table}_id ON {table} (id); ALTER TABLE {table} REPLICA IDENTITY USING INDEX {table}_id;"

    tables = {"seats": "", "desks": "PRIMARY KEY"}
    for table, key in tables.items():
        shop(f"""CREATE TABLE {table} (id int NOT NULL, name text {key}); {add_index(table)}
            INSERT INTO {table} VALUES (1, 'Ann'), (2, 'Bo')""")
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, *tables)
    for table in tables:
        shop(f"""BEGIN; ALTER TABLE {table} REPLICA IDENTITY FULL; DROP INDEX {table}_id;
            UPDATE {table} SET id = 3 - id; {add_index(table)} COMMIT""")
    expect_equal(shop, warehouse, *tables)


def test_a_migration_of_an_idle_table_carries_over(cli, stream, shop, warehouse):
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users")
    shop("ALTER TABLE users ADD city text DEFAULT 'Oslo'; ALTER TABLE users ALTER city SET DEFAULT 'Rome'")
    expect_equal(shop, warehouse, "users")


@pytest.mark.parametrize("drops", [False, True])
def test_a_dropped_column_or_table_stays_unless_the_user_asks(cli, stream, shop, warehouse, drops):
    shop(f"{SHOP} INSERT INTO other VALUES (1); CREATE TABLE keyless (id int PRIMARY KEY)")
    copy_database(cli, shop, stream, warehouse, *["--copy-drops"] * drops)
    expect_equal(shop, warehouse, "users", "other", "keyless")
    shop("ALTER TABLE users ADD city text DEFAULT 'Oslo'; ALTER TABLE keyless DROP CONSTRAINT keyless_pkey")
    expect_equal(shop, warehouse, "users")
    expect(lambda: shop("SELECT count(*) FROM pg_publication_rel WHERE prrelid = 'keyless'::regclass"), "0")
    shop("ALTER TABLE users DROP age, DROP city; DROP TABLE other, keyless; INSERT INTO users VALUES (2, 'Bo')")
    assert cli("source", "verify", "shop")[0]["equal"]
    assert warehouse.rows("users") == (["(1,Ann)", "(2,Bo)"] if drops else ["(1,Ann,30,Oslo)", "(2,Bo,,)"])
    assert column_types(warehouse, "other") is None if drops else warehouse.rows("other") == ["(1)"]
    assert column_types(warehouse, "keyless") == (None if drops else {"id": "integer"})


def test_a_dropped_table_with_a_full_identity_gets_its_last_changes(cli, stream, shop, warehouse):
    shop(f"{SHOP} ALTER TABLE users REPLICA IDENTITY FULL")
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users")
    shop("BEGIN; UPDATE users SET age = 31; DROP TABLE users; COMMIT")
    expect(lambda: warehouse.rows("users"), ["(1,Ann,31)"])


@pytest.mark.parametrize(
    ("migration", "reason"),
    [
        ("ALTER TABLE users ALTER age TYPE text", "has changed from smallint to text"),
        ("ALTER TABLE users DROP CONSTRAINT users_pkey, ADD PRIMARY KEY (name)", "its primary key has changed"),
    ],
    ids=["type", "key"],
)
def test_another_change_stops_only_its_table_and_names_the_fix(
    cluster, cli, stream, shop, warehouse, migration, reason
):
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users")
    shop(f"{migration}; INSERT INTO users VALUES (2, 'Bo', 2); INSERT INTO other VALUES (1)")
    expect_waiting(cli, "delivery", "shop-copy", reason)
    expect_equal(shop, warehouse, "other")
    code, said = run(cluster, "doctor")
    assert code != 0 and "braid source resolve shop --reload --table public.users" in said
    assert warehouse.rows("users") == ["(1,Ann,30)"]
    cli("source", "resolve", "shop", "--reload", "--table", "public.users")
    expect_equal(shop, warehouse, "users")
    assert column_types(warehouse, "users") == column_types(shop, "users")
    expect(lambda: cli("delivery", "describe", "shop-copy")[0]["state"], "running")


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TYPE mood RENAME VALUE 'glad' TO 'happy'",
        "ALTER TABLE days DETACH PARTITION first",
        "CREATE TABLE third (LIKE days); INSERT INTO third VALUES (3); ALTER TABLE days ATTACH PARTITION third DEFAULT",
        """BEGIN; ALTER TABLE days DETACH PARTITION first; DELETE FROM first;
            ALTER TABLE days ATTACH PARTITION first FOR VALUES IN (1); COMMIT""",
        "BEGIN; CREATE TABLE third PARTITION OF days DEFAULT; INSERT INTO days VALUES (3); DROP TABLE third; COMMIT",
        "ALTER TYPE point2 ADD ATTRIBUTE z int",
    ],
    ids=["enum", "detach", "attach", "attach again", "come and gone", "composite"],
)
def test_rows_that_change_outside_of_the_wal_are_reported(cli, stream, shop, warehouse, change):
    shop("""CREATE TYPE mood AS ENUM ('glad'); CREATE DOMAIN moods AS mood[]; CREATE TYPE point2 AS (x int, y int);
        CREATE TABLE days (id int PRIMARY KEY, mood moods, at point2) PARTITION BY LIST (id);
        CREATE TABLE first PARTITION OF days FOR VALUES IN (1); INSERT INTO days VALUES (1, '{glad}', '(1,2)')""")
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "days")
    shop("CREATE TABLE second PARTITION OF days FOR VALUES IN (2); INSERT INTO days VALUES (2)")
    assert cli("source", "verify", "shop")[0]["equal"]
    assert cli("source", "describe", "shop")[0]["state"] == "running"
    shop(change)
    expect_waiting(cli, "source", "shop", "source resolve shop --reload --table public.days")
    cli("source", "resolve", "shop", "--reload", "--table=days")
    expect_equal(shop, warehouse, "days")
    expect(lambda: cli("source", "describe", "shop")[0]["state"], "running")


def test_a_stopped_table_that_the_source_no_longer_reads_is_no_problem(cli, stream, shop, warehouse):
    shop(SHOP)
    copy_database(cli, shop, stream, warehouse)
    expect_equal(shop, warehouse, "users")
    shop("ALTER TABLE users ALTER age TYPE text")
    expect_waiting(cli, "delivery", "shop-copy", "--table public.users")
    cli("source", "update", "shop", "--exclude-table=users")
    expect(lambda: cli("delivery", "describe", "shop-copy")[0]["state"], "running")


def test_a_table_that_was_unlogged_for_a_while_is_reloaded(cli, stream, shop, warehouse):
    shop(f"{SHOP} CREATE PUBLICATION everything FOR ALL TABLES")
    copy_database(cli, shop, stream, warehouse, "--publication=everything")
    expect_equal(shop, warehouse, "users")
    shop("BEGIN; ALTER TABLE users SET UNLOGGED; INSERT INTO users VALUES (2); ALTER TABLE users SET LOGGED; COMMIT")
    expect_equal(shop, warehouse, "users")
