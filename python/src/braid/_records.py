"""Records as consumers receive them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Any, NamedTuple

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


class Record(NamedTuple):
    """A stored record. `arrival_ms` is when the shard's leader received it, in milliseconds since the Unix epoch."""

    partition_key: str
    data: bytes
    shard_id: str
    sequence_number: str
    arrival_ms: int

    @property
    def arrival_time(self) -> datetime:
        """`arrival_ms` in UTC."""
        return EPOCH + timedelta(milliseconds=self.arrival_ms)

    def json(self) -> Any:
        """Parses the data as JSON."""
        return json.loads(self.data)


@dataclass(frozen=True)
class Batch:
    """Consecutive records of one shard. Iterating over it yields them.

    Attributes:
        missed: The number of unread records before these that retention removed, or that were in a lost object.
        behind_latest: How far the consumer is behind the shard's newest record.
    """

    shard_id: str
    records: list[Record]
    missed: int
    behind_latest: timedelta
    # For a commit: the sequence number after which reading continues, or nothing if the shard has never had a record.
    _position: str = field(default="", repr=False, compare=False)

    def __iter__(self) -> Iterator[Record]:
        return iter(self.records)
