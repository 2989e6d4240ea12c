"""A record on its way, and its outcome."""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections.abc import Callable, Generator, Iterable
from typing import Any, NamedTuple, TypeVar, Union

from braid import _fork, _threads
from braid._errors import BraidError
from braid._log import log
from braid._sequence import sequence_numbers, shard_id
from braid._slices import HEADER
from braid.v1 import braid_pb2 as v1

Data = Union[bytes, bytearray, memoryview, str]
Filled = TypeVar("Filled", bound="Entry")

_KEY_CHARACTERS = 256
_pack_header = HEADER.pack


class Ack(NamedTuple):
    """Where a record is stored."""

    shard_id: str
    sequence_number: str


# Consecutive records share a run: an `Ack` for each would cost more than the rest of the put.
Outcome = Union[v1.AppendRun, Ack, BraidError]


class Delivery:
    """The outcome of one `put`. Await it, or call `result`."""

    __slots__ = ("_callback", "_index", "_loop", "_outcome")

    # Only the producer's event loop changes these, once the record is queued.
    _callback: Callable[[Delivery], object] | None
    _index: int
    _loop: asyncio.AbstractEventLoop
    _outcome: Outcome | None

    def done(self) -> bool:
        """Whether `result` would return or raise at once."""
        return self._outcome is not None

    def result(self, timeout: float | None = None) -> Ack:
        """Blocks until the record is on disk in two zones.

        Raises:
            OutcomeUnknownError: The record may be stored.
            BraidError: The record is not stored.
            concurrent.futures.TimeoutError: The record is still on its way after `timeout` seconds.
        """
        if self._outcome is None and timeout != 0:
            if asyncio._get_running_loop() is self._loop:
                raise RuntimeError("result() would block the event loop that sends the record: await the delivery")
            latch = _threads.new_latch()
            self._when_done(latch.set)
            latch.wait(timeout)
        outcome = self._outcome
        if outcome is None:
            raise concurrent.futures.TimeoutError(f"the record is still on its way after {timeout:g} s")
        if isinstance(outcome, BraidError):
            raise outcome.with_traceback(None)  # several records may share it
        if isinstance(outcome, Ack):
            return outcome
        first = outcome.first
        numbers = sequence_numbers(first, first.offset + self._index, first.arrival_s)
        return Ack(shard_id(first.shard_index), next(numbers))

    def __await__(self) -> Generator[Any, None, Ack]:
        if self._outcome is None:
            # Through this kind of future, any event loop can wait.
            done: concurrent.futures.Future[None] = concurrent.futures.Future()
            done.set_running_or_notify_cancel()
            self._when_done(lambda: done.set_result(None))
            yield from asyncio.wrap_future(done).__await__()
        return self.result()

    def _when_done(self, wake: Callable[[], None]) -> None:
        _fork.check()
        self._loop.call_soon_threadsafe(self._add_waiter, wake)

    def _add_waiter(self, wake: Callable[[], None]) -> None:
        if self._outcome is not None:
            wake()
        elif isinstance(self._callback, _Waiters):
            self._callback.wakes.append(wake)
        else:
            self._callback = _Waiters(self._callback, wake)


class _Waiters:
    """Wakes those who wait for a delivery, after the application's callback."""

    def __init__(self, callback: Callable[[Delivery], object] | None, wake: Callable[[], None]) -> None:
        self._callback = callback
        self.wakes = [wake]

    def __call__(self, delivery: Delivery) -> None:
        try:
            if self._callback is not None:
                self._callback(delivery)
        finally:
            for wake in self.wakes:
                wake()


class Entry(Delivery):
    """A checked record, as the producer sees it. One object serves both sides, because each costs CPU time."""

    __slots__ = ("frame", "key", "queued_at", "size")

    frame: bytes
    key: bytes
    queued_at: float
    # Of the key and the data, as the stream's limits count it.
    size: int


class ImportEntry(Entry):
    """A record whose number is its position in an input."""

    __slots__ = ("bookmark", "number")

    bookmark: bytes
    number: int


def fill(entry: Filled, key: str, data: Data, max_bytes: int, loop: asyncio.AbstractEventLoop) -> Filled:
    """Checks and encodes a record. This is no `__init__`, because Python calls a plain function faster."""
    if not isinstance(key, str):
        raise TypeError(f"partition_key must be a str, not {type(key).__name__}")
    if not 0 < len(key) <= _KEY_CHARACTERS:
        raise ValueError(f"partition_key must have 1 to {_KEY_CHARACTERS} characters, not {len(key)}")
    if not isinstance(data, bytes):
        if not isinstance(data, (str, bytearray, memoryview)):
            raise TypeError(f"data must be bytes or a str, not {type(data).__name__}")
        data = data.encode() if isinstance(data, str) else bytes(data)
    entry.key = encoded = key.encode()
    key_bytes = len(encoded)
    data_bytes = len(data)
    entry.size = size = key_bytes + data_bytes
    if size > max_bytes:
        raise ValueError(f"the record has {size:,} bytes with its key; the stream takes at most {max_bytes:,}")
    entry.frame = _pack_header(key_bytes, data_bytes) + encoded + data
    entry._loop = loop
    entry._callback = None
    entry._outcome = None
    return entry


def resolve(entries: Iterable[Entry], outcome: Outcome) -> None:
    """Gives consecutive records their outcome, and runs their callbacks. A record keeps its first outcome."""
    for index, entry in enumerate(entries):
        if entry._outcome is None:
            entry.frame = b""  # the application may keep the delivery
            entry._index = index
            entry._outcome = outcome
            if entry._callback is not None:
                _call_back(entry, entry._callback)


def _call_back(entry: Entry, callback: Callable[[Delivery], object]) -> None:
    entry._callback = None
    try:
        callback(entry)
    except (Exception, SystemExit):  # noqa: BLE001 - `sys.exit` would end the thread of all blocking clients
        log.exception("an on_delivery callback failed")
