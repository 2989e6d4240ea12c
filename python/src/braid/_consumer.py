"""What readers and group members share: a task for each shard, and the batches that wait for the application.

Invariants:
- A shard has at most one waiting batch, and none once it is stopped. So a slow application stops the reads.
- No position passes a batch until `poll` has claimed it, as its last step and in the application's thread. So after an
  interrupt, the next `poll` finds the same batch.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING

from braid._errors import NotFoundError
from braid._handle import Handle
from braid._records import Batch, Record
from braid._shard_reader import Chunk, ShardReader
from braid._tasks import cancel, wait_for_event
from braid._transport import Transport, log

if TYPE_CHECKING:
    from typing_extensions import Self


@dataclass(frozen=True)
class Offer:
    """A batch, and the shard's state after it. `position` is empty if it has not changed."""

    batch: Batch
    position: str
    end_of_shard: bool
    taken: asyncio.Event = field(default_factory=asyncio.Event)
    _ticket: list[None] = field(default_factory=lambda: [None])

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


class Consumer(Handle):
    """Merges the batches of several shards. `async for` yields them until the consumer is closed."""

    def __init__(self, transport: Transport, stream: str, max_batch_records: int) -> None:
        super().__init__(transport)
        self._stream = stream
        self._max_batch_records = max_batch_records
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._offers: dict[str, Offer] = {}
        # The batch that the application has, or gets next if it is not claimed yet.
        self._current: Offer | None = None
        self._changed = asyncio.Event()
        self._error: Exception | None = None

    async def poll(self, timeout: float | None = None) -> Batch | None:
        """Returns the next batch, or None after `timeout` seconds or once the consumer is closed.

        The consumer outlasts any outage. It raises only errors that no retry can fix, such as a deleted stream.
        A call that is interrupted or cancelled consumes no batch.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        while offer := await self._next_offer(deadline):
            if offer.claim():
                return offer.batch
        return None

    async def _next_offer(self, deadline: float | None) -> Offer | None:
        """Finishes the previous batch, and waits for one to claim. Concurrent callers get the same one."""
        if not self._closed and self._error is None:
            self._finish_claimed()
        while not self._closed:
            if self._error is not None:
                raise self._error
            if self._may_deliver() and (offer := self._current or self._select()):
                if offer.batch.records or offer.batch.missed:
                    return offer
                offer.claim()
                self._finish_claimed()
                continue
            self._changed.clear()
            if not await wait_for_event(self._changed, None if deadline is None else deadline - time.monotonic()):
                break
        return None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        batch = await self.poll()
        if batch is None:
            raise StopAsyncIteration
        return batch

    def _select(self) -> Offer | None:
        """Makes the oldest waiting batch the current one."""
        offer = next(iter(self._offers.values()), None)
        if offer is not None:
            self._on_selected(offer)
            self._current = offer
            del self._offers[offer.batch.shard_id]
            offer.taken.set()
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

    def _on_selected(self, offer: Offer) -> None:
        """This batch becomes the current one."""

    def _on_processed(self, offer: Offer) -> None:
        """The application is done with the current batch, or that is empty."""

    async def _on_end(self, children: Sequence[str]) -> None:
        """A shard's last batch is about to be offered. A forgotten shard names no children."""

    def _start(self, reader: ShardReader) -> None:
        self._tasks[reader.shard_id] = asyncio.create_task(self._read(reader))

    def _stop(self, shard_id: str) -> None:
        self._offers.pop(shard_id, None)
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

    async def _read(self, reader: ShardReader) -> None:
        try:
            while not (chunk := await self._next_chunk(reader)).end_of_shard:
                if chunk.records or chunk.missed:
                    await self._offer(reader.shard_id, chunk)
            await self._on_end(chunk.children)
            await self._offer(reader.shard_id, chunk)
        except Exception as error:  # noqa: BLE001 - `poll` raises it
            self._fail(error)
        finally:
            await reader.close()

    async def _next_chunk(self, reader: ShardReader) -> Chunk:
        shard = f"{reader.shard_id} of {self._stream}"
        try:
            chunk = await reader.read()
        except NotFoundError as error:
            if error.reason != "SHARD_FORGOTTEN":
                raise
            log.warning("retention removed %s before it was read to its end", shard)
            return Chunk(records=(), position="", missed=0, has_lost=False, behind_ms=0, end_of_shard=True, children=())
        if chunk.missed:
            log.warning("retention or a lost object removed %d unread records from %s", chunk.missed, shard)
        if chunk.end_of_shard and not chunk.children:
            raise NotFoundError(f"stream {self._stream} was deleted", reason="STREAM_NOT_FOUND")
        return chunk

    async def _offer(self, shard_id: str, chunk: Chunk) -> None:
        size, behind = self._max_batch_records, timedelta(milliseconds=chunk.behind_ms)
        for first in range(0, len(chunk.records) or 1, size):
            records = [
                Record(
                    record.partition_key,
                    record.data,
                    shard_id,
                    record.sequence_number,
                    record.approximate_arrival_timestamp_ms,
                )
                for record in chunk.records[first : first + size]
            ]
            batch = Batch(shard_id, records, chunk.missed if first == 0 else 0, behind)
            position = records[-1].sequence_number if records else chunk.position
            offer = Offer(batch, position, chunk.end_of_shard and first + size >= len(chunk.records))
            self._offers[shard_id] = offer
            self._changed.set()
            await offer.taken.wait()
