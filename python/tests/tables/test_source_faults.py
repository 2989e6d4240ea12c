"""What a source says when the database is not set up for it, or has changed behind its back."""

import re
import subprocess

import pytest
from copies import capture, copy, events, expect, expect_waiting
from servers import PASSWORD, Database, Server

ORDERS = "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1), (2);"
OWN_SLOT = "FROM pg_replication_slots WHERE database = current_database()"


@pytest.fixture
def own_shop():
    with Server("postgres") as server:
        yield Database(server)


def run(cluster, *arguments):
    done = subprocess.run(cluster.command(*arguments), capture_output=True, text=True, check=False)
    return " ".join((done.stdout + done.stderr).split())


def test_the_fixes_that_create_prints_work(cluster, stream, own_shop):
    own_shop(f"""{ORDERS} ALTER TABLE orders REPLICA IDENTITY NOTHING; CREATE ROLE reader LOGIN PASSWORD 'secret';
        CREATE TABLE log (id int); ALTER SYSTEM SET wal_level = replica""")
    own_shop.server.command("start")
    flags = ["--from", own_shop.url.replace("braid@", "reader@"), "--table=orders", "--table=log", PASSWORD]
    said = run(cluster, "source", "create", "shop", "--stream", stream.name, *flags)
    own_shop("UPDATE log SET id = 1")
    fixes = re.findall("`((?:ALTER|GRANT) .*?)`", said)
    assert len(set(fixes)) == 9, said
    own_shop(";".join(dict.fromkeys(fixes)).replace("…", "id"))
    own_shop.server.command("start")
    assert [event["after"]["id"] for event in events(stream, 2)] == [1, 2]


def test_a_given_publication_is_used_and_kept_over_tls(cli, stream, tmp_path):
    pem = tmp_path / "server.pem"
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=db -keyout - -out -"
    pem.write_bytes(subprocess.check_output(request.split()))
    with Server("postgres", pem) as server:
        shop = Database(server)
        shop.url += "?sslmode=require"
        shop(f'{ORDERS} CREATE PUBLICATION "It\'s all" FOR ALL TABLES; CREATE TABLE other (id int)')
        capture(cli, shop, stream, "--table=orders", "--publication=It's all")
        shop("INSERT INTO other VALUES (9); INSERT INTO orders VALUES (3)")
        assert [event["after"]["id"] for event in events(stream, 3)] == [1, 2, 3]
        cli("source", "delete", "shop", "--yes")
        assert shop("SELECT pubname FROM pg_publication; TABLE pg_replication_slots") == "It's all"


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (f"SELECT pg_drop_replication_slot(slot_name) {OWN_SLOT}", "is gone"),
        (f"SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) {OWN_SLOT}", "the stream only at"),
        (f"SELECT 'DROP PUBLICATION ' || slot_name {OWN_SLOT} \\gexec", "the publication was dropped"),
        (f"DROP TABLE orders; {ORDERS}", "was dropped, renamed, replaced"),
    ],
    ids=["dropped slot", "advanced slot", "dropped publication", "replaced table"],
)
def test_lost_changes_stop_it_until_a_reload(cluster, cli, stream, shop, warehouse, workers, damage, reason):
    shop(ORDERS)
    capture(cli, shop, stream, "--table=orders")
    copy(cli, stream, warehouse, "orders", "--upsert=id", "--create-table")
    events(stream, 2)
    workers.stop()
    expect(lambda: shop(f"SELECT active {OWN_SLOT}"), "f")
    shop(f"UPDATE orders SET id = 3 WHERE id = 1; {damage}")
    workers.add()
    expect_waiting(cli, "source", "shop", reason)
    assert "source resolve shop --reload" in run(cluster, "doctor")
    cli("source", "resolve", "shop", "--reload")
    shop("INSERT INTO orders VALUES (4)")
    expect(lambda: warehouse.rows("orders"), shop.rows("orders"))
    expect(lambda: cli("source", "describe", "shop")[0]["state"], "running")


def test_a_publication_that_was_narrowed_for_a_while_is_noticed(cli, stream, shop):
    shop(f"{ORDERS} CREATE PUBLICATION given FOR TABLE orders")
    capture(cli, shop, stream, "--table=orders", "--publication=given", "--no-snapshot")
    shop("""BEGIN; ALTER PUBLICATION given SET (publish = 'insert'); DELETE FROM orders;
        ALTER PUBLICATION given SET (publish = 'insert, update, delete, truncate'); COMMIT""")
    expect_waiting(cli, "source", "shop", "the publication was dropped or altered")
    shop("INSERT INTO orders VALUES (3)")
    cli("source", "resolve", "shop", "--accept-loss")
    assert [event["after"] for event in events(stream, 1)] == [{"id": 3}]


@pytest.mark.slow
def test_generated_columns_break_no_update_and_are_read_if_published(cli, stream, monkeypatch):
    monkeypatch.setenv("POSTGRES_VERSION", "18")
    with Server("postgres") as server:
        shop = Database(server)
        shop(f"{ORDERS} ALTER TABLE orders REPLICA IDENTITY FULL, ADD twice int GENERATED ALWAYS AS (2 * id) STORED")
        capture(cli, shop, stream, "--table=orders", "--no-wait")
        expect_waiting(cli, "source", "shop", "has a generated column")
        shop("DELETE FROM orders WHERE id = 2")
        cli("source", "delete", "shop", "--yes")
        shop("CREATE PUBLICATION given FOR TABLE orders WITH (publish_generated_columns = stored)")
        capture(cli, shop, stream, "--table=orders", "--publication=given")
        events(stream, 1)
        shop("INSERT INTO orders VALUES (3)")
        assert [event["after"]["twice"] for event in events(stream, 2)] == [2, 6]


def test_a_failover_stops_it_until_the_loss_is_accepted(cli, stream, own_shop):
    own_shop(ORDERS)
    capture(cli, own_shop, stream, "--table=orders")
    own_shop.server.command("start-standby", "stop-standby")
    own_shop("INSERT INTO orders VALUES (3)")
    events(stream, 3)
    own_shop.server.command("promote")
    own_shop("INSERT INTO orders VALUES (4)")
    expect_waiting(cli, "source", "shop", "as after a failover")
    with own_shop.open_transaction():
        # A new slot waits for it, and loses what is committed meanwhile.
        assert cli("source", "resolve", "shop", "--accept-loss")[0]["state"] != "running"
    expect(lambda: cli("source", "describe", "shop")[0]["state"], "running")
    own_shop("INSERT INTO orders VALUES (5)")
    assert [event["after"]["id"] for event in events(stream, 4)] == [1, 2, 3, 5]


@pytest.mark.slow
def test_a_failover_slot_needs_no_action(cli, stream, monkeypatch):
    monkeypatch.setenv("POSTGRES_VERSION", "18")
    with Server("postgres") as server:
        shop, standby = Database(server), Database(server)
        shop(f"""{ORDERS} SELECT pg_create_physical_replication_slot('standby');
            ALTER SYSTEM SET primary_slot_name = standby; ALTER SYSTEM SET hot_standby_feedback = on;
            ALTER SYSTEM SET sync_replication_slots = on""")
        server.command("start-standby")
        standby.url += f"?host={shop('SHOW data_directory')}/.."
        shop("ALTER SYSTEM SET synchronized_standby_slots = standby; SELECT pg_reload_conf()")
        capture(cli, shop, stream, "--table=orders")
        expect(lambda: shop("CHECKPOINT") or standby(f"SELECT synced AND NOT temporary {OWN_SLOT}"), "t")
        shop("INSERT INTO orders VALUES (3)")
        events(stream, 3)
        server.command("promote")
        shop("INSERT INTO orders VALUES (4)")
        assert [event["after"]["id"] for event in events(stream, 4)] == [1, 2, 3, 4]


@pytest.mark.slow
def test_the_doctor_warns_before_the_slot_is_invalidated(cluster, cli, stream, own_shop, workers):
    own_shop(
        f"{ORDERS} ALTER SYSTEM SET max_slot_wal_keep_size = '64MB'; ALTER SYSTEM SET max_prepared_transactions = 1"
    )
    own_shop.server.command("start")
    capture(cli, own_shop, stream, "--table=orders", "--warn-wal=8MiB")
    events(stream, 2)
    assert "Source shop" not in run(cluster, "doctor")
    next_segment = "CREATE TEMPORARY TABLE t (); DROP TABLE t; SELECT pg_switch_wal();"
    own_shop("BEGIN; DELETE FROM orders; PREPARE TRANSACTION 'forgotten';" + 2 * next_segment)
    expect(lambda: "Source shop holds much of its database's WAL" in run(cluster, "doctor"), True)
    workers.stop()
    expect(lambda: "Source shop is not running" in run(cluster, "doctor"), True)
    own_shop(6 * next_segment + "CHECKPOINT")
    workers.add()
    expect_waiting(cli, "source", "shop", "has invalidated the slot")
