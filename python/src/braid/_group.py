"""A member of a consumer group: reads the shards that the cluster assigns to it, and reports its progress.

Invariants:
- A batch counts as processed when the application commits it or, with `auto_commit`, asks for the next one.
- A position counts as committed only if the response to its heartbeat still lists the lease.
- After a session without an answered heartbeat, the member returns nothing: others may have its shards.
- A shard is released only while none of its records is with the application, or after `on_revoke`.
- A member that cannot go on, or is not polled in time, holds no shards.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from dataclasses import dataclass

from braid._consumer import Consumer, Offer
from braid._errors import BraidError, FencedError, OutcomeUnknownError
from braid._leases import Lease, Mark
from braid._log import log
from braid._options import check_callback, check_timeout
from braid._rebalancing import Notice, Rebalancing, ShardCallback
from braid._records import Batch
from braid._sequence import same_shard
from braid._shard_reader import ShardReader
from braid._tasks import cancel, wait_for, wait_for_event
from braid._transport import Effect, Transport, backoff
from braid.v1 import braid_pb2 as v1

# Seconds that closing waits for the response to a heartbeat. A node that takes longer is probably down.
_LAST_HEARTBEAT_TIMEOUT = 2.0


@dataclass(frozen=True)
class GroupOptions:
    """See `AsyncStream.group`."""

    auto_commit: bool = True
    max_poll_interval: float | None = None
    on_assign: ShardCallback | None = None
    on_revoke: ShardCallback | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.auto_commit, bool):
            raise TypeError(f"auto_commit must be True or False, not {self.auto_commit!r}")
        if self.max_poll_interval is not None:
            check_timeout("max_poll_interval", self.max_poll_interval)
        check_callback("on_assign", self.on_assign, may_be_async=True)
        check_callback("on_revoke", self.on_revoke, may_be_async=True)


class AsyncGroupConsumer(Consumer):
    """A member of a consumer group. Each record comes at least once, and each partition key's records in order.

    With `auto_commit`, asking for a batch marks the previous one as processed, and the next heartbeat commits it.
    Closing the member commits what is processed, and hands its shards to the others.
    """

    def __init__(
        self,
        transport: Transport,
        join: v1.ConsumerGroupHeartbeatRequest,
        max_batch_records: int,
        options: GroupOptions,
    ) -> None:
        super().__init__(transport, join.stream_name, max_batch_records)
        self.member = join.member
        self._template = join
        self._options = options
        self._session = join.session_ms / 1000
        self._leases: dict[str, Lease] = {}
        # The newest lease that has ended, by shard.
        self._ended: dict[str, Lease] = {}
        # The lease under which the last selected batch was read.
        self._current_lease: Lease | None = None
        # The leases, even lost ones, that the next `commit()` is for, besides that of the current batch.
        self._uncommitted: set[Lease] = set()
        self._rebalancing = Rebalancing(options.on_assign, options.on_revoke)
        self._last_heard = -math.inf
        self._has_left = False
        self._sending = asyncio.Lock()
        self._urgent = asyncio.Event()
        self._heartbeats: list[asyncio.Task[None]] = []

    @classmethod
    async def join(
        cls,
        transport: Transport,
        request: v1.ConsumerGroupHeartbeatRequest,
        max_batch_records: int,
        options: GroupOptions | None = None,
    ) -> AsyncGroupConsumer:
        """Returns when the cluster has admitted the member. Applications call `AsyncStream.group`."""
        member = cls(transport, request, max_batch_records, options or GroupOptions())
        try:
            interval = await member._exchange(transport.settings.timeout)
        except BaseException:
            transport.handles.discard(member)
            raise
        member._polled_at = time.monotonic()
        member._heartbeats.append(asyncio.create_task(member._keep_alive(interval)))
        return member

    def shards(self) -> list[str]:
        """The ids of the shards that the member holds."""
        return sorted(self._leases)

    async def commit(self, batch: Batch | None = None) -> None:
        """Commits all batches that `poll` has returned, or those of `batch`'s shard up to and including it.

        It returns when the cluster has stored the member's progress. If an exception or the process's end closes the
        member, a `commit()` in `on_revoke` leaves out the last batch, which may be unfinished.

        Raises:
            FencedError: The member has lost a shard of these batches, so another member may process them again. The
                other shards are committed.
        """
        if batch is not None and not isinstance(batch, Batch):
            raise TypeError(f"commit takes a Batch that poll has returned, not {type(batch).__name__}")
        if self._closed:
            raise RuntimeError("the member has left its group")
        if self._error is not None:
            raise self._error
        timeout = self._transport.settings.timeout
        try:
            await wait_for(self._commit(batch, timeout), timeout)
        except asyncio.TimeoutError:
            raise OutcomeUnknownError(f"no node has confirmed the commit within {timeout:g} s") from None

    async def _commit(self, batch: Batch | None, timeout: float) -> None:
        # Under the lock: a background heartbeat would release the shard, which looks the same as losing it.
        async with self._sending:
            wanted = self._marks_of_all() if batch is None else self._mark_of(batch)
            for lease, mark in wanted.items():
                lease.processed = max(lease.processed, mark)
            if not self._has_left:
                await self._exchange(timeout)
            if batch is None:
                # A concurrent poll may have returned more.
                self._uncommitted -= {lease for lease, mark in wanted.items() if lease.returned == mark}
        if any(lease.release_wanted for lease in wanted):
            self._urgent.set()
        if lost := sorted(lease.shard_id for lease, mark in wanted.items() if not self._is_stored(lease, mark)):
            raise self._fenced(", ".join(lost))

    def _is_stored(self, lease: Lease, mark: Mark) -> bool:
        """Whether the cluster has confirmed the position, under this lease or the shard's current one."""
        return lease.has_committed(mark) or self._leases.get(lease.shard_id, lease).has_committed(mark)

    def _marks_of_all(self) -> dict[Lease, Mark]:
        if not self._is_aborted:
            self._finish_claimed()
        return {lease: lease.returned for lease in self._uncommitted}

    def _mark_of(self, batch: Batch) -> dict[Lease, Mark]:
        is_current = self._current is not None and self._current.batch == batch
        if is_current or not (self._options.auto_commit or self._is_aborted):
            self._finish_claimed()
        mark = Mark.after(batch._position)
        for lease in filter(None, (self._leases.get(batch.shard_id), self._ended.get(batch.shard_id))):
            if lease.returned.position and mark.position and not same_shard(lease.returned.position, mark.position):
                raise ValueError(f"the batch is not from stream {self._stream}")
            if batch.end_of_shard and lease.returned.is_finished:
                return {lease: lease.returned}  # the end of a forgotten shard has no position
            if mark.next_offset <= lease.returned.next_offset:
                return {lease: lease.covering(mark)}
        raise self._fenced(batch.shard_id)

    def _fenced(self, shard_ids: str) -> FencedError:
        return FencedError(f"{self.member} no longer holds {shard_ids}", reason="LEASE_LOST")

    def _is_for_application(self, offer: Offer) -> bool:
        # An empty batch is a shard's end. It tells the application that the shard's children wait for a commit.
        lease = self._current_lease
        assert lease is not None
        return not offer.is_empty or lease.processed != lease.returned

    def _on_processed(self, offer: Offer) -> None:
        lease = self._current_lease
        assert lease is not None
        needs_no_commit = not self._is_for_application(offer)
        lease.on_returned(offer.position, end_of_shard=offer.batch.end_of_shard)
        if self._options.auto_commit or needs_no_commit:
            lease.processed = lease.returned
        elif offer.batch.end_of_shard:
            asyncio.get_running_loop().call_later(self._session, self._warn_if_children_wait, lease)
        if not needs_no_commit:
            self._uncommitted.add(lease)
        if lease.processed.is_finished or lease.release_wanted:
            self._urgent.set()

    def _warn_if_children_wait(self, lease: Lease) -> None:
        if self._leases.get(lease.shard_id) is lease and not lease.processed.is_finished:
            advice = "commit when a batch has end_of_shard"
            log.warning("the children of %s wait for a commit of %s: %s", lease.shard_id, self.member, advice)

    def _on_selected(self, offer: Offer) -> None:
        self._current_lease = self._leases[offer.batch.shard_id]

    def _on_first_read(self, reader: ShardReader) -> None:
        lease = self._leases[reader.shard_id]
        if not lease.is_start_known:
            lease.start_offset = reader.start_offset
            self._urgent.set()

    def _on_poll(self) -> None:
        if self._rebalancing.is_in_callback:
            raise RuntimeError("poll was called while on_assign or on_revoke was running")
        if self._has_left:
            self._urgent.set()

    def _may_deliver(self) -> bool:
        return time.monotonic() - self._last_heard < self._session

    def _next_notice(self) -> Notice | None:
        self._finish_notice(is_closing=False)
        return self._rebalancing.next_notice(self._leases)

    async def _last_notice(self) -> Notice | None:
        self._finish_notice(is_closing=True)
        return None if self._closed else self._rebalancing.last_notice()

    def _finish_notice(self, *, is_closing: bool) -> None:
        for lease in self._rebalancing.finish_notice(is_closing=is_closing):
            lease.is_revoked = True
            self._uncommitted.discard(lease)
            self._urgent.set()

    def _fail(self, error: Exception) -> None:
        super()._fail(error)
        self._urgent.set()

    async def _shut_down(self) -> None:
        # A cancelled heartbeat can still reach the leader. After the leave, it would bring the member back for a session.
        with contextlib.suppress(asyncio.TimeoutError):
            await wait_for(self._stop_between_heartbeats(), _LAST_HEARTBEAT_TIMEOUT)
        await cancel(self._heartbeats)
        await super()._shut_down()
        has_progress = any(lease.has_progress for lease in self._leases.values())
        error = await self._leave()
        if error is not None and has_progress and self._error is None:
            raise error

    async def _stop_between_heartbeats(self) -> None:
        async with self._sending:
            await cancel(self._heartbeats)

    async def _keep_alive(self, interval: float) -> None:
        attempt = 0
        while self._error is None:
            await wait_for_event(self._urgent, None if self._has_left else min(interval, self._time_to_poll()))
            self._urgent.clear()
            if self._error is not None:
                break
            if self._time_to_poll() <= 0 and not self._has_left:
                log.warning("%s leaves its group until its next poll: max_poll_interval has passed", self.member)
                await self._leave()
            if self._has_left and self._time_to_poll() <= 0:
                continue
            try:
                async with self._sending:
                    self._has_left = False
                    interval = await self._exchange(self._session / 2, may_release=True)
                attempt = 0
            except BraidError as error:
                attempt += 1
                interval = backoff(attempt, error.retry_after)
                self._on_failed_heartbeat(error)
        await self._leave()

    def _on_failed_heartbeat(self, error: BraidError) -> None:
        # A policy may be fixed within the session. After that, the member has lost its shards anyway.
        may_be_fixed = error.reason == "PERMISSION_DENIED" and self._may_deliver()
        if error.retryable or may_be_fixed or isinstance(error, OutcomeUnknownError):
            log.warning("a heartbeat of %s failed, and is retried: %s", self.member, error)
        else:
            self._fail(error)

    def _time_to_poll(self) -> float:
        """Seconds until `max_poll_interval` has passed."""
        return (self._options.max_poll_interval or math.inf) - self._since_poll()

    async def _leave(self) -> BraidError | None:
        """Commits what is processed, and gives all shards back. Returns why the cluster has not confirmed that."""
        self._last_heard = -math.inf
        for shard_id in self._leases:
            self._stop(shard_id)
        timeout = min(self._session, self._transport.settings.timeout)
        failure = None
        async with self._sending:
            if self._has_left:
                return None
            try:
                await self._exchange(timeout, leaves=True)
            except BraidError as error:
                failure = error
            self._follow(v1.ConsumerGroupHeartbeatResponse())
            if failure is not None and failure.reason == "INVALID_ARGUMENT":
                # The progress may be that of a deleted stream with the same name.
                with contextlib.suppress(BraidError):
                    await self._exchange(timeout, leaves=True)
            self._has_left = True
        if failure is not None and self._error is None:
            log.warning("%s could not leave its group, so its shards wait for its session: %s", self.member, failure)
        return failure

    async def _exchange(self, timeout: float, *, may_release: bool = False, leaves: bool = False) -> float:
        """Sends a heartbeat and follows the response. Returns the seconds until the next one."""
        request = v1.ConsumerGroupHeartbeatRequest(leaves=leaves, since_poll_ms=round(self._since_poll() * 1000))
        request.MergeFrom(self._template)
        leases = self._leases
        for lease in leases.values():
            report = lease.report(released=may_release and self._is_releasable(lease), leaves=leaves)
            if report is not None:
                request.progress.append(report)
        if leaves and not request.incarnation:
            request.ClearField("incarnation")  # asking for one would fence the member's successor
        sent = time.monotonic()
        response = await self._transport.call(request, v1.ConsumerGroupHeartbeatResponse, Effect.IDEMPOTENT, timeout)
        if response.HasField("incarnation"):
            self._template.incarnation = response.incarnation
            return await self._exchange(sent + timeout - time.monotonic(), may_release=may_release, leaves=leaves)
        held = {(granted.shard_id, granted.epoch) for granted in response.leases}
        for progress in request.progress:
            leases[progress.shard_id].on_reported(progress, is_listed=(progress.shard_id, progress.epoch) in held)
        if not leaves and not self._closed:
            self._follow(response)
            self._last_heard = sent
        return response.next_ms / 1000

    def _is_releasable(self, lease: Lease) -> bool:
        if not lease.release_wanted or self._rebalancing.awaits_revocation(lease):
            return False
        is_with_application = self._current is not None and self._current_lease is lease
        # A recalled shard is not read until it has a new lease, so the wait for a commit needs the cluster's deadline.
        awaits_commit = lease.processed != lease.returned and not lease.is_recall_withdrawn
        return lease.is_revoked or not (awaits_commit or is_with_application)

    def _follow(self, response: v1.ConsumerGroupHeartbeatResponse) -> None:
        """Starts and stops the shards' readers. Replaces `_leases`, which the application's thread may be reading."""
        leases: dict[str, Lease] = {}
        for granted in response.leases:
            lease = self._leases.get(granted.shard_id)
            if lease is None or lease.epoch != granted.epoch:
                lease = self._begin(granted)
            if granted.release:
                lease.release_wanted = True
                self._stop(granted.shard_id)
            lease.is_recall_withdrawn = lease.release_wanted and not granted.release
            if self._is_releasable(lease) or (lease.processed.is_finished and lease.has_progress):
                self._urgent.set()
            leases[granted.shard_id] = lease
        ended = [lease for lease in self._uncommitted if leases.get(lease.shard_id) is not lease]
        self._uncommitted -= {lease for lease in ended if self._is_stored(lease, lease.returned)}
        for shard_id, lease in self._leases.items():
            if leases.get(shard_id) is not lease:
                self._ended[shard_id] = lease
            if shard_id not in leases:
                self._stop(shard_id)
        self._leases = leases
        self._rebalancing.note_change()
        self._changed.set()

    def _begin(self, granted: v1.ShardLease) -> Lease:
        self._stop(granted.shard_id)
        reader = ShardReader(
            self._transport,
            self._stream,
            granted.shard_id,
            granted.starting_position,
            name=self._template.group_name,
            tip=self._tips.watch(granted.shard_id, granted.group),
            start_offset=granted.next_offset if granted.HasField("next_offset") else None,
        )
        self._start(reader)
        return Lease(granted.shard_id, granted.epoch, is_start_known=reader.start_offset is not None)
