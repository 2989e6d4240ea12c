"""Puts records, and waits for what queries make of them."""

import json
from decimal import Decimal

from cluster import wait_for


def put(stream, records, key="k"):
    """A dict goes as JSON."""
    with stream.producer(exactly_once="test") as producer:
        for record in records:
            producer.put(
                key(record) if callable(key) else key, json.dumps(record) if isinstance(record, dict) else record
            )


def create(cli, name, stream, sql, *flags):
    """The query writes to a stream of its own name."""
    cli("query", "create", name, "--stream", stream, "--into", name, "--no-wait", *flags, sql)


def results(client, name, count):
    """Waits for at least so many. No number passes through a float."""
    wait_for(f"{name} has {count} rows", lambda: client.stream(name).to_arrow().num_rows >= count)
    return [json.loads(data, parse_float=Decimal) for data in client.stream(name).to_arrow()["data"].to_pylist()]
