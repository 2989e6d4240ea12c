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


def record_batch(shard_id: str, records: Sequence[Record]) -> pa.RecordBatch:
    columns = [
        [record.partition_key for record in records],
        [record.data for record in records],
        [shard_id] * len(records),
        [record.sequence_number for record in records],
        [record.arrival_ms * 1000 for record in records],
    ]
    return pa.record_batch(columns, schema=SCHEMA)


def check_size(size: int, max_bytes: int) -> None:
    if size > max_bytes:
        advice = "shorten the time range, or raise max_bytes"
        raise BraidError(f"the table exceeds {max_bytes:,} bytes: {advice}", reason="LIMIT_EXCEEDED")


async def read_table(transport: Transport, stream: str, ranges: Sequence[ShardRange], max_bytes: int) -> pa.Table:
    """Reads the ranges concurrently, and concatenates them in their order."""
    name, size = f"reader-{secrets.token_hex(8)}", 0

    async def read(wanted: ShardRange) -> list[pa.RecordBatch]:
        nonlocal size
        batches, chunks = [], read_range(transport, stream, wanted, name=name)
        try:
            async for records in chunks:
                batches.append(record_batch(wanted.shard_id, records))
                size += batches[-1].nbytes
                check_size(size, max_bytes)
        finally:
            await chunks.aclose()
        return batches

    return pa.Table.from_batches(
        [batch for batches in await map_concurrently(read, ranges) for batch in batches], SCHEMA
    )
