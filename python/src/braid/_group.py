"""A member of a consumer group: reads the shards that the cluster assigns to it, and reports its progress.

Invariants:
- A batch counts as processed when the application commits it or asks for the next one, never before.
- After a session without an answered heartbeat, the member returns nothing: others may have its shards.
- A shard is released only while none of its records is with the application.
"""

from __future__ import annotations

import asyncio
import math
import time
from dataclasses import dataclass

from braid._consumer import Consumer, Offer
from braid._errors import BraidError, FencedError, NotFoundError, OutcomeUnknownError
from braid._shard_reader import ShardReader
from braid._tasks import cancel, wait_for_event
from braid._transport import Effect, Transport, backoff, log
from braid.v1 import braid_pb2 as v1


@dataclass
class _Lease:
    epoch: int
    processed: str = ""
    finished: bool = False
    reported: tuple[str, bool] = ("", False)
    release_wanted: bool = False

    @property
    def has_progress(self) -> bool:
        return (self.processed, self.finished) != self.reported


class AsyncGroupConsumer(Consumer):
    """A member of a consumer group. Each record comes at least once, and each partition key's records in order.

    Asking for a batch marks the previous one as processed, and the next heartbeat commits it. Closing the member
    commits what is processed, and hands its shards to the others.
    """

    def __init__(self, transport: Transport, join: v1.ConsumerGroupHeartbeatRequest, max_batch_records: int) -> None:
        super().__init__(transport, join.stream_name, max_batch_records)
        self.member = join.member
        self._template = join
        self._session = join.session_ms / 1000
        self._leases: dict[str, _Lease] = {}
        # The lease under which the last selected batch was read.
        self._current_lease: _Lease | None = None
        self._last_heard = -math.inf
        self._sending = asyncio.Lock()
        self._urgent = asyncio.Event()
        self._heartbeats: list[asyncio.Task[None]] = []

    @classmethod
    async def join(
        cls, transport: Transport, request: v1.ConsumerGroupHeartbeatRequest, max_batch_records: int
    ) -> AsyncGroupConsumer:
        """Returns when the cluster has admitted the member. Applications call `AsyncStream.group`."""
        member = cls(transport, request, max_batch_records)
        try:
            interval = await member._send_heartbeat(transport.settings.timeout)
        except BaseException:
            transport.handles.discard(member)
            raise
        member._heartbeats.append(asyncio.create_task(member._keep_alive(interval)))
        return member

    def shards(self) -> list[str]:
        """The ids of the shards that the member holds."""
        return sorted(self._leases)

    async def commit(self) -> None:
        """Marks the last batch as processed, and waits until the cluster has stored the member's progress.

        Raises:
            FencedError: The member has lost the batch's shard, so another member may process the batch again.
        """
        if self._closed:
            raise RuntimeError("the member has left its group")
        if self._error is not None:
            raise self._error
        # Under the lock: a background heartbeat would release the shard, which looks the same as losing it.
        async with self._sending:
            lease = self._current_lease
            offer = self._finish_claimed()
            held = self._leases
            await self._exchange(self._transport.settings.timeout, may_release=False)
        if offer is not None and lease is not None:
            shard_id = offer.batch.shard_id
            if (held if lease.finished else self._leases).get(shard_id) is not lease:
                raise FencedError(f"{self.member} no longer holds {shard_id}", reason="LEASE_LOST")

    def _on_processed(self, offer: Offer) -> None:
        lease = self._current_lease
        assert lease is not None
        lease.processed, lease.finished = offer.position or lease.processed, offer.end_of_shard
        if lease.finished or lease.release_wanted:
            self._urgent.set()

    def _may_deliver(self) -> bool:
        return time.monotonic() - self._last_heard < self._session

    def _on_selected(self, offer: Offer) -> None:
        self._current_lease = self._leases[offer.batch.shard_id]

    async def _shut_down(self) -> None:
        await cancel(self._heartbeats)
        await super()._shut_down()
        if isinstance(self._error, (FencedError, NotFoundError)):
            return
        try:
            await self._send_heartbeat(self._session)
        except BraidError as error:
            if any(lease.has_progress for lease in self._leases.values()):
                raise
            log.warning("%s could not leave its group, so its shards wait for its session: %s", self.member, error)

    async def _keep_alive(self, interval: float) -> None:
        attempt = 0
        while True:
            await wait_for_event(self._urgent, interval)
            self._urgent.clear()
            try:
                interval, attempt = await self._send_heartbeat(self._session / 2), 0
            except BraidError as error:
                # A policy may be fixed within the session. After that, the member has lost its shards anyway.
                may_be_fixed = error.reason == "PERMISSION_DENIED" and self._may_deliver()
                if not (error.retryable or may_be_fixed or isinstance(error, OutcomeUnknownError)):
                    return self._fail(error)
                log.warning("a heartbeat of %s failed, and is retried: %s", self.member, error)
                attempt += 1
                interval = backoff(attempt, error.retry_after)

    async def _send_heartbeat(self, timeout: float) -> float:
        async with self._sending:
            return await self._exchange(timeout, may_release=True)

    async def _exchange(self, timeout: float, *, may_release: bool) -> float:
        """Sends a heartbeat and follows the response. Returns the seconds until the next one."""
        request = v1.ConsumerGroupHeartbeatRequest(leaves=self._closed)
        request.MergeFrom(self._template)
        leases = self._leases
        for shard_id, lease in leases.items():
            released = may_release and self._is_releasable(lease)
            if released or lease.has_progress:
                request.progress.add(
                    shard_id=shard_id,
                    epoch=lease.epoch,
                    sequence_number=lease.processed,
                    finished=lease.finished,
                    released=released,
                )
        if request.leaves and not request.incarnation:
            request.ClearField("incarnation")  # asking for one would fence the member's successor
        sent = time.monotonic()
        response = await self._transport.call(request, v1.ConsumerGroupHeartbeatResponse, Effect.IDEMPOTENT, timeout)
        if response.HasField("incarnation"):
            self._template.incarnation = response.incarnation
            return await self._exchange(timeout, may_release=may_release)
        for progress in request.progress:
            leases[progress.shard_id].reported = (progress.sequence_number, progress.finished)
        if not self._closed:
            self._follow(response)
            self._last_heard = sent
            self._changed.set()
        return response.next_ms / 1000

    def _is_releasable(self, lease: _Lease) -> bool:
        return lease.release_wanted and (self._current is None or self._current_lease is not lease)

    def _follow(self, response: v1.ConsumerGroupHeartbeatResponse) -> None:
        """Starts and stops the shards' readers. Replaces `_leases`, which the application's thread may be reading."""
        leases: dict[str, _Lease] = {}
        for granted in response.leases:
            shard_id, lease = granted.shard_id, self._leases.get(granted.shard_id)
            if lease is None or lease.epoch != granted.epoch:
                lease, group = _Lease(granted.epoch), self._template.group_name
                self._stop(shard_id)
                self._start(ShardReader(self._transport, self._stream, shard_id, granted.starting_position, name=group))
            if granted.release:
                lease.release_wanted = True
                self._stop(shard_id)
            if self._is_releasable(lease):
                self._urgent.set()
            leases[shard_id] = lease
        for shard_id in self._leases.keys() - leases.keys():
            self._stop(shard_id)
        self._leases = leases
