"""Creates sources and deliveries, and waits for what they do."""

import contextlib
import json

from cluster import BOUND_S, wait_for
from servers import PASSWORD


def capture(cli, database, stream, *flags):
    """The source's name is `shop`."""
    cli("source", "create", "shop", "--from", database.url, "--stream", stream.name, PASSWORD, *flags)


def deliver(cli, name, stream, url, *flags):
    options = ["--stream", stream.name, "--to", url, "--every=200ms", "--from=trim-horizon"]
    cli("delivery", "create", name, *options, *flags)


def copy(cli, stream, database, table, *flags):
    """The delivery has the table's name."""
    deliver(cli, table, stream, database.url, "--table", table, PASSWORD, *flags)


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
