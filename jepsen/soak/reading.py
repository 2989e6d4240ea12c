"""Reads back what streams, Iceberg tables and alerts have."""

import json
from typing import Any

from pyiceberg.table import StaticTable

from .cli import NOT_FOUND, Cli
from .deployment import REGION, Deployment, Stream
from .history import Arrival, Record
from .servers import S3_KEY_ID, S3_SECRET


def decode(stream: Stream, data: bytes | str) -> Record | None:
    return from_fields(stream, json.loads(data))


def from_fields(stream: Stream, fields: dict[str, Any]) -> Record | None:
    """Returns None for a source's event that has no row, such as the start of a snapshot."""
    if not stream.has_changes:
        return Record.from_fields(fields)
    if fields["op"] in ("t", "m"):
        return None
    return Record.from_fields(fields["after"])


def read_stream(user: Cli, name: str) -> list[Any]:
    """A stream that does not exist yet has no records."""
    if user.attempt("stream", "describe", name).returncode == NOT_FOUND:
        return []
    return [json.loads(line) for line in user.run("get", name, "-o", "json").splitlines()]


def stream_arrivals(user: Cli, stream: Stream) -> list[Arrival]:
    arrivals = []
    for stored in read_stream(user, stream.name):
        if record := decode(stream, stored["data"]):
            position = f"{stored['shard']} {stored['sequence_number']} {stored['arrival_ms']}"
            arrivals.append(Arrival(record, record in stream.ledger.at_least_once, position))
    return arrivals


def iceberg_arrivals(deployment: Deployment, stream: Stream, location: str) -> list[Arrival]:
    access = {
        "s3.endpoint": f"http://{deployment.s3.address}",
        "s3.region": REGION,
        "s3.access-key-id": S3_KEY_ID,
        "s3.secret-access-key": S3_SECRET,
    }
    try:
        rows = StaticTable.from_metadata(location, access).scan().to_arrow().to_pylist()
    except FileNotFoundError:
        # The table appears with its first row.
        return []
    records = [from_fields(stream, row) for row in rows]
    return [Arrival(record) for record in records if record]


def transition_arrivals(stream: Stream) -> list[Arrival]:
    arrivals = []
    for stored in read_stream(stream.owner, f"{stream.name}.alerts"):
        transition = json.loads(stored["data"])
        [key] = transition["key"].values()
        arrivals.append(Arrival(cause(key, transition["value"], transition["state"])))
    return arrivals


def notification_arrivals(deployment: Deployment, stream: Stream) -> list[Arrival]:
    label = "after_key" if stream.has_changes else "key"
    arrivals = []
    for body in list(deployment.webhook.bodies.get(stream.label, [])):
        for alert in body["alerts"]:
            record = cause(alert["labels"][label], int(alert["annotations"]["value"]), alert["status"])
            arrivals.append(Arrival(record, may_repeat=True))
    return arrivals


def cause(key: str, n: int, state: str) -> Record:
    """The record that has caused a transition."""
    record = Record(key, n)
    expected_state = "firing" if n % 2 == 1 else "resolved"
    return record if state == expected_state else record.corrupted()
