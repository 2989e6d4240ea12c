"""Records between `put`, in any thread, and the producer's event loop.

Invariant: a record is queued by one atomic `append`, and no lock is taken. So an interrupt cannot leave half a record,
and a signal handler may put, flush or close while the interrupted code is inside `put`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable
from itertools import repeat, starmap

from braid import _fork
from braid._delivery import Entry


class Inbox:
    """`on_first` runs in the loop when a record has arrived since the last `take`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_first: Callable[[], None]) -> None:
        self._loop = loop
        self._on_first = on_first
        self._entries: deque[Entry] = deque()
        # An estimate: racing threads may lose an update. Each `take` corrects it.
        self._bytes = 0
        self._is_announced = False
        self._room_records = 0
        self._room_bytes = 0
        self._takes_any_size = True
        self.refusal: Exception | None = None

    def __len__(self) -> int:
        return len(self._entries)

    def offer(self, entry: Entry) -> bool:
        """Queues the entry if there is room. Raises `refusal` once that is set."""
        if self.refusal is not None:
            raise self.refusal.with_traceback(None)
        if _fork.is_broken:
            _fork.check()
        size = self._bytes + entry.size
        if (size > self._room_bytes or len(self._entries) >= self._room_records) and not self.has_room(entry):
            return False
        try:
            self._bytes = size
            self._entries.append(entry)
            if not self._is_announced:
                self._announce()
        except BaseException:
            self._announce()  # the interrupted announcement may be missing, and later puts rely on it
            raise
        if self.refusal is not None:
            self._withdraw(entry, self.refusal)
        return True

    def has_room(self, entry: Entry) -> bool:
        if self._takes_any_size and not self._entries:
            return True
        return self._bytes + entry.size <= self._room_bytes and len(self._entries) < self._room_records

    def set_room(self, records: int, size: int, *, is_empty: bool) -> None:
        """The rest of the buffer has this much room. An empty buffer takes a record of any size."""
        self._room_records = records
        self._room_bytes = size
        self._takes_any_size = is_empty

    def take(self) -> list[Entry]:
        # First, so that a record which misses this call is announced again.
        self._is_announced = False
        taken: list[Entry] = []
        with contextlib.suppress(IndexError):  # a record was withdrawn
            taken.extend(starmap(self._entries.popleft, repeat((), len(self._entries))))
        # Until the owner has counted the taken records and calls `set_room`, they use up room here.
        size = self._bytes
        self.set_room(self._room_records - len(taken), self._room_bytes - size, is_empty=False)
        self._bytes = 0
        return taken

    def _announce(self) -> None:
        self._is_announced = True
        self._loop.call_soon_threadsafe(self._on_first)

    def _withdraw(self, entry: Entry, refusal: Exception) -> None:
        """The producer has closed during this put, perhaps after its last `take`."""
        try:
            self._entries.remove(entry)
        except (ValueError, IndexError):
            return  # the loop has taken it, so it gets an outcome
        raise refusal.with_traceback(None)
