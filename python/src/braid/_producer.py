"""A batching producer.

    put ─▶ MD5 of the key ─▶ lane: a hash range and its queue ─▶ one call at a time ─▶ Delivery

Invariant: a lane has one call in flight, so each key's records keep their order, however shards are split or merged.
`_offer` is thread-safe, so the blocking client queues records without switching to the event loop's thread.
"""

from __future__ import annotations

import asyncio
import hashlib
import threading
import time
from bisect import bisect_right
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass, field
from typing import Union

from braid._delivery import Ack, Delivery, Outcome, settle, settled
from braid._descriptions import Shard
from braid._errors import BraidError, DeliveryError, OutcomeUnknownError
from braid._handle import Handle
from braid._options import check_count, check_range, check_timeout
from braid._sender import Sender, Session
from braid._tasks import cancel, wait_for_event
from braid._transport import Transport
from braid.v1 import braid_pb2 as v1

Data = Union[bytes, bytearray, memoryview, str]

# The limits of PutRecords.
_BATCH_RECORDS = 500
_BATCH_BYTES = 5 << 20
_KEY_CHARACTERS = 256
# A longer queue behind a throttled shard would only add latency.
_LANE_RECORDS = 4 * _BATCH_RECORDS


@dataclass(frozen=True)
class ProducerOptions:
    """See `AsyncStream.producer`."""

    retry_unknown: bool = False
    linger: float = 0.002
    delivery_timeout: float = 60
    max_in_flight: int = 8
    max_buffered_bytes: int = 32 << 20

    def __post_init__(self) -> None:
        check_timeout("delivery_timeout", self.delivery_timeout)
        check_range("linger", self.linger, 0, self.delivery_timeout / 2)
        check_count("max_in_flight", self.max_in_flight, 1, 256)
        check_count("max_buffered_bytes", self.max_buffered_bytes, 1, 4 << 30)


class Entry:
    """A checked record. An import also sets `number` and `bookmark`."""

    __slots__ = ("bookmark", "data", "delivery", "hash_key", "key", "number", "queued_at", "size")

    def __init__(self, key: str, data: Data, max_bytes: int) -> None:
        if not isinstance(key, str):
            raise TypeError(f"partition_key must be a str, not {type(key).__name__}")
        if not 0 < len(key) <= _KEY_CHARACTERS:
            raise ValueError(f"partition_key must have 1 to {_KEY_CHARACTERS} characters, not {len(key)}")
        if not isinstance(data, bytes):
            if not isinstance(data, (str, bytearray, memoryview)):
                raise TypeError(f"data must be bytes or a str, not {type(data).__name__}")
            data = data.encode() if isinstance(data, str) else bytes(data)
        self.key = key.encode()
        self.data = data
        self.size = len(self.key) + len(data)
        if self.size > max_bytes:
            raise ValueError(f"the record has {self.size:,} bytes with its key; the stream takes at most {max_bytes:,}")
        self.hash_key = hashlib.md5(self.key, usedforsecurity=False).digest()
        self.number = 0
        self.bookmark = b""
        self.queued_at = 0.0
        self.delivery = Delivery()


@dataclass
class _Lane:
    hash_range: v1.HashKeyRange
    # Includes the batch in flight. Entries settle in this order.
    queue: list[Entry] = field(default_factory=list)
    has_records: asyncio.Event = field(default_factory=asyncio.Event)
    is_due: asyncio.Event = field(default_factory=asyncio.Event)
    last_success: float = 0


class AsyncProducer(Handle):
    """Writes records in batches. Closing it flushes them."""

    def __init__(
        self,
        transport: Transport,
        stream: v1.StreamDescription,
        shards: Sequence[Shard],
        session: Session | None,
        options: ProducerOptions,
    ) -> None:
        super().__init__(transport)
        self.max_record_bytes = stream.max_record_bytes
        self._stream = stream.stream_name
        self._session = session
        self._options = options
        self._sender = Sender(transport, session, retry_unknown=options.retry_unknown)
        starts = _lane_starts(shards, options.max_in_flight)
        self._boundaries = [start.to_bytes(16, "big") for start in starts[1:]]
        self._lanes = [
            _Lane(v1.HashKeyRange(starting_hash_key=str(start), ending_hash_key=str(end - 1)))
            for start, end in zip(starts, [*starts[1:], 1 << 128])
        ]
        self._loop = asyncio.get_running_loop()
        # Guards the lanes' queues, `_buffered_bytes` and `_fatal`.
        self._lock = threading.Lock()
        self._buffered_bytes = 0
        self._fatal: BraidError | None = None
        self._has_room = asyncio.Event()
        self._admission = asyncio.Lock()
        self._waiting_puts = self._flushes = 0
        self._first_failure: BraidError | None = None
        self._refused = self._unknown = 0
        self._tasks = [asyncio.create_task(self._run(lane)) for lane in self._lanes]

    async def put(self, partition_key: str, data: Data) -> Awaitable[Ack]:
        """Queues a record, and waits only while the buffer is full. A str is stored as UTF-8.

        Await the result for this record's outcome, or call `flush` for that of all records.
        """
        entry = Entry(partition_key, data, self.max_record_bytes)
        await self._enqueue(entry)
        return entry.delivery

    async def flush(self) -> None:
        """Waits until all records put so far have an outcome.

        Raises:
            DeliveryError: Some records have failed since the last flush.
        """
        with self._lock:
            newest = [lane.queue[-1].delivery for lane in self._lanes if lane.queue]
        self._flushes += 1
        try:
            for lane in self._lanes:
                lane.is_due.set()
            for delivery in newest:
                await settled(delivery)
        finally:
            self._flushes -= 1
        first, refused, unknown = self._first_failure, self._refused, self._unknown
        self._first_failure, self._refused, self._unknown = None, 0, 0
        if first is not None:
            message = f"{refused} records were refused, and {unknown} may or may not be stored; the first: {first}"
            raise DeliveryError(message, reason=first.reason, refused=refused, unknown=unknown) from first

    def _offer(self, entry: Entry) -> bool:
        """Queues the entry if there is room."""
        lane = self._lanes[bisect_right(self._boundaries, entry.hash_key)]
        with self._lock:
            if self._closed:
                raise RuntimeError("the producer is closed")
            if self._fatal is not None:
                raise self._fatal.with_traceback(None)
            queued, buffered = len(lane.queue), self._buffered_bytes
            if queued >= _LANE_RECORDS or (buffered and buffered + entry.size > self._options.max_buffered_bytes):
                return False
            entry.queued_at = time.monotonic()
            lane.queue.append(entry)
            self._buffered_bytes += entry.size
        if queued == 0:
            self._loop.call_soon_threadsafe(lane.has_records.set)
        elif queued == _BATCH_RECORDS - 1:
            self._loop.call_soon_threadsafe(lane.is_due.set)
        return True

    async def _enqueue(self, entry: Entry) -> None:
        """Waits for room. Callers take turns, so concurrent puts keep their order."""
        if not self._waiting_puts and self._offer(entry):
            return
        self._waiting_puts += 1
        try:
            async with self._admission:
                while not self._offer(entry):
                    for lane in self._lanes:
                        lane.is_due.set()
                    self._has_room.clear()
                    await self._has_room.wait()
        finally:
            self._waiting_puts -= 1

    async def _shut_down(self) -> None:
        try:
            await self.flush()
        finally:
            await cancel(self._tasks)

    async def _run(self, lane: _Lane) -> None:
        try:
            while True:
                await self._wait_for_batch(lane)
                batch = _next_batch(lane.queue)
                if self._fatal is None:
                    await self._send(lane, batch)
                else:
                    self._settle(lane, batch, [self._fatal] * len(batch))
        finally:
            with self._lock:
                self._fatal = self._fatal or BraidError("the producer stopped before the record was sent")
            self._settle(lane, lane.queue[:], [self._fatal] * len(lane.queue))

    async def _wait_for_batch(self, lane: _Lane) -> None:
        while not lane.queue:
            lane.has_records.clear()
            await lane.has_records.wait()
        linger = lane.queue[0].queued_at + self._options.linger - time.monotonic()
        if linger > 0 and len(lane.queue) < _BATCH_RECORDS and not (self._flushes or self._waiting_puts):
            lane.is_due.clear()
            await wait_for_event(lane.is_due, linger)

    async def _send(self, lane: _Lane, batch: list[Entry]) -> None:
        # A record that waits behind a throttled shard does not expire while the shard makes progress.
        deadline = max(batch[0].queued_at, lane.last_success) + self._options.delivery_timeout
        try:
            outcomes = await self._sender.send(self._request(lane, batch), deadline)
        except BaseException:
            self._settle(
                lane, batch, [OutcomeUnknownError("the producer stopped before a node responded")] * len(batch)
            )
            raise
        errors = [outcome for outcome in outcomes if isinstance(outcome, BraidError)]
        if len(errors) < len(batch):
            lane.last_success = time.monotonic()
        # After an import's failed record, a higher number would make the next run skip it as stored.
        fatal = next((error for error in errors if batch[0].number or error.reason == "PRODUCER_FENCED"), None)
        if fatal is not None and self._fatal is None:
            kind = BraidError if isinstance(fatal, OutcomeUnknownError) else type(fatal)
            self._fatal = kind(f"the producer stopped after a record failed: {fatal}", reason=fatal.reason)
        self._settle(lane, batch, outcomes)

    def _request(self, lane: _Lane, batch: list[Entry]) -> v1.PutRecordsRequest:
        request = v1.PutRecordsRequest(stream_name=self._stream, keep_order=True)
        add = request.records.add
        if self._session is None:
            for entry in batch:
                add(partition_key=entry.key, data=entry.data)
            return request
        request.producer.name = self._session.name
        request.producer.hash_key_ranges.append(lane.hash_range)
        for number, entry in enumerate(batch, self._session.next_number):
            add(partition_key=entry.key, data=entry.data, number=entry.number or number, bookmark=entry.bookmark)
        self._session.next_number += len(batch)
        return request

    def _settle(self, lane: _Lane, batch: list[Entry], outcomes: Sequence[Outcome]) -> None:
        with self._lock:
            del lane.queue[: len(batch)]
            self._buffered_bytes -= sum([entry.size for entry in batch])
        for error in [outcome for outcome in outcomes if isinstance(outcome, BraidError)]:
            self._first_failure = self._first_failure or error
            if isinstance(error, OutcomeUnknownError):
                self._unknown += 1
            else:
                self._refused += 1
        settle([entry.delivery for entry in batch], outcomes)
        self._has_room.set()


def _lane_starts(shards: Sequence[Shard], lanes: int) -> list[int]:
    """Divides the open shards evenly among at most `lanes` hash ranges."""
    starts = sorted({0} | {shard.starting_hash_key for shard in shards if shard.is_open})
    lanes = min(lanes, len(starts))
    return [starts[lane * len(starts) // lanes] for lane in range(lanes)]


def _next_batch(queue: list[Entry]) -> list[Entry]:
    batch, size = queue[:_BATCH_RECORDS], 0
    for count, entry in enumerate(batch):
        size += entry.size
        if count and size > _BATCH_BYTES:
            return batch[:count]
    return batch
