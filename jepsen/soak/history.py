"""What a run has sent, and what has arrived where. This is all that the checker of records gets."""

import hashlib
import threading
import time
from dataclasses import dataclass, field
from typing import Any, NamedTuple


class Record(NamedTuple):
    """The nth record of a partition key, from 1. A key belongs to one writer of one stream."""

    key: str
    n: int

    def __str__(self) -> str:
        return f"{self.key}#{self.n}"

    @property
    def text(self) -> str:
        """A payload that compresses, and that shows any change."""
        return hashlib.sha256(str(self).encode()).hexdigest() * 4

    def to_fields(self) -> dict[str, str | int]:
        return {"key": self.key, "n": self.n, "text": self.text}

    @staticmethod
    def from_fields(fields: dict[str, Any]) -> "Record":
        """A changed record gets a key that no writer has."""
        record = Record(fields["key"], fields["n"])
        if fields["text"] != record.text:
            return record.corrupted()
        return record

    def corrupted(self) -> "Record":
        return Record(f"corrupt {self.key}", self.n)


class Ledger:
    """The records that were sent to one stream. The writers' threads share it."""

    def __init__(self) -> None:
        # In seconds since the epoch, by the cluster's clock.
        self.sent_at: dict[Record, float] = {}
        self.acknowledged: set[Record] = set()
        # These were written without deduplication.
        self.at_least_once: set[Record] = set()
        # The agent or a source stores these some time after they were acknowledged.
        self.stored_later: set[Record] = set()
        self._counts: dict[str, int] = {}
        self._lock = threading.Lock()

    def next_record(self, key: str, clock_offset_s: int = 0) -> Record:
        with self._lock:
            self._counts[key] = self._counts.get(key, 0) + 1
            record = Record(key, self._counts[key])
            self.sent_at[record] = time.time() + clock_offset_s
        return record

    def sent_before(self, moment: float) -> frozenset[Record]:
        with self._lock:
            return frozenset(record for record, sent_at in self.sent_at.items() if sent_at < moment)


class Arrival(NamedTuple):
    record: Record
    # Whether the manual lets the record arrive again after this.
    may_repeat: bool = False
    # In a stream: the shard, the sequence number and the arrival time.
    position: str = ""


@dataclass(frozen=True)
class Destination:
    name: str
    arrivals: list[Arrival]
    is_ordered: bool = True
    # A mirror has each record at the stream's own position.
    keeps_positions: bool = False
    # An alert has only the records that change their key's state: see `checker.transitions`.
    has_transitions: bool = False
    # Records that have expired here, or that were sent before the destination existed.
    may_lack: frozenset[Record] = frozenset()


@dataclass(frozen=True)
class History:
    """A stream or a source's table, with the destinations that read it."""

    ledger: Ledger
    origin: Destination
    destinations: list[Destination] = field(default_factory=list)


class Violation(NamedTuple):
    kind: str
    place: str
    detail: str

    def __str__(self) -> str:
        return f"VIOLATION {self.kind} at {self.place}: {self.detail}"
