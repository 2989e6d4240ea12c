"""Creates sources and deliveries, and waits for what they do."""

import contextlib
import json
import subprocess

from cluster import BOUND_S, wait_for
from servers import PASSWORD, tool


def capture(cli, database, stream, *flags):
    """The source's name is `shop`."""
    cli("source", "create", "shop", "--from", database.url, "--stream", stream.name, PASSWORD, *flags)


def deliver(cli, name, stream, url, *flags):
    options = ["--stream", stream.name, "--to", url, "--every=200ms", "--from=trim-horizon"]
    cli("delivery", "create", name, *options, *flags)


def copy(cli, stream, database, table, *flags):
    """The delivery has the table's name."""
    deliver(cli, table, stream, database.url, "--table", table, PASSWORD, *flags)


def copy_database(cli, shop, stream, warehouse, *flags):
    """Creates the source `shop` with the delivery `shop-copy`."""
    capture(cli, shop, stream, "--table=public.*", "--copy-to", warehouse.url, "--copy-option=every=200ms", *flags)


def move_by_dump(cli, old, new):
    """Moves the source `shop` to another server, where the table `orders` gets the same oid."""
    new(subprocess.check_output([tool("postgres") / "pg_dump", old.url], text=True))
    oid = "SELECT 'orders'::regclass::oid"
    assert new(oid) == old(oid)
    cli("source", "update", "shop", "--from", new.url, PASSWORD, "--no-wait")
    cli("source", "resolve", "shop", "--reload")


def expect_equal(shop, warehouse, *tables):
    """Compares the columns that the source has, by name, with their types."""
    for table in tables:
        names = shop(f"SELECT string_agg(quote_ident(attname), ',' ORDER BY attnum) {_columns(table)}")
        select = f"(SELECT {names} FROM {table})"
        expect(lambda select=select: _rows_or_none(warehouse, select), shop.rows(select))


def column_types(database, table):
    select = f"SELECT json_object_agg(attname, format_type(atttypid, atttypmod) ORDER BY attnum) {_columns(table)}"
    return json.loads(database(select) or "null")


def _columns(table):
    return f"FROM pg_attribute WHERE attrelid = to_regclass($${table}$$) AND attnum > 0 AND NOT attisdropped"


def _rows_or_none(database, table):
    with contextlib.suppress(subprocess.CalledProcessError):
        return database.rows(table)


def run(cluster, *arguments):
    """Returns the exit code, and all that the command says on one line."""
    done = subprocess.run(cluster.command(*arguments), capture_output=True, text=True, timeout=BOUND_S, check=False)
    return done.returncode, " ".join((done.stdout + done.stderr).split())


def events(stream, count):
    """Waits for at least so many. They are in the source's order."""
    wait_for(f"there are {count} events", lambda: stream.to_arrow().num_rows >= count)
    return sorted(map(json.loads, stream.to_arrow()["data"].to_pylist()), key=lambda event: event["source"]["number"])


def expect(read, expected, bound_s=BOUND_S):
    with contextlib.suppress(AssertionError):
        wait_for("it is as expected", lambda: read() == expected, bound_s)
    assert read() == expected


def expect_processed(cli, name, count):
    expect(lambda: sum(cli("delivery", "describe", name)[0]["totals"].values()), count)


def expect_waiting(cli, kind, name, reason):
    def read():
        described = json.dumps(cli(kind, "describe", name))
        return reason if reason in described else described

    expect(read, reason)
