"""A batching producer.

    put ─▶ inbox ─▶ MD5 of the key ─▶ a lane for each shard ─▶ a call for a Raft group's shards ─▶ Delivery

Only `Inbox` is used outside the event loop. A cancelled `put`, `flush` or `close` leaves all queued records on their way.
`asyncio.run` cancels all tasks at its end, so the producer then sends what is queued, unless `close` has stopped it.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

from braid import _exit, _metadata, _portal
from braid._coroutines import returns_coroutine
from braid._delivery import Ack, Delivery
from braid._errors import BraidError, DeliveryError, OutcomeUnknownError, after_unknown_outcome
from braid._handle import Handle
from braid._inbox import Data, DeliveryCallback, Inbox
from braid._lanes import Failures, Lanes, Rules
from braid._metadata import Headers
from braid._options import check_callback, check_count, check_range, check_timeout, check_wait
from braid._positions import list_shard_messages
from braid._sender import Errors, Sender, Session, Transfer
from braid._tasks import cancel, wait_for
from braid._transport import Transport
from braid.v1 import braid_pb2 as v1

# For each shard, up to `max_in_flight` of them. A longer queue behind a throttled shard would only add latency.
_BUFFERED_RECORDS = 2_000
# The least time between two look-ups of the stream's shards and limits.
_REFRESH_INTERVAL = 1.0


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


class _Tally(NamedTuple):
    """All records that have failed so far, and the first error since the application last heard of one."""

    refused: int = 0
    unknown: int = 0
    first: BraidError | None = None


class Caller:
    """A thread or task that puts records. It must hear of their failure, even if another one has heard of it."""

    # The tally before its first put since its last flush.
    since: _Tally | None = None
    # Counted only with asyncio, where a task can put more records while its flush waits.
    puts = 0


class AsyncProducer(Handle):
    """Writes records in batches. Closing it flushes them."""

    def __init__(
        self,
        transport: Transport,
        stream: v1.StreamDescription,
        shards: Sequence[v1.Shard],
        session: Session | None,
        options: ProducerOptions,
    ) -> None:
        super().__init__(transport)
        self.max_record_bytes = stream.max_record_bytes
        self._stream = stream.stream_name
        self._session = session
        self._options = options
        self._loop = asyncio.get_running_loop()
        self._inbox = Inbox(self._loop, stream, self._linger)
        rules = Rules(options.delivery_timeout, options.max_in_flight, options.retry_unknown)
        self._lanes = Lanes(shards, stream.limits, rules)
        self._sender = Sender(transport, session, self._on_stale_routes)
        self._transfers: dict[Transfer, asyncio.Task[Errors]] = {}
        self._linger_timer: asyncio.TimerHandle | None = None
        self._retry_timer: asyncio.TimerHandle | None = None
        self._refresher: asyncio.Task[None] | None = None
        self._has_stale_routes = False
        self._fatal: BraidError | None = None
        self._is_stopped = False
        self._progress = asyncio.Event()
        self._admission = asyncio.Lock()
        self._waiting_puts = 0
        # The loop writes the first, and the application's thread the second.
        self._failed = self._reported = _Tally()
        self._callers: weakref.WeakKeyDictionary[object, Caller] = weakref.WeakKeyDictionary()
        self._keeper = asyncio.create_task(self._drain_when_cancelled())
        self._dispatch()
        _exit.register(self._flush_at_exit)

    @returns_coroutine
    def put(
        self,
        partition_key: str,
        data: Data,
        on_delivery: DeliveryCallback | None = None,
        timeout: float | None = None,
        *,
        headers: Headers | None = None,
        producer_time: datetime | None = None,
    ) -> Coroutine[Any, Any, Awaitable[Ack]]:
        """Queues a record, and waits only while the buffer is full. A str is stored as UTF-8.

        Await the result for this record's outcome, or call `flush` for that of all records.

        Args:
            on_delivery: Gets the record's `Delivery` when that is done. It runs in the event loop, and must not block.
            headers: A mapping, or (name, value) pairs, whose names may repeat. A str value is stored as UTF-8.
            producer_time: A time of your choice, with a time zone. It is stored in whole milliseconds.

        Raises:
            BraidError: With the reason "UNSUPPORTED" for headers or a time below feature level 21.
            TimeoutError: The buffer had no room within `timeout` seconds. The record is not queued.
        """
        return self._put(self._caller(), partition_key, data, on_delivery, timeout, headers, producer_time)

    @returns_coroutine
    def flush(self, timeout: float | None = None) -> Coroutine[Any, Any, None]:
        """Waits until all records put so far have an outcome.

        Raises:
            DeliveryError: Some records have failed since the last flush, or since this task put its unflushed records.
            TimeoutError: Some records are still on their way after `timeout` seconds.
        """
        return self._flush(self._caller(), timeout)

    @returns_coroutine
    def close(self, timeout: float | None = None) -> Coroutine[Any, Any, None]:
        """Flushes and stops. Records without an outcome after `timeout` seconds fail.

        Raises:
            DeliveryError: Some records have failed since the last flush, or since this task put its unflushed records.
        """
        return self._close(self._caller(), timeout)

    def _caller(self) -> Caller:
        """Must run before the coroutine starts: `gather`, `shield` and `wait_for` run that in another task."""
        task = asyncio.current_task() if asyncio._get_running_loop() else None
        owner = task or threading.current_thread()
        return self._callers.get(owner) or self._callers.setdefault(owner, Caller())

    async def _put(
        self,
        caller: Caller,
        key: str,
        data: Data,
        on_delivery: DeliveryCallback | None,
        timeout: float | None,
        headers: Headers | None,
        producer_time: datetime | None,
    ) -> Delivery:
        if on_delivery is not None or timeout is not None:
            check_put_options(on_delivery, timeout)
        metadata = b"" if headers is None and producer_time is None else _metadata.encode(headers, producer_time)
        delivery = None if self._waiting_puts else self._inbox.offer(key, data, metadata, on_delivery, 0, b"")
        if delivery is None:
            delivery = await self._enqueue(key, data, metadata=metadata, on_delivery=on_delivery, timeout=timeout)
        caller.since = caller.since or self._failed
        caller.puts += 1
        return delivery

    async def _flush(self, caller: Caller, timeout: float | None) -> None:
        check_wait("timeout", timeout)
        puts = caller.puts
        await self._settle(timeout)
        self._raise_failures(caller, has_later_puts=caller.puts > puts)

    async def _close(self, caller: Caller, timeout: float | None) -> None:
        check_wait("timeout", timeout)
        await self._shut_down(timeout)
        self._raise_failures(caller)

    async def _enqueue(
        self,
        key: str,
        data: Data,
        number: int = 0,
        bookmark: bytes = b"",
        metadata: bytes = b"",
        *,
        on_delivery: DeliveryCallback | None = None,
        timeout: float | None = None,
    ) -> Delivery:
        """Waits for room. Callers take turns, so concurrent puts keep their order."""
        if not self._waiting_puts and (
            delivery := self._inbox.offer(key, data, metadata, on_delivery, number, bookmark)
        ):
            return delivery
        data = self._inbox.check(key, data, metadata)
        deadline = None if timeout is None else time.monotonic() + timeout
        self._waiting_puts += 1
        try:
            await self._take_turn(timeout)
            try:
                while not (delivery := self._inbox.offer(key, data, metadata, on_delivery, number, bookmark)):
                    await self._wait_for_room(len(key.encode()) + len(data) + len(metadata), deadline)
                return delivery
            finally:
                self._admission.release()
        finally:
            self._waiting_puts -= 1

    async def _take_turn(self, timeout: float | None) -> None:
        turn = asyncio.create_task(self._admission.acquire())
        try:
            await asyncio.wait([turn], timeout=timeout)
            if not turn.done():
                raise self._full_error()
        except BaseException:
            if not turn.cancel() and not turn.cancelled():
                self._admission.release()
            raise

    async def _wait_for_room(self, size: int, deadline: float | None) -> None:
        self._collect()
        timeout = None if deadline is None else deadline - time.monotonic()
        if not await self._wait_until(lambda: self._inbox.has_room(size), timeout):
            raise self._full_error()

    def _full_error(self) -> TimeoutError:
        return TimeoutError(f"the buffer is still full, with {self._lanes.records:,} records: this one is not queued")

    async def _settle(self, timeout: float | None) -> None:
        self._collect()
        now = time.monotonic()
        if not await self._wait_until(lambda: not self._lanes.has_records_of(now), timeout):
            raise TimeoutError(f"{self._lanes.records:,} records are still on their way after {timeout:g} s")

    async def _wait_until(self, condition: Callable[[], bool], timeout: float | None) -> bool:
        async def wait() -> None:
            while not condition():
                self._progress.clear()
                await self._progress.wait()

        if not condition():
            with contextlib.suppress(asyncio.TimeoutError):
                await (wait() if timeout is None else wait_for(wait(), timeout))
        return condition()

    def _failures(self, failed: _Tally, since: _Tally | None = None) -> DeliveryError | None:
        """The records that have failed since the application last heard of it, or since the earlier tally `since`."""
        since = since or failed
        refused = failed.refused - min(self._reported.refused, since.refused)
        unknown = failed.unknown - min(self._reported.unknown, since.unknown)
        if failed.first is None or not (refused or unknown):
            return None
        message = f"{refused} records were refused, and {unknown} may or may not be stored; the first: {failed.first}"
        return DeliveryError(message, reason=failed.first.reason, refused=refused, unknown=unknown)

    def _raise_failures(self, caller: Caller, *, has_later_puts: bool = False) -> None:
        """Runs in the application's thread, as the last step: after an interrupt, the next flush raises the error."""
        failed = self._failed
        error = self._failures(failed, caller.since)
        if self._is_stopped:
            _exit.unregister(self._flush_at_exit)
        caller.since = failed if has_later_puts else None
        if error is not None:
            self._reported = failed
            raise error from failed.first

    async def _shut_down(self, timeout: float | None = None) -> None:
        self._inbox.refuse(RuntimeError("the producer is closed"))
        with contextlib.suppress(TimeoutError):
            await self._settle(timeout)
        self._give_up(BraidError("the producer was closed before the record was stored"))
        await cancel([self._keeper, *self._stop()])
        self._transport.handles.discard(self)

    async def _drain_when_cancelled(self) -> None:
        try:
            await self._loop.create_future()
        except asyncio.CancelledError:
            if not self._is_stopped:
                self._inbox.refuse(BraidError("the producer stopped before the record was sent"))
                await self._settle(None)
                await cancel(self._stop())
                _exit.unregister(self._flush_at_exit)
                if error := self._failures(self._failed):
                    _exit.report(error)
            raise

    def _give_up(self, error: BraidError) -> None:
        self._fatal = self._fatal or error
        for transfer in list(self._transfers):
            self._transfers.pop(transfer).cancel()
            self._abandon(transfer, error)
        self._dispatch()

    def _abandon(self, transfer: Transfer, error: BraidError) -> None:
        if transfer.is_unanswered:
            error = OutcomeUnknownError(f"no node had responded yet: {error}")
        self._fail(self._lanes.settle(transfer.call, transfer.errors(error), time.monotonic()))

    def _stop(self) -> list[asyncio.Task[None]]:
        """Returns the tasks to cancel."""
        self._is_stopped = True
        for timer in filter(None, (self._linger_timer, self._retry_timer)):
            timer.cancel()
        return [self._refresher] if self._refresher else []

    def _flush_at_exit(self) -> None:
        if self._is_stopped:
            self._raise_failures(Caller())  # `close` was interrupted
        elif self._loop.is_running():
            _portal.run_in(self._loop, self._close(Caller(), None))
        elif not self._loop.is_closed():
            self._loop.run_until_complete(self._close(Caller(), None))
        else:
            sent = sum(transfer.records for transfer in self._transfers)
            unknown = self._failed.unknown - self._reported.unknown + sent
            refused = self._failed.refused - self._reported.refused + len(self._inbox) + self._lanes.records - sent
            if refused or unknown:
                message = (
                    f"its event loop is closed: {refused} records are lost, and {unknown} may or may not be stored"
                )
                raise DeliveryError(message, reason=None, refused=refused, unknown=unknown)

    def _linger(self) -> None:
        if self._linger_timer is None and not self._is_stopped:
            self._linger_timer = self._loop.call_later(self._options.linger, self._collect)

    def _collect(self) -> None:
        """Moves the inbox's records to their lanes."""
        if self._linger_timer is not None:
            self._linger_timer.cancel()
            self._linger_timer = None
        if not self._is_stopped:
            self._lanes.add(*self._inbox.take(), time.monotonic())
            self._dispatch()

    def _dispatch(self) -> None:
        """Does what the lanes call for, after any change."""
        now = time.monotonic()
        self._fail(self._lanes.expire(now))
        if self._fatal is not None:
            self._fail(self._lanes.fail_waiting(self._fatal))
        while call := self._lanes.cut(now, self._sender.records_max()):
            self._start(Transfer(call, self._stream, self._session))
            # The stream's limits may have changed.
            if any(part.is_limited and part.lane.pace.is_throttled for part in call.slices):
                self._refresh_soon()
        if self._retry_timer is not None:
            self._retry_timer.cancel()
        if (wake := self._lanes.next_wake()) < math.inf:
            self._retry_timer = self._loop.call_later(max(wake - now, 0), self._dispatch)
        records_max = _BUFFERED_RECORDS * min(len(self._lanes), self._options.max_in_flight)
        room_bytes = self._options.max_buffered_bytes - self._lanes.size
        self._inbox.set_room(records_max - self._lanes.records, room_bytes, is_empty=not self._lanes.records)
        self._progress.set()

    def _start(self, transfer: Transfer) -> None:
        task = self._transfers[transfer] = self._loop.create_task(self._sender.send(transfer))
        task.add_done_callback(functools.partial(self._on_sent, transfer))

    def _on_sent(self, transfer: Transfer, task: asyncio.Task[Errors]) -> None:
        if self._transfers.pop(transfer, None) is None:
            return  # given up
        if task.cancelled():
            return self._start(transfer)
        if error := task.exception():
            self._abandon(transfer, BraidError(f"the record could not be sent: {error!r}"))
        else:
            self._fail(self._lanes.settle(transfer.call, task.result(), time.monotonic()))
        self._dispatch()

    def _fail(self, failures: Failures) -> None:
        for run, cause in failures:
            error = after_unknown_outcome(cause) if run.is_in_doubt else cause
            is_unknown = isinstance(error, OutcomeUnknownError)
            failed = self._failed
            first = error if failed is self._reported else failed.first
            unknown = len(run) if is_unknown else 0
            self._failed = _Tally(failed.refused + len(run) - unknown, failed.unknown + unknown, first)
            # After an import's failed record, a higher number would make the next run skip it as stored.
            if self._fatal is None and (run.is_import or error.reason == "PRODUCER_FENCED"):
                kind = BraidError if is_unknown else type(error)
                self._fatal = kind(f"the producer stopped after a record failed: {error}", reason=error.reason)
                self._inbox.refuse(self._fatal)
            run.resolve(error)

    def _on_stale_routes(self) -> None:
        self._has_stale_routes = True
        self._refresh_soon()

    def _refresh_soon(self) -> None:
        if not self._is_stopped and (self._refresher is None or self._refresher.done()):
            self._refresher = self._loop.create_task(self._refresh())

    async def _refresh(self) -> None:
        """Outdated shards and limits only cost time, so a failed look-up can wait for the next occasion."""
        while True:
            with contextlib.suppress(BraidError):
                if self._has_stale_routes:
                    self._has_stale_routes = False
                    self._lanes.reroute(await list_shard_messages(self._transport, self._stream))
                    self._dispatch()
                request = v1.DescribeStreamRequest(stream_name=self._stream)
                self._lanes.set_limits((await self._transport.call(request, v1.DescribeStreamResponse)).stream.limits)
            await asyncio.sleep(_REFRESH_INTERVAL)
            if not self._has_stale_routes:
                return


def check_put_options(on_delivery: DeliveryCallback | None, timeout: float | None) -> None:
    check_wait("timeout", timeout)
    check_callback("on_delivery", on_delivery, may_be_async=False)
