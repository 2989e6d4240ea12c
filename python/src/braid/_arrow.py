"""Records as Arrow data. This module needs pyarrow, so it is imported on first use."""

from __future__ import annotations

import secrets
from collections.abc import Sequence

from braid._errors import BraidError
from braid._ranges import ShardRange, read_range
from braid._records import Record
from braid._tasks import map_concurrently
from braid._transport import Transport

try:
    import pyarrow as pa
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("this needs pyarrow: pip install pyarrow", name="pyarrow") from missing

SCHEMA = pa.schema(
    [
        ("partition_key", pa.string()),
        ("data", pa.binary()),
        ("shard_id", pa.string()),
        ("sequence_number", pa.string()),
        ("arrival_time", pa.timestamp("us", tz="UTC")),
    ]
)
# As in Spark's source for Kafka. A map could not repeat a name.
_HEADERS = pa.list_(pa.struct([("key", pa.string()), ("value", pa.binary())]))
SCHEMA_WITH_METADATA = pa.schema([*SCHEMA, ("headers", _HEADERS), ("producer_time", pa.timestamp("us", tz="UTC"))])


def record_batch(shard_id: str, records: Sequence[Record], *, metadata: bool = False) -> pa.RecordBatch:
    columns: list[Sequence[object]] = [
        [record.partition_key for record in records],
        [record.data for record in records],
        [shard_id] * len(records),
        [record.sequence_number for record in records],
        [record.arrival_ms * 1000 for record in records],
    ]
    if not metadata:
        return pa.record_batch(columns, schema=SCHEMA)
    columns.append([record.headers for record in records])
    columns.append([record.producer_time for record in records])
    return pa.record_batch(columns, schema=SCHEMA_WITH_METADATA)


def check_size(size: int, max_bytes: int) -> None:
    if size > max_bytes:
        advice = "shorten the time range, or raise max_bytes"
        raise BraidError(f"the table exceeds {max_bytes:,} bytes: {advice}", reason="LIMIT_EXCEEDED")


async def read_table(
    transport: Transport, stream: str, ranges: Sequence[ShardRange], max_bytes: int, *, metadata: bool
) -> pa.Table:
    """Reads the ranges concurrently, and concatenates them in their order."""
    name, size = f"reader-{secrets.token_hex(8)}", 0

    async def read(wanted: ShardRange) -> list[pa.RecordBatch]:
        nonlocal size
        batches, chunks = [], read_range(transport, stream, wanted, name=name)
        try:
            async for records in chunks:
                batches.append(record_batch(wanted.shard_id, records, metadata=metadata))
                size += batches[-1].nbytes
                check_size(size, max_bytes)
        finally:
            await chunks.aclose()
        return batches

    batches = [batch for batches in await map_concurrently(read, ranges) for batch in batches]
    return pa.Table.from_batches(batches, SCHEMA_WITH_METADATA if metadata else SCHEMA)
