"""Bounded reads: a time range as ranges of offsets, which can be read anywhere and any number of times."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

from braid._errors import DataLossError, NotFoundError
from braid._log import log
from braid._positions import beginnings, list_shards, resolve
from braid._records import Record
from braid._sequence import next_offset, position_before
from braid._shard_reader import ShardReader, after
from braid._transport import Transport
from braid.v1 import braid_pb2 as v1


@dataclass(frozen=True)
class ShardRange:
    """`count` records of a shard, after `position`.

    With `floating_start`, the range begins at its oldest retained record: retention keeps working on a stream's oldest
    records while a read is being planned.
    """

    shard_id: str
    position: str
    count: int
    floating_start: bool = False

    def split(self, most: int) -> list[ShardRange]:
        """Divides the range into ranges of at most `most` records."""
        first = next_offset(self.position)
        return [
            ShardRange(
                self.shard_id,
                position_before(first + skipped, self.position),
                min(most, self.count - skipped),
                self.floating_start and not skipped,
            )
            for skipped in range(0, self.count, most)
        ]


def ranges_between(start: Mapping[str, str], end: Mapping[str, str]) -> list[ShardRange]:
    """The ranges that have records, parents first. A shard that `start` lacks is new, and read from its beginning."""
    ranges = []
    for shard_id, last in sorted(end.items()):
        position = start.get(shard_id) or position_before(0, last)
        if (count := next_offset(last) - next_offset(position)) > 0:
            ranges.append(ShardRange(shard_id, position, count))
    return ranges


async def plan_time_range(
    transport: Transport, stream: str, since: v1.StartingPosition, until: v1.StartingPosition
) -> list[ShardRange]:
    """The records that arrived at or after `since`, and before `until`."""
    if since.type == until.type == v1.SHARD_ITERATOR_TYPE_AT_TIMESTAMP and since.timestamp_ms > until.timestamp_ms:
        raise ValueError("since is later than until")
    shards = beginnings(await list_shards(transport, stream))
    # The end comes first. If `since` is in the future, a record that arrives between the look-ups is then not read.
    end = await resolve(transport, stream, shards, until)
    start = await resolve(transport, stream, end, since)
    ranges = ranges_between(start, {shard_id: end[shard_id] for shard_id in start})
    return [dataclasses.replace(found, floating_start=True) for found in ranges]


async def read_range(
    transport: Transport, stream: str, wanted: ShardRange, *, name: str, fail_on_data_loss: bool = True
) -> AsyncGenerator[Sequence[Record], None]:
    """Yields the range's records. `name` is that of the `ShardReader`."""

    def report_loss(count: int) -> None:
        message = f"retention or a lost object removed {count} unread records from {wanted.shard_id} of stream {stream}"
        if fail_on_data_loss:
            raise DataLossError(message)
        log.warning("%s", message)

    reader = ShardReader(transport, stream, wanted.shard_id, after(wanted.position), name=name)
    left = wanted.count
    while left:
        try:
            chunk = await reader.read(timeout=transport.settings.timeout)
        except NotFoundError as error:
            if error.reason != "SHARD_FORGOTTEN":
                raise
            report_loss(left)
            return
        missed = min(chunk.missed, left)
        if missed and (chunk.has_lost or not (wanted.floating_start and left == wanted.count)):
            report_loss(missed)
        records = list(islice(chunk.records, left - missed))
        left -= missed + len(records)
        if left and chunk.end_of_shard:
            raise DataLossError(f"{wanted.shard_id} of stream {stream} ends {left} records early")
        if records:
            yield records
