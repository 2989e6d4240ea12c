"""Plans the micro-batches of a streaming query. An offset has a position for each unfinished shard (`_positions`).

A rate limit cuts all shards at one arrival time. Equal or proportional shares would let one shard run hours ahead of
another after a split, and Spark's watermark would then drop the slower shard's records as late.
"""

from __future__ import annotations

from collections.abc import Mapping

from braid._errors import BraidError, DataLossError
from braid._log import log
from braid._positions import at_timestamp, list_shards, resolve, starting_position, with_new_shards
from braid._ranges import ranges_between
from braid._sequence import next_offset, position_before, same_shard, second_of
from braid._transport import Transport

Positions = Mapping[str, str]


async def latest_offset(
    transport: Transport, stream: str, start: Positions, *, fail_on_data_loss: bool
) -> dict[str, str]:
    """The tips of all shards, except those that were finished at `start`."""
    listed = {shard.id: shard for shard in await list_shards(transport, stream)}
    positions, newest = with_new_shards(start, listed.values()), max(listed)
    # After the listing, so that the tip of a shard that it shows as closed is final.
    tips = await resolve(transport, stream, positions, starting_position("latest"))
    end: dict[str, str] = {}
    for shard_id, position in sorted(positions.items()):
        shard, tip = listed.get(shard_id), tips.get(shard_id)
        if tip is None:
            message = f"retention removed {shard_id} of stream {stream} before it was read to its end"
            if fail_on_data_loss:
                raise DataLossError(message)
            log.warning("%s", message)
            continue
        if not same_shard(position, shard.starting_sequence_number if shard else tip):
            raise BraidError(f"the checkpoint is of another stream, or of a deleted one that was also named {stream}")
        backlog = next_offset(tip) - next_offset(position)
        if backlog < 0:
            raise DataLossError(f"{shard_id} of stream {stream} ends before the checkpoint: was the cluster restored?")
        is_closed = not shard.is_open if shard else shard_id < newest
        if backlog or not is_closed or (shard and any(parent in end for parent in shard.parents)):
            end[shard_id] = tip if backlog else position
    return end


def up_to(start: Positions, end: Positions, bound: Positions) -> dict[str, str]:
    """Moves `end` back to the earlier tips in `bound`, but never behind `start`. Newer shards do not advance."""
    newest, bounded = max(bound), {}
    for shard_id, tip in end.items():
        first = start.get(shard_id) or position_before(0, tip)
        # An older shard without a bound is past retention. Reading it reports the loss.
        wanted = bound.get(shard_id, first if shard_id > newest else tip)
        bounded[shard_id] = _clamp(wanted, first, tip)
    return bounded


async def limit_offset(
    transport: Transport, stream: str, start: Positions, end: Positions, limit: int
) -> dict[str, str]:
    """Moves `end` back until at most `limit` records follow `start`. These are the oldest, to the millisecond."""
    low = {shard_id: start.get(shard_id) or position_before(0, tip) for shard_id, tip in end.items()}
    high = dict(end)
    if _count(low, high) <= limit:
        return high
    behind = [found.shard_id for found in ranges_between(low, high)]
    # Only a first guess: a shard's creation second can be later than its first records.
    low_ms, middle_ms = 0, min(second_of(low[shard_id]) for shard_id in behind) * 1000 - 1
    high_ms = max(second_of(high[shard_id]) for shard_id in behind) * 1000 + 1000
    # Bisects the arrival time. `low` is within the limit, and `high` beyond it.
    while high_ms - low_ms > 1 and _count(start, low) < limit:
        undecided = {found.shard_id: found.position for found in ranges_between(low, high)}
        middle = dict(low)
        for shard_id, position in (await resolve(transport, stream, undecided, at_timestamp(middle_ms))).items():
            middle[shard_id] = _clamp(position, low[shard_id], high[shard_id])
        if _count(start, middle) <= limit:
            low, low_ms = middle, middle_ms
        else:
            high, high_ms = middle, middle_ms
        middle_ms = (low_ms + high_ms) // 2
    # Parents come first, so a child advances only once they are exhausted.
    room = limit - _count(start, low)
    for found in ranges_between(low, high):
        if taken := min(found.count, room):
            low[found.shard_id] = position_before(next_offset(found.position) + taken, found.position)
            room -= taken
    return low


def _count(start: Positions, end: Positions) -> int:
    return sum(found.count for found in ranges_between(start, end))


def _clamp(position: str, low: str, high: str) -> str:
    """Prefers `low` among equal positions: Spark starts a batch whenever the offset's text changes."""
    return max(low, min(position, high, key=next_offset), key=next_offset)
