"""Positions in a whole stream: for each unfinished shard, the sequence number after which reading continues.

Readers and Spark keep them as checkpoints. Invariant: a shard's position is removed only after its parents' positions
are, and after its children have been added.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta, timezone
from typing import Literal, Union

from braid._descriptions import Shard
from braid._errors import NotFoundError
from braid._metadata import EPOCH
from braid._sequence import position_after, position_before
from braid._tasks import map_concurrently
from braid._transport import Transport
from braid.v1 import braid_pb2 as v1

Time = Union[datetime, timedelta]
"""A datetime with a time zone, or a timedelta for that long ago."""

Start = Union[Literal["earliest", "latest"], Time]


def starting_position(start: Start, option: str = "start") -> v1.StartingPosition:
    """Converts the value of `option`."""
    if start == "earliest":
        return v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_TRIM_HORIZON)
    if start == "latest":
        return v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_LATEST)
    if isinstance(start, timedelta) and start >= timedelta(0):
        start = datetime.now(timezone.utc) - start
    if not isinstance(start, datetime) or start.utcoffset() is None:
        allowed = '"earliest", "latest", a datetime with a time zone, or a timedelta for that long ago'
        raise ValueError(f"{option} must be {allowed}, not {start!r}")
    # Rounded up: a record with an earlier millisecond arrived before this time.
    return at_timestamp(max(0, -((EPOCH - start) // timedelta(milliseconds=1))))


def at_timestamp(time_ms: int) -> v1.StartingPosition:
    return v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_AT_TIMESTAMP, timestamp_ms=time_ms)


async def list_shards(transport: Transport, stream: str) -> list[Shard]:
    """All shards that are within retention, parents before children."""
    return list(map(Shard.from_message, await list_shard_messages(transport, stream)))


async def list_shard_messages(transport: Transport, stream: str) -> list[v1.Shard]:
    """The same with their Raft groups."""
    shards: list[v1.Shard] = []
    request = v1.ListShardsRequest(stream_name=stream)
    while True:
        page = await transport.call(request, v1.ListShardsResponse)
        shards.extend(page.shards)
        if not page.next_token:
            return shards
        request.next_token = page.next_token


def beginnings(shards: Iterable[Shard]) -> dict[str, str]:
    return {shard.id: shard.starting_sequence_number for shard in shards}


async def resolve(
    transport: Transport, stream: str, shards: Mapping[str, str], start: v1.StartingPosition
) -> dict[str, str]:
    """Looks up `start` in each of `shards`, which maps ids to any of their sequence numbers. Omits forgotten shards."""

    async def look_up(shard_id: str) -> str | None:
        request = v1.GetShardIteratorRequest(
            stream_name=stream, shard_id=shard_id, shard_iterator_type=start.type, timestamp_ms=start.timestamp_ms
        )
        try:
            found = (await transport.call(request, v1.GetShardIteratorResponse)).continuation_sequence_number
        except NotFoundError as error:
            if error.reason != "SHARD_FORGOTTEN":
                raise
            return None
        return position_after(found) if found else position_before(0, shards[shard_id])

    positions = await map_concurrently(look_up, shards)
    return {shard_id: position for shard_id, position in zip(shards, positions) if position}


def with_new_shards(positions: Mapping[str, str], listed: Iterable[Shard]) -> dict[str, str]:
    """Adds the shards that splits and merges have made since `positions` were taken, at their beginnings."""
    extended, newest = dict(positions), max(positions)
    for shard in listed:
        # Ids grow, and the newest shard is never finished. An older one without a position or such a parent is.
        if shard.id > newest or any(parent in extended for parent in shard.parents):
            extended.setdefault(shard.id, shard.starting_sequence_number)
    return extended
