"""Reads one shard: fetches while it is behind, and subscribes at the tip.

A subscription has the lower latency, but only a fetch can exceed 2 MiB/s on a shard with raised limits.
Invariant: every offset is returned once and in order, or counted as missed.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass

from braid._errors import BraidError
from braid._sequence import next_offset, position_after
from braid._transport import Effect, Transport, backoff, log
from braid.v1 import braid_pb2 as v1

# A consumer holds one fetch for each shard. A subscription's events have this size, too.
_FETCH_BYTES = 1 << 20
# A subscriber that is further behind returns to fetches.
_BEHIND_MS_MAX = 2_000
# About five seconds of backoff: more than an election takes.
_FAILURES_BEFORE_WARNING = 12


@dataclass(frozen=True)
class Chunk:
    """One response. `position` follows its records, and is empty if the shard never had one."""

    records: Sequence[v1.Record]
    position: str
    missed: int
    # Whether some of the missed records were lost, and not removed by retention.
    has_lost: bool
    behind_ms: int
    end_of_shard: bool
    children: Sequence[str]


def after(position: str) -> v1.StartingPosition:
    return v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_AFTER_SEQUENCE_NUMBER, sequence_number=position)


class ShardReader:
    """A cursor in one shard. Readers with the same `name` share a read rate; `lag_name` appears in lag metrics."""

    def __init__(
        self,
        transport: Transport,
        stream: str,
        shard_id: str,
        start: v1.StartingPosition,
        *,
        name: str,
        lag_name: str = "",
    ) -> None:
        self.shard_id = shard_id
        self._transport = transport
        self._stream = stream
        self._name = name
        self._lag_name = lag_name
        self._start = start
        self._next_offset: int | None = None
        if start.type == v1.SHARD_ITERATOR_TYPE_AFTER_SEQUENCE_NUMBER:
            self._next_offset = next_offset(start.sequence_number)
        self._can_fetch = True
        # An empty fetch does not reset this: a reader whose subscriptions are refused must not poll in a tight loop.
        self._failures = 0
        self._call: AsyncGenerator[v1.SubscribeToShardEvent, None] | None = None

    async def read(self, timeout: float = math.inf) -> Chunk:
        """Returns the next response, which may have no records. Retries for `timeout` seconds.

        Raises:
            NotFoundError: With the reason "SHARD_FORGOTTEN" if retention has removed the whole shard.
        """
        deadline = time.monotonic() + timeout
        while True:
            self._call = self._call or self._events()
            try:
                return self._advance(await self._call.__anext__())
            except StopAsyncIteration:
                self._call = None
            except BraidError as error:
                self._call = None
                if error.reason == "UNSUPPORTED" and self._can_fetch:  # an older node
                    self._can_fetch = False
                    continue
                if error.reason == "THROTTLED":  # no outage: another reader of this name has used the rate
                    deadline, self._failures = time.monotonic() + timeout, 0
                if not error.retryable or time.monotonic() >= deadline:
                    raise
                self._failures += 1
                if self._failures == _FAILURES_BEFORE_WARNING:
                    log.warning("cannot read %s of %s, and retrying: %s", self.shard_id, self._stream, error)
                await asyncio.sleep(backoff(self._failures, error.retry_after))

    async def close(self) -> None:
        if self._call is not None:
            await self._call.aclose()

    async def _events(self) -> AsyncGenerator[v1.SubscribeToShardEvent, None]:
        is_behind = self._can_fetch
        while is_behind:
            fetch = v1.FetchRecordsRequest(
                stream_name=self._stream,
                shard_id=self.shard_id,
                starting_position=self._start,
                max_bytes=_FETCH_BYTES,
                reader=self._name,
            )
            fetched = await self._transport.attempt(fetch, v1.FetchRecordsResponse, Effect.NONE)
            if fetched.event.records:
                self._failures = 0
            is_behind, throttled_until = fetched.has_more, time.monotonic() + fetched.throttle_ms / 1000
            yield fetched.event
            await asyncio.sleep(throttled_until - time.monotonic())
        subscription = self._transport.subscribe(
            v1.SubscribeToShardRequest(
                stream_name=self._stream, shard_id=self.shard_id, starting_position=self._start, reader=self._lag_name
            )
        )
        try:
            async for event in subscription:
                self._failures = 0
                yield event
                if self._can_fetch and event.millis_behind_latest > _BEHIND_MS_MAX:
                    return
        finally:
            await subscription.aclose()

    def _advance(self, event: v1.SubscribeToShardEvent) -> Chunk:
        position = event.continuation_sequence_number and position_after(event.continuation_sequence_number)
        end = next_offset(position) if position else 0
        has_gap = event.HasField("gap")
        if has_gap:
            end = max(end, event.gap.end_offset)
            if self._next_offset is None:
                self._next_offset = event.gap.first_offset
        missed = 0 if self._next_offset is None else max(0, end - len(event.records) - self._next_offset)
        self._next_offset = max(end, self._next_offset or 0)
        # Never "latest" again: a retry would skip the records that arrive until then.
        self._start = after(position) if position else v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_TRIM_HORIZON)
        children = [child.shard_id for child in event.child_shards]
        return Chunk(event.records, position, missed, has_gap, event.millis_behind_latest, event.end_of_shard, children)
