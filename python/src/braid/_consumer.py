"""What readers and group members share: a task for each shard, and the records that wait for the application.

Invariants:
- A shard has at most one waiting response, and none once it is stopped. So a slow application stops the reads.
- No position passes a batch until `poll` has claimed it, as its last step and in the application's thread. So after an
  interrupt, the next `poll` finds the same batch.
"""

from __future__ import annotations

import asyncio
import math
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import islice
from typing import TYPE_CHECKING

from braid._errors import NotFoundError
from braid._handle import Handle
from braid._log import log
from braid._rebalancing import Notice
from braid._records import Batch
from braid._shard_reader import FETCH_BYTES_MAX, Chunk, ShardReader
from braid._tasks import cancel, wait_for_event
from braid._tips import Tips
from braid._transport import Transport

if TYPE_CHECKING:
    from typing_extensions import Self

# A consumer holds one response for each shard. With many shards, they share this much, down to the minimum.
_READ_AHEAD_BYTES = 64 << 20
_FETCH_BYTES_MIN = 64 << 10


@dataclass(frozen=True)
class Offer:
    """A batch, and the shard's state after it. `position` is empty if it has not changed."""

    batch: Batch
    position: str
    _ticket: list[None] = field(default_factory=lambda: [None])

    @property
    def is_empty(self) -> bool:
        return not self.batch.records and not self.batch.missed and not self.batch.diverged

    @property
    def is_claimed(self) -> bool:
        return not self._ticket

    def claim(self) -> bool:
        """Succeeds once, in any thread."""
        try:
            # `del` is atomic. A lock or `pop` would be a call into C, after which Python runs signal handlers.
            del self._ticket[0]
        except IndexError:
            return False
        return True


class _Backlog:
    """The records of a response that are not in a batch yet."""

    def __init__(self, shard_id: str, chunk: Chunk) -> None:
        self.is_empty = asyncio.Event()
        self._shard_id = shard_id
        self._chunk = chunk
        self._left = chunk.count
        self._missed = chunk.missed

    def take(self, most: int) -> Offer:
        chunk = self._chunk
        records = list(islice(chunk.records, most))
        position = records[-1].sequence_number if records else chunk.position
        behind = timedelta(milliseconds=chunk.behind_ms)
        is_last = chunk.end_of_shard and self._left <= most
        batch = Batch(self._shard_id, records, self._missed, behind, position, chunk.diverged, is_last)
        self._missed = 0
        self._left -= most
        if self._left <= 0:
            self.is_empty.set()
        return Offer(batch, position)


class Consumer(Handle):
    """Merges the batches of several shards. `async for` yields them until the consumer is closed."""

    def __init__(self, transport: Transport, stream: str, max_batch_records: int) -> None:
        super().__init__(transport)
        self._stream = stream
        self._max_batch_records = max_batch_records
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._backlogs: dict[str, _Backlog] = {}
        # The batch that the application has, or gets next if it is not claimed yet.
        self._current: Offer | None = None
        # An exception or the process's end closes the consumer, so the application may not have finished that batch.
        self._is_aborted = False
        self._changed = asyncio.Event()
        self._error: Exception | None = None
        self._tips = Tips(transport, stream)
        self._waiting_polls = 0
        self._polled_at = time.monotonic()
        self._closed = False
        self._closing = asyncio.Lock()

    async def poll(self, timeout: float | None = None) -> Batch | None:
        """Returns the next batch, or None after `timeout` seconds or once the consumer is closed.

        The consumer outlasts any outage. It raises only errors that no retry can fix, such as a deleted stream.
        A call that is interrupted or cancelled consumes no batch.
        """
        deadline = poll_deadline(timeout)
        while step := await self._next_step(deadline):
            if isinstance(step, Notice):
                await step.run_async()
            elif step.claim():
                return step.batch
        return None

    async def close(self) -> None:
        """Finishes pending work and stops the background tasks. A second call only waits for the first."""
        self._note_exception()
        try:
            if notice := await self._last_notice():
                await notice.run_async()
        finally:
            await self._close()

    def _note_exception(self) -> None:
        """For `close`, in its caller's thread and task. Unlike `__exit__`'s arguments, this also covers `finally`."""
        if sys.exc_info()[1] is not None:
            self._is_aborted = True

    async def _close(self) -> None:
        async with self._closing:
            self._closed = True
            await self._shut_down()
            self._transport.handles.discard(self)

    async def _next_step(self, deadline: float | None) -> Offer | Notice | None:
        """Finishes the previous batch, and waits for one to claim. Concurrent callers get the same one."""
        self._on_poll()
        if not self._closed and self._error is None:
            self._finish_claimed()
        self._waiting_polls += 1
        try:
            while not self._closed:
                if self._error is not None:
                    raise self._error
                if step := self._next_notice() or self._next_offer():
                    return step
                self._changed.clear()
                if not await wait_for_event(self._changed, None if deadline is None else deadline - time.monotonic()):
                    break
            return None
        finally:
            self._waiting_polls -= 1
            self._polled_at = time.monotonic()

    def _next_offer(self) -> Offer | None:
        while self._may_deliver() and (offer := self._current or self._select()):
            if self._is_for_application(offer):
                return offer
            offer.claim()
            self._finish_claimed()
        return None

    def _since_poll(self) -> float:
        """Seconds since the application last asked for a batch; 0 while it waits for one."""
        return 0 if self._waiting_polls else time.monotonic() - self._polled_at

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        batch = await self.poll()
        if batch is None:
            raise StopAsyncIteration
        return batch

    def _select(self) -> Offer | None:
        """Makes the next batch the current one. The shards take turns."""
        shard_id = next(iter(self._backlogs), None)
        if shard_id is None:
            return None
        backlog = self._backlogs.pop(shard_id)
        offer = backlog.take(self._max_batch_records)
        if not backlog.is_empty.is_set():
            self._backlogs[shard_id] = backlog
        self._on_selected(offer)
        self._current = offer
        return offer

    def _finish_claimed(self) -> Offer | None:
        """Counts the batch that the application has as processed, and returns it."""
        offer = self._current
        if offer is None or not offer.is_claimed:
            return None
        self._on_processed(offer)
        self._current = None
        return offer

    def _may_deliver(self) -> bool:
        return True

    def _is_for_application(self, offer: Offer) -> bool:
        """Whether `poll` returns the current batch."""
        return not offer.is_empty

    def _on_poll(self) -> None:
        """The application asks for a batch."""

    def _next_notice(self) -> Notice | None:
        """A callback that has to run before the next batch."""
        return None

    async def _last_notice(self) -> Notice | None:
        """A callback that has to run before the consumer closes."""
        return None

    def _on_first_read(self, reader: ShardReader) -> None:
        """The reader has its `start_offset` now, or never gets one."""

    def _on_selected(self, offer: Offer) -> None:
        """This batch becomes the current one."""

    def _on_processed(self, offer: Offer) -> None:
        """The application is done with the current batch, or that is empty."""

    async def _on_end(self, children: Sequence[str]) -> None:
        """A shard's last batch is about to be offered. A forgotten shard names no children."""

    def _start(self, reader: ShardReader) -> None:
        task = self._tasks[reader.shard_id] = asyncio.create_task(self._read(reader))
        task.add_done_callback(lambda _: reader.close())

    def _stop(self, shard_id: str) -> None:
        self._backlogs.pop(shard_id, None)
        # The claim keeps the batch from a `poll` that is about to return it.
        if self._current is not None and self._current.batch.shard_id == shard_id and self._current.claim():
            self._current = None
        if task := self._tasks.pop(shard_id, None):
            task.cancel()

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._changed.set()

    async def _shut_down(self) -> None:
        self._changed.set()
        await cancel(self._tasks.values())
        await self._tips.close()

    async def _read(self, reader: ShardReader) -> None:
        try:
            chunk = await self._next_chunk(reader)
            self._on_first_read(reader)
            while not chunk.end_of_shard:
                if chunk.count or chunk.missed:
                    await self._offer(reader.shard_id, chunk)
                chunk = await self._next_chunk(reader)
            await self._on_end(chunk.children)
            await self._offer(reader.shard_id, chunk)
        except Exception as error:  # noqa: BLE001 - `poll` raises it
            self._fail(error)

    async def _next_chunk(self, reader: ShardReader) -> Chunk:
        shard = f"{reader.shard_id} of {self._stream}"
        share = _READ_AHEAD_BYTES // max(len(self._tasks), 1)
        try:
            chunk = await reader.read(min(max(share, _FETCH_BYTES_MIN), FETCH_BYTES_MAX))
        except NotFoundError as error:
            if error.reason != "SHARD_FORGOTTEN":
                raise
            log.warning("retention removed %s before it was read to its end", shard)
            return Chunk(end_of_shard=True)
        if chunk.missed:
            log.warning("retention or a lost object removed %d unread records from %s", chunk.missed, shard)
        if chunk.diverged:
            why = "it was restored, or its mirror was promoted by force"
            log.warning("%s lacks %d records that were read: %s", shard, chunk.diverged, why)
        if chunk.end_of_shard and not chunk.children:
            raise NotFoundError(f"stream {self._stream} was deleted", reason="STREAM_NOT_FOUND")
        return chunk

    async def _offer(self, shard_id: str, chunk: Chunk) -> None:
        backlog = self._backlogs[shard_id] = _Backlog(shard_id, chunk)
        self._changed.set()
        await backlog.is_empty.wait()


def poll_deadline(timeout: float | None) -> float | None:
    """A negative timeout is over: callers compute it from their own deadline."""
    if timeout is not None and math.isnan(timeout):
        raise ValueError("timeout must be None or a number of seconds, not nan")
    return None if timeout is None else time.monotonic() + timeout
