"""Records between `put`, in any thread, and the producer's event loop.

Invariant: a record is queued by one atomic `append`, and no lock is taken. So an interrupt cannot leave half a record,
and a signal handler may put, flush or close while the interrupted code is inside `put`.

The loop takes a page of records by appending a seal. A put whose record lands behind the seal tries the next page.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
from collections.abc import Callable
from typing import Union

from braid import _fork
from braid._delivery import Delivery, Ledger
from braid._errors import BraidError
from braid._runs import Entry
from braid._slices import HEADER, frame_with_metadata
from braid.v1 import braid_pb2 as v1

Data = Union[bytes, bytearray, memoryview, str]
DeliveryCallback = Callable[[Delivery], object]

_KEY_CHARACTERS = 256
_SEAL: Entry = (-1, b"", b"", b"")
_pack_header = HEADER.pack


class _Page:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.ledger = Ledger(loop)
        self.entries: list[Entry] = []
        # An estimate: racing threads may lose an update.
        self.size = 0
        self.is_announced = False
        self.is_sealed = False
        self._accepted: int | None = None

    def seal(self) -> None:
        if not self.is_sealed:
            self.is_sealed = True
            length = len(self.entries)
            self.entries.append(_SEAL)
            self._accepted = self.entries.index(_SEAL, length)

    def accepted(self) -> list[Entry]:
        return self.entries[: self._accepted]

    def clear(self) -> None:
        self.entries = [_SEAL]
        self._accepted = 0


class Inbox:
    """`on_first` runs in the loop when a record has arrived since the last `take`."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, stream: v1.StreamDescription, on_first: Callable[[], None]
    ) -> None:
        self._loop = loop
        self._max_record_bytes = stream.max_record_bytes
        self._takes_metadata = stream.takes_metadata
        self._on_first = on_first
        self._page = _Page(loop)
        self._tickets = itertools.count(1)
        self._room_records = 0
        self._room_bytes = 0
        self._takes_any_size = False
        self._refusal: Exception | None = None

    def __len__(self) -> int:
        return len(self._page.accepted())

    def offer(
        self, key: str, data: Data, metadata: bytes, on_delivery: DeliveryCallback | None, number: int, bookmark: bytes
    ) -> Delivery | None:
        """Queues a record if there is room. This is most of a put's CPU time, so the usual case calls nothing else."""
        if type(key) is not str or type(data) is not bytes:
            data = self.check(key, data)
        encoded = key.encode()
        key_bytes = len(encoded)
        data_bytes = len(data)
        size = key_bytes + data_bytes
        if metadata:
            self.check(key, data, metadata)
            size += len(metadata)
        if not key_bytes or key_bytes > _KEY_CHARACTERS or size > self._max_record_bytes:
            self.check(key, data)
        page = self._page
        entries = page.entries
        page_size = page.size + size
        if page_size > self._room_bytes or len(entries) >= self._room_records or _fork.is_broken:
            self._check_open()
            if not self.has_room(size):
                return None
        delivery = Delivery()
        delivery._ledger = page.ledger
        delivery._ticket = ticket = number or next(self._tickets)
        if on_delivery is not None:
            page.ledger.callbacks[ticket] = [functools.partial(on_delivery, delivery)]
        if metadata:
            frame = frame_with_metadata(encoded, data, metadata)
        else:
            frame = _pack_header(0, key_bytes, data_bytes) + encoded + data
        entry = (ticket, encoded, frame, bookmark)
        try:
            page.size = page_size
            entries.append(entry)
            if not page.is_announced:
                self._announce(page)
        except BaseException:
            self._announce(page)  # the interrupted announcement may be missing, and later puts rely on it
            raise
        if page.is_sealed and _SEAL in entries[: entries.index(entry)]:
            self._check_open()
            return self.offer(key, data, metadata, on_delivery, number, bookmark)
        return delivery

    def check(self, key: str, data: Data, metadata: bytes = b"") -> bytes:
        """Refuses a bad record. Returns the data as bytes."""
        if not isinstance(key, str):
            raise TypeError(f"partition_key must be a str, not {type(key).__name__}")
        if not 0 < len(key) <= _KEY_CHARACTERS:
            raise ValueError(f"partition_key must have 1 to {_KEY_CHARACTERS} characters, not {len(key)}")
        if not isinstance(data, (bytes, str, bytearray, memoryview)):
            raise TypeError(f"data must be bytes or a str, not {type(data).__name__}")
        data = data.encode() if isinstance(data, str) else bytes(data)
        size = len(key.encode()) + len(data) + len(metadata)
        if size > self._max_record_bytes:
            parts = "key and headers" if metadata else "key"
            raise ValueError(
                f"the record has {size:,} bytes with its {parts}; the stream takes at most {self._max_record_bytes:,}"
            )
        # An older node would drop the metadata, and acknowledge the record.
        if metadata and not self._takes_metadata:
            raise BraidError(
                "headers and the producer's time need feature level 21: upgrade all nodes, "
                "run `braid cluster upgrade --finalize`, and open the producer again",
                reason="UNSUPPORTED",
            )
        return data

    def has_room(self, size: int) -> bool:
        """Whether an offer would succeed, or raise the refusal."""
        page = self._page
        if self._refusal is not None or (self._takes_any_size and not page.entries):
            return True
        return page.size + size <= self._room_bytes and len(page.entries) < self._room_records

    def set_room(self, records: int, size: int, *, is_empty: bool) -> None:
        """The rest of the buffer has this much room. An empty buffer takes a record of any size."""
        self._room_records = records
        self._room_bytes = size
        self._takes_any_size = is_empty

    def refuse(self, refusal: Exception) -> None:
        """From now on, offers raise it. The records that are queued already wait for the next `take`."""
        self._refusal = refusal
        self._page.seal()

    def take(self) -> tuple[list[Entry], Ledger]:
        page = self._page
        if self._refusal is None:
            # Until the owner has counted these records and calls `set_room`, they use up room here.
            self.set_room(self._room_records - len(page.entries), self._room_bytes - page.size, is_empty=False)
            self._page = _Page(self._loop)
            page.seal()
        entries = page.accepted()
        page.clear()
        return entries, page.ledger

    def _check_open(self) -> None:
        _fork.check()
        if self._refusal is not None:
            raise self._refusal.with_traceback(None)

    def _announce(self, page: _Page) -> None:
        page.is_announced = True
        self._loop.call_soon_threadsafe(self._on_first)
