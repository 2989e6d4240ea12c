"""Records as consumers receive them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from braid._metadata import EPOCH, decode_headers, decode_time_ms


class Record(NamedTuple):
    """A stored record. `arrival_ms` is when the shard's leader received it, in milliseconds since the Unix epoch.

    Its headers and its producer's time are not among the tuple's five items, so comparisons ignore them.
    """

    partition_key: str
    data: bytes
    shard_id: str
    sequence_number: str
    arrival_ms: int

    @property
    def arrival_time(self) -> datetime:
        """`arrival_ms` in UTC."""
        return EPOCH + timedelta(milliseconds=self.arrival_ms)

    @property
    def headers(self) -> list[tuple[str, bytes]]:
        """Names and values, in the producer's order. A name may repeat."""
        return decode_headers(_metadata(self))

    def header(self, name: str) -> bytes | None:
        """The value of the last header with this name."""
        return dict(self.headers).get(name)

    @property
    def producer_time_ms(self) -> int | None:
        """The time that the producer gave the record, in milliseconds since the Unix epoch."""
        return decode_time_ms(_metadata(self))

    @property
    def producer_time(self) -> datetime | None:
        """`producer_time_ms` in UTC."""
        time_ms = self.producer_time_ms
        return None if time_ms is None else EPOCH + timedelta(milliseconds=time_ms)

    def json(self) -> Any:
        """Parses the data as JSON."""
        return json.loads(self.data)


class _RecordWithMetadata(Record):
    """Keeps the encoded metadata in an attribute, because programs unpack a record into five names."""

    _metadata = b""

    def _replace(self, **changes: Any) -> Record:  # type: ignore[override]
        return with_metadata(Record(*self)._replace(**changes), self._metadata)

    def __repr__(self) -> str:
        fields = repr(Record(*self)).removesuffix(")")
        return f"{fields}, headers={self.headers!r}, producer_time_ms={self.producer_time_ms!r})"


def with_metadata(record: Record, metadata: bytes) -> Record:
    if not metadata:
        return record
    extended = tuple.__new__(_RecordWithMetadata, record)
    extended._metadata = metadata
    return extended


def _metadata(record: Record) -> bytes:
    return record._metadata if isinstance(record, _RecordWithMetadata) else b""


@dataclass(frozen=True)
class Batch:
    """Consecutive records of one shard. Iterating over it yields them.

    Attributes:
        missed: The number of unread records before these that retention removed, or that were in a lost object.
        behind_latest: How far the consumer is behind the shard's newest record.
        diverged: The number of records before the consumer's position that the shard does not have. The stream was
            restored from a backup, or is a mirror that was promoted by force. Such a batch has no records.
        end_of_shard: The shard is closed, and this is its last batch. In a group, its children wait for this batch's
            commit. If the shard closes after its last record was read, only a member without `auto_commit` that has
            uncommitted batches of the shard gets its end, as an empty batch.
    """

    shard_id: str
    records: list[Record]
    missed: int
    behind_latest: timedelta
    # For a commit: the sequence number after which reading continues, or nothing if the shard has never had a record.
    _position: str = field(default="", repr=False, compare=False)
    diverged: int = field(default=0, repr=False)
    end_of_shard: bool = field(default=False, repr=False)

    def __iter__(self) -> Iterator[Record]:
        return iter(self.records)
