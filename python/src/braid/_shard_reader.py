"""Reads one shard: with FetchRecords, and at its tip whenever a watch reports a change.

If a policy forbids FetchRecords, or a node lacks it, the reader polls with GetRecords for a while.
Invariant: every offset is returned once and in order, or counted as missed.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from google.protobuf.message import Message

from braid import _metadata, _slices
from braid._errors import BraidError
from braid._log import log
from braid._records import Record, with_metadata
from braid._sequence import next_offset, position_after, position_before
from braid._tips import Tip
from braid._transport import FALLBACK_TIME, Effect, Response, Transport, backoff
from braid.v1 import braid_pb2 as v1

FETCH_BYTES_MAX = 1 << 20
# All pollers of a shard share five calls a second by default.
_POLL_INTERVAL = 0.5
# About five seconds of backoff: more than an election takes.
_FAILURES_BEFORE_WARNING = 12


@dataclass(frozen=True)
class Chunk:
    """One response, with `count` records. `position` follows them, and is empty if the shard never had one."""

    records: Iterator[Record] = field(default_factory=lambda: iter(()))
    count: int = 0
    position: str = ""
    missed: int = 0
    # Whether some of the missed records were lost, and not removed by retention.
    has_lost: bool = False
    behind_ms: int = 0
    end_of_shard: bool = False
    children: Sequence[str] = ()
    # At the shard's end: the records that were read, and that the shard does not have.
    diverged: int = 0


def after(position: str) -> v1.StartingPosition:
    return v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_AFTER_SEQUENCE_NUMBER, sequence_number=position)


class ShardReader:
    """A cursor in one shard.

    Args:
        name: Readers with the same name share a read rate.
        tracks_lag: Whether the name appears in the lag metrics.
        tip: Tells when the shard grows. Without it, the reader polls at the tip.
        start_offset: The offset from which records count as missed, if `start` does not tell it.
    """

    def __init__(
        self,
        transport: Transport,
        stream: str,
        shard_id: str,
        start: v1.StartingPosition,
        *,
        name: str,
        tracks_lag: bool = False,
        tip: Tip | None = None,
        start_offset: int | None = None,
    ) -> None:
        self.shard_id = shard_id
        if start.type == v1.SHARD_ITERATOR_TYPE_AFTER_SEQUENCE_NUMBER:
            start_offset = next_offset(start.sequence_number)
        # Known after the first read, unless that comes before the time of `start`.
        self.start_offset = start_offset
        self._is_counting = start_offset is not None
        self._next_offset = start_offset or 0
        self._diverged = 0
        self._transport = transport
        self._stream = stream
        self._name = name
        self._tracks_lag = tracks_lag
        self._tip = tip
        self._permits = tip.read_permits if tip else asyncio.Semaphore()
        self._start = start
        self._is_at_tip = False
        self._not_before = self._polls_until = -math.inf
        self._iterator = ""
        self._failures = 0

    async def read(self, max_bytes: int = FETCH_BYTES_MAX, timeout: float = math.inf) -> Chunk:
        """Returns the next response, which may have no records. Retries for `timeout` seconds.

        Raises:
            NotFoundError: With the reason "SHARD_FORGOTTEN" if retention has removed the whole shard.
        """
        await self._wait_for_records()
        deadline = time.monotonic() + timeout
        while True:
            is_polling = time.monotonic() < self._polls_until
            try:
                chunk = await (self._poll if is_polling else self._fetch)(max_bytes, deadline)
            except BraidError as error:
                if error.reason in ("UNSUPPORTED", "PERMISSION_DENIED") and not is_polling:
                    self._polls_until = time.monotonic() + FALLBACK_TIME
                    continue
                is_stale = error.reason in ("ITERATOR_EXPIRED", "ITERATOR_INVALID")
                if is_stale:
                    self._iterator = ""
                if error.reason == "THROTTLED":  # no outage: another reader has used the rate
                    deadline = time.monotonic() + timeout + error.retry_after
                    self._failures = 0
                self._failures += 1
                wait = backoff(self._failures, error.retry_after)
                if not (error.retryable or is_stale) or time.monotonic() + wait >= deadline:
                    raise
                if self._failures == _FAILURES_BEFORE_WARNING:
                    log.warning("cannot read %s of %s, and retrying: %s", self.shard_id, self._stream, error)
                await asyncio.sleep(wait)
            else:
                self._failures = 0
                return chunk

    def close(self) -> None:
        if self._tip is not None:
            self._tip.close()

    async def _wait_for_records(self) -> None:
        if self._is_at_tip:
            if self._tip is None or self._iterator:
                await asyncio.sleep(_POLL_INTERVAL * random.uniform(1, 1.25))
            else:
                await self._tip.wait_for_change(self._next_offset)
        if (wait := self._not_before - time.monotonic()) > 0:
            await asyncio.sleep(wait)

    async def _call(self, request: Message, response: type[Response], deadline: float) -> Response:
        async with self._permits, self._transport.read_permits:
            return await self._transport.attempt(request, response, Effect.NONE, deadline - time.monotonic())

    async def _fetch(self, max_bytes: int, deadline: float) -> Chunk:
        request = v1.FetchRecordsRequest(
            stream_name=self._stream,
            shard_id=self.shard_id,
            starting_position=self._start,
            max_bytes=max_bytes,
            reader=self._name,
            accept_encoded=True,
            accept_metadata=True,
            track_lag=self._tracks_lag,
        )
        response = await self._call(request, v1.FetchRecordsResponse, deadline)
        self._iterator = ""
        self._is_at_tip = not response.has_more
        self._not_before = time.monotonic() + response.throttle_ms / 1000
        return self._advance(response.event, response.time_ms)

    async def _poll(self, max_bytes: int, deadline: float) -> Chunk:
        if not self._iterator:
            return await self._get_iterator(deadline)
        name = self._name if self._tracks_lag else ""
        request = v1.GetRecordsRequest(shard_iterator=self._iterator, reader=name, max_bytes=max_bytes)
        response = await self._call(request, v1.GetRecordsResponse, deadline)
        if response.records:
            continuation = response.records[-1].sequence_number
        elif not response.next_shard_iterator:
            # An iterator outlasts a restore, so it may be beyond the shard's end.
            latest = v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_LATEST)
            last = (await self._request_iterator(latest, deadline)).continuation_sequence_number
            continuation = last and position_after(last)
        else:
            end = max(self._next_offset + response.missed, response.gap.end_offset)
            continuation = self._start.sequence_number and position_before(end, self._start.sequence_number)
        self._iterator = response.next_shard_iterator
        self._is_at_tip = not response.records or not response.millis_behind_latest
        event = v1.SubscribeToShardEvent(
            records=response.records,
            continuation_sequence_number=continuation if continuation and next_offset(continuation) else "",
            millis_behind_latest=response.millis_behind_latest,
            child_shards=response.child_shards,
            end_of_shard=not response.next_shard_iterator,
            gap=response.gap if response.HasField("gap") else None,
        )
        return self._advance(event)

    async def _request_iterator(self, start: v1.StartingPosition, deadline: float) -> v1.GetShardIteratorResponse:
        request = v1.GetShardIteratorRequest(
            stream_name=self._stream,
            shard_id=self.shard_id,
            shard_iterator_type=start.type,
            starting_sequence_number=start.sequence_number,
            timestamp_ms=start.timestamp_ms,
        )
        return await self._call(request, v1.GetShardIteratorResponse, deadline)

    async def _get_iterator(self, deadline: float) -> Chunk:
        response = await self._request_iterator(self._start, deadline)
        self._iterator = response.shard_iterator
        self._is_at_tip = False
        return self._advance(
            v1.SubscribeToShardEvent(continuation_sequence_number=response.continuation_sequence_number)
        )

    def _advance(self, event: v1.SubscribeToShardEvent, leader_time_ms: int = 0) -> Chunk:
        """Only a fetch tells the leader's time. Without it, the client's clock has to do."""
        position = event.continuation_sequence_number and position_after(event.continuation_sequence_number)
        end = next_offset(position) if position else 0
        if event.encoded.runs:
            records = _slices.decode(self.shard_id, event.encoded)
            count = end - event.encoded.first.offset
        else:
            records = (_record(self.shard_id, record) for record in event.records)
            count = len(event.records)
        has_gap = event.HasField("gap")
        end = max(end, event.gap.end_offset)
        if self._start.sequence_number:
            self._diverged = max(self._diverged, self._next_offset - end)
        if not self._is_counting:
            self._is_counting = True
            self._next_offset = event.gap.first_offset if has_gap else end - count
            # A later reader rightly skips the records that arrive before a time in the future.
            if self._start.timestamp_ms <= (leader_time_ms or time.time() * 1000):
                self.start_offset = self._next_offset
        missed = max(0, end - count - self._next_offset)
        self._next_offset = max(end, self._next_offset)
        if position:
            self._start = after(position)
        elif not self._start.sequence_number:
            # Never "latest" again: a retry would skip the records that arrive until then.
            self._start = v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_TRIM_HORIZON)
        children = [child.shard_id for child in event.child_shards]
        diverged = self._diverged if event.end_of_shard else 0
        behind_ms = event.millis_behind_latest
        return Chunk(records, count, position, missed, has_gap, behind_ms, event.end_of_shard, children, diverged)


def _record(shard_id: str, record: v1.Record) -> Record:
    arrival_ms = record.approximate_arrival_timestamp_ms
    plain = Record(record.partition_key, record.data, shard_id, record.sequence_number, arrival_ms)
    return with_metadata(plain, _metadata.from_message(record.metadata)) if record.HasField("metadata") else plain
