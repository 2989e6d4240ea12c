"""Records as the producer holds them: in runs, which it splits only to fit a slice, or when their outcomes differ."""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate
from operator import itemgetter

from braid._delivery import Ledger, Outcome
from braid._slices import HEADER

# The ticket, the key, the frame and a bookmark. Only an import has bookmarks, and its tickets are the records' numbers.
# A plain tuple, because the garbage collector soon stops looking at those.
Entry = tuple[int, bytes, bytes, bytes]
_TICKET, _KEY, _FRAME, _BOOKMARK = map(itemgetter, range(4))


class Run:
    """Consecutive records of one lane, at least one.

    Sizes are those of keys, data and metadata, as the stream's limits count, and 2 bytes for the length of metadata.
    """

    def __init__(self, entries: list[Entry], ledger: Ledger, queued_at: float, size: int | None = None) -> None:
        self.entries = entries
        self.ledger = ledger
        self.queued_at = queued_at
        self.size = _size(entries) if size is None else size
        # An attempt may have stored them.
        self.is_in_doubt = False
        self.is_done = False

    def __len__(self) -> int:
        return len(self.entries)

    @property
    def is_import(self) -> bool:
        return bool(_BOOKMARK(self.entries[0]))

    @property
    def first_size(self) -> int:
        return _size(self.entries[:1])

    def encoded(self) -> bytes:
        return b"".join(map(_FRAME, self.entries))

    def tickets(self) -> list[int]:
        return list(map(_TICKET, self.entries))

    def keys(self) -> list[bytes]:
        return list(map(_KEY, self.entries))

    def bookmarks(self) -> list[bytes]:
        return list(map(_BOOKMARK, self.entries))

    def count_within(self, records: int, size: int) -> int:
        """How many of its first records stay within both limits."""
        records = max(min(records, len(self)), 0)
        if self.size <= size:
            return records
        frames = map(_FRAME, self.entries[:records])
        return bisect_right(list(accumulate(len(frame) - HEADER.size for frame in frames)), size)

    def split(self, count: int) -> tuple[Run, Run]:
        """Its first `count` records, and the others. Only the shorter part is measured."""
        head, tail = self.entries[:count], self.entries[count:]
        head_size = _size(head) if len(head) < len(tail) else self.size - _size(tail)
        return self._part(head, head_size), self._part(tail, self.size - head_size)

    def singles(self) -> list[Run]:
        return [self] if len(self) == 1 else [self._part([entry]) for entry in self.entries]

    def resolve(self, outcome: Outcome, first_index: int = 0) -> None:
        """A record keeps its first outcome."""
        if not self.is_done:
            self.is_done = True
            self.ledger.resolve(self.tickets(), outcome, first_index)

    def _part(self, entries: list[Entry], size: int | None = None) -> Run:
        part = Run(entries, self.ledger, self.queued_at, size)
        part.is_in_doubt = self.is_in_doubt
        return part


def _size(entries: list[Entry]) -> int:
    return sum(map(len, map(_FRAME, entries))) - HEADER.size * len(entries)
