"""A batching producer.

    put ─▶ MD5 of the key ─▶ lane: a hash range and its batches ─▶ one call at a time ─▶ Delivery

Invariant: a lane has one call in flight, so each key's records keep their order, however shards are split or merged.
`asyncio.run` cancels all tasks at its end, so a cancelled lane first sends what is queued, unless `close` has stopped it.
`_offer` is thread-safe, so the blocking client queues records without switching to the event loop's thread.
"""

from __future__ import annotations

import asyncio
import hashlib
import threading
import time
from bisect import bisect_right
from collections import deque
from collections.abc import Awaitable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Union

from braid import _exit
from braid._delivery import Ack, Delivery, Outcome
from braid._descriptions import Shard
from braid._errors import BraidError, DeliveryError, OutcomeUnknownError, after_unknown_outcome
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
_LANE_BATCHES = 4
# Copying it takes half the time of creating one.
_MD5 = hashlib.md5(usedforsecurity=False)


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

    __slots__ = ("bookmark", "data", "hash_key", "key", "number", "size")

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
        md5 = _MD5.copy()
        md5.update(self.key)
        self.hash_key = md5.digest()
        self.number = 0
        self.bookmark = b""


class _Batch:
    """One call. `put` adds to its request directly, so the event loop does no work for each record."""

    def __init__(self, request: v1.PutRecordsRequest) -> None:
        self.request = request
        self.add = request.records.add
        self.count = self.size = 0
        self.is_sealed = False
        # An attempt to send it was cancelled.
        self.is_in_doubt = False
        self.created_at = time.monotonic()
        self.outcomes: Future[Sequence[Outcome]] = Future()
        self.outcomes.set_running_or_notify_cancel()  # a cancelled waiter must not cancel it for the others


@dataclass
class _Lane:
    hash_range: v1.HashKeyRange
    # The first may be in flight. Only the last takes records, unless it is sealed.
    batches: deque[_Batch] = field(default_factory=deque)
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
        # Guards the lanes' batches, the records' numbers, `_buffered_bytes`, `_fatal` and `_is_draining`.
        self._lock = threading.Lock()
        self._buffered_bytes = 0
        self._fatal: BraidError | None = None
        self._is_draining = self._is_stopped = False
        self._has_room = asyncio.Event()
        self._admission = asyncio.Lock()
        self._waiting_puts = self._flushes = 0
        self._first_failure: BraidError | None = None
        self._refused = self._unknown = 0
        self._tasks = [asyncio.create_task(self._run(lane)) for lane in self._lanes]
        self._running_lanes = len(self._lanes)
        _exit.register(self._flush_at_exit)

    async def put(self, partition_key: str, data: Data) -> Awaitable[Ack]:
        """Queues a record, and waits only while the buffer is full. A str is stored as UTF-8.

        Await the result for this record's outcome, or call `flush` for that of all records.
        """
        return await self._enqueue(Entry(partition_key, data, self.max_record_bytes))

    async def flush(self) -> None:
        """Waits until all records put so far have an outcome.

        Raises:
            DeliveryError: Some records have failed since the last flush.
        """
        with self._lock:
            newest = [lane.batches[-1].outcomes for lane in self._lanes if lane.batches]
        self._flushes += 1
        try:
            for lane in self._lanes:
                lane.is_due.set()
            for outcomes in newest:
                await asyncio.wrap_future(outcomes)
        finally:
            self._flushes -= 1
        first, error = self._first_failure, self._failures()
        self._first_failure, self._refused, self._unknown = None, 0, 0
        if error is not None:
            raise error from first

    def _failures(self) -> DeliveryError | None:
        """The records that have failed since the last flush."""
        first, refused, unknown = self._first_failure, self._refused, self._unknown
        if first is None:
            return None
        message = f"{refused} records were refused, and {unknown} may or may not be stored; the first: {first}"
        return DeliveryError(message, reason=first.reason, refused=refused, unknown=unknown)

    def _flush_at_exit(self) -> None:
        if self._loop.is_running():
            asyncio.run_coroutine_threadsafe(self.flush(), self._loop).result()
        elif not self._loop.is_closed():
            self._loop.run_until_complete(self.close())
        else:
            batches = [batch for lane in self._lanes for batch in lane.batches]
            unknown = self._unknown + sum(batch.count for batch in batches if batch.is_sealed)
            refused = self._refused + sum(batch.count for batch in batches if not batch.is_sealed)
            if refused or unknown:
                message = (
                    f"its event loop is closed: {refused} records are lost, and {unknown} may or may not be stored"
                )
                raise DeliveryError(message, reason=None, refused=refused, unknown=unknown)

    def _offer(self, entry: Entry) -> Delivery | None:
        """Queues the entry if there is room."""
        lane, session = self._lanes[bisect_right(self._boundaries, entry.hash_key)], self._session
        with self._lock:
            if self._closed:
                raise RuntimeError("the producer is closed")
            if self._fatal is not None:
                raise self._fatal.with_traceback(None)
            if self._is_draining:
                raise BraidError("the producer stopped before the record was sent")
            if self._buffered_bytes and self._buffered_bytes + entry.size > self._options.max_buffered_bytes:
                return None
            batch = lane.batches[-1] if lane.batches else None
            if (
                batch is None
                or batch.is_sealed
                or batch.count == _BATCH_RECORDS
                or batch.size + entry.size > _BATCH_BYTES
            ):
                if len(lane.batches) == _LANE_BATCHES:
                    return None
                batch = self._begin_batch(lane)
            if session is None:
                batch.add(partition_key=entry.key, data=entry.data)
            elif entry.number:
                batch.add(partition_key=entry.key, data=entry.data, number=entry.number, bookmark=entry.bookmark)
            else:
                batch.add(partition_key=entry.key, data=entry.data, number=session.next_number)
                session.next_number += 1
            batch.count += 1
            batch.size += entry.size
            self._buffered_bytes += entry.size
            return Delivery(batch.outcomes, batch.count - 1)

    def _begin_batch(self, lane: _Lane) -> _Batch:
        request = v1.PutRecordsRequest(stream_name=self._stream, keep_order=True)
        if self._session is not None:
            request.producer.name = self._session.name
            request.producer.hash_key_ranges.append(lane.hash_range)
        lane.batches.append(_Batch(request))
        self._loop.call_soon_threadsafe(lane.has_records.set if len(lane.batches) == 1 else lane.is_due.set)
        return lane.batches[-1]

    async def _enqueue(self, entry: Entry) -> Delivery:
        """Waits for room. Callers take turns, so concurrent puts keep their order."""
        if not self._waiting_puts and (delivery := self._offer(entry)):
            return delivery
        self._waiting_puts += 1
        try:
            async with self._admission:
                while not (delivery := self._offer(entry)):
                    for lane in self._lanes:
                        lane.is_due.set()
                    self._has_room.clear()
                    await self._has_room.wait()
                return delivery
        finally:
            self._waiting_puts -= 1

    async def _shut_down(self) -> None:
        try:
            await self.flush()
        finally:
            self._is_stopped = True
            await cancel(self._tasks)
            # Only a cancelled flush leaves failures.
            if error := self._failures():
                _exit.report(error)

    async def _run(self, lane: _Lane) -> None:
        try:
            while True:
                await self._send_next(lane)
        except asyncio.CancelledError:
            with self._lock:
                self._is_draining = True
            while lane.batches and not self._is_stopped:
                await self._send_next(lane)
            raise
        finally:
            self._end_lane(lane)

    def _end_lane(self, lane: _Lane) -> None:
        if self._loop.is_closed():
            return  # the garbage collector ends the task, after `_flush_at_exit`
        with self._lock:
            self._is_draining = True
        while lane.batches:
            self._fail(lane, self._fatal or BraidError("the producer stopped before the record was sent"))
        self._running_lanes -= 1
        if not self._running_lanes:
            _exit.unregister(self._flush_at_exit)
            if not self._closed and (error := self._failures()):
                _exit.report(error)

    async def _send_next(self, lane: _Lane) -> None:
        batch = await self._next_batch(lane)
        if self._fatal is None:
            await self._send(lane, batch)
        else:
            self._fail(lane, self._fatal)

    async def _next_batch(self, lane: _Lane) -> _Batch:
        while not lane.batches:
            lane.has_records.clear()
            await lane.has_records.wait()
        batch = lane.batches[0]
        linger = batch.created_at + self._options.linger - time.monotonic()
        if linger > 0 and len(lane.batches) == 1 and not (self._flushes or self._waiting_puts or self._is_draining):
            lane.is_due.clear()
            await wait_for_event(lane.is_due, linger)
        with self._lock:
            batch.is_sealed = True
        return batch

    async def _send(self, lane: _Lane, batch: _Batch) -> None:
        # A record that waits behind a throttled shard does not expire while the shard makes progress.
        deadline = max(batch.created_at, lane.last_success) + self._options.delivery_timeout
        try:
            outcomes, errors = await self._sender.send(batch.request, deadline)
        except BaseException:
            if self._session is None and not self._options.retry_unknown:
                self._fail(lane, OutcomeUnknownError("the producer stopped before a node responded"))
            else:
                batch.is_in_doubt = True  # it may be sent again
            raise
        if batch.is_in_doubt:
            outcomes = [after_unknown_outcome(each) if isinstance(each, BraidError) else each for each in outcomes]
            errors = [each for each in outcomes if isinstance(each, BraidError)]
        if len(errors) < batch.count:
            lane.last_success = time.monotonic()
        # After an import's failed record, a higher number would make the next run skip it as stored.
        is_import = batch.request.records[0].bookmark
        fatal = next((error for error in errors if is_import or error.reason == "PRODUCER_FENCED"), None)
        if fatal is not None and self._fatal is None:
            kind = BraidError if isinstance(fatal, OutcomeUnknownError) else type(fatal)
            self._fatal = kind(f"the producer stopped after a record failed: {fatal}", reason=fatal.reason)
        self._settle(lane, outcomes, errors)

    def _fail(self, lane: _Lane, error: BraidError) -> None:
        batch = lane.batches[0]
        errors = [after_unknown_outcome(error) if batch.is_in_doubt else error] * batch.count
        self._settle(lane, errors, errors)

    def _settle(self, lane: _Lane, outcomes: Sequence[Outcome], errors: Sequence[BraidError]) -> None:
        """Gives the lane's first batch its outcomes."""
        with self._lock:
            batch = lane.batches.popleft()
            self._buffered_bytes -= batch.size
        for error in errors:
            self._first_failure = self._first_failure or error
            if isinstance(error, OutcomeUnknownError):
                self._unknown += 1
            else:
                self._refused += 1
        batch.outcomes.set_result(outcomes)
        self._has_room.set()


def _lane_starts(shards: Sequence[Shard], lanes: int) -> list[int]:
    """Divides the open shards evenly among at most `lanes` hash ranges."""
    starts = sorted({0} | {shard.starting_hash_key for shard in shards if shard.is_open})
    lanes = min(lanes, len(starts))
    return [starts[lane * len(starts) // lanes] for lane in range(lanes)]
