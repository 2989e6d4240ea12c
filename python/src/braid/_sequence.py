"""Arithmetic on sequence numbers, whose layout core/stream/src/sequence.rs defines.

A *position* is the sequence number after which reading continues. A shard's starting sequence number, with offset 0 and
arrival second 0, is the position before its first record.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from braid.v1 import braid_pb2 as v1

_OFFSET_SHIFT, _OFFSET_MASK = 80, (1 << 64) - 1
_ARRIVAL_SHIFT, _CREATED_SHIFT, _SECOND_MASK = 36, 148, (1 << 36) - 1
_SHARD_BITS = ~(_OFFSET_MASK << _OFFSET_SHIFT | _SECOND_MASK << _ARRIVAL_SHIFT)


def shard_id(index: int) -> str:
    return f"shardId-{index:012}"


def shard_index(shard_id: str) -> int:
    return int(shard_id.removeprefix("shardId-"))


def sequence_numbers(shard: v1.RecordPosition, offset: int, arrival_s: int) -> Iterator[str]:
    """The numbers of the records from `offset` on, in the shard of the position `shard`."""
    index = shard.shard_index
    top = 2 << 184 | shard.shard_created_s << _CREATED_SHIFT | (index & 0xF) << 144
    first = top | offset << _OFFSET_SHIFT | arrival_s << _ARRIVAL_SHIFT | index << 4 | 2
    return map(repr, itertools.count(first, 1 << _OFFSET_SHIFT))


def next_offset(position: str) -> int:
    """The offset of the first record after `position`. Offsets count from 0, without gaps."""
    number = int(position)
    return 0 if number == number & _SHARD_BITS else (number >> _OFFSET_SHIFT & _OFFSET_MASK) + 1


def position_before(offset: int, number: str) -> str:
    """The position before the record at `offset`, in the shard of the sequence number `number`."""
    beginning = int(number) & _SHARD_BITS
    # Nodes look only at the offset. Any arrival second but 0 tells the first record from the shard's beginning.
    return str(beginning | (offset - 1) << _OFFSET_SHIFT | 1 << _ARRIVAL_SHIFT if offset else beginning)


def position_after(continuation: str) -> str:
    """The position for a node's continuation number, which looks like the beginning if it names a trimmed first record."""
    return continuation if next_offset(continuation) else position_before(1, continuation)


def same_shard(first: str, second: str) -> bool:
    """Whether both numbers are of one shard. A stream that is deleted and created again has other shards."""
    return int(first) & _SHARD_BITS == int(second) & _SHARD_BITS


def second_of(position: str) -> int:
    """When the record arrived, in Unix seconds. If the number does not say, when its shard was created."""
    number = int(position)
    return max(number >> _ARRIVAL_SHIFT & _SECOND_MASK, number >> _CREATED_SHIFT & _SECOND_MASK)
