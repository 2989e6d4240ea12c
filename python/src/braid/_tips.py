"""Tells a consumer's readers when their shards grow, with one WatchShards call for its shards in each Raft group.

Invariant: a waiting reader is woken after every change of its shard. While a watch fails, its readers are woken again and
again to look for themselves. So they still get their records, and they report an error that lasts.
"""

from __future__ import annotations

import asyncio

from braid._errors import BraidError, UnavailableError
from braid._tasks import cancel
from braid._transport import Transport, backoff
from braid.v1 import braid_pb2 as v1

# Reads in progress for one Raft group: a group without a leader must not block the others.
_READS_MAX = 32
# Shards that are added together join the watch together.
_DEBOUNCE = 0.02
# Added for each shard to the wait after a failed watch, so that its readers look at most 200 times a second.
_CHECK_INTERVAL = 0.005


class Tips:
    """The watches of one consumer."""

    def __init__(self, transport: Transport, stream: str) -> None:
        self._transport = transport
        self._stream = stream
        self._watches: dict[int, _Watch] = {}

    def watch(self, shard_id: str, group: int) -> Tip:
        """Watches the shard until the result is closed. If the shard moves, the nodes follow it."""
        if group not in self._watches:
            self._watches[group] = _Watch(self._transport, self._stream, group)
        return self._watches[group].add(shard_id)

    async def close(self) -> None:
        await cancel(watch.task for watch in self._watches.values() if watch.task)


class Tip:
    """Where a shard ends."""

    def __init__(self, watch: _Watch, shard_id: str) -> None:
        self.read_permits = watch.read_permits
        self._watch = watch
        self._shard_id = shard_id
        self._next_offset: int | None = None
        self._is_reported = asyncio.Event()

    async def wait_for_change(self, next_offset: int) -> None:
        """Returns when the shard may no longer end at this offset."""
        while True:
            self._watch.start()
            await self._is_reported.wait()
            self._is_reported.clear()
            if self._next_offset != next_offset:
                return

    def report(self, next_offset: int | None) -> None:
        """None: the shard is closed, or the watch has failed."""
        self._next_offset = next_offset
        self._is_reported.set()

    def close(self) -> None:
        self._watch.remove(self._shard_id, self)


class _Watch:
    """Runs only once a reader waits: a consumer that polls or is behind takes no subscription."""

    def __init__(self, transport: Transport, stream: str, group: int) -> None:
        self.read_permits = asyncio.Semaphore(_READS_MAX)
        self.task: asyncio.Task[None] | None = None
        self._transport = transport
        self._stream = stream
        self._group = group
        self._tips: dict[str, Tip] = {}
        self._has_new_shards = False
        self._has_begun = False
        self._failures = 0

    def add(self, shard_id: str) -> Tip:
        tip = self._tips[shard_id] = Tip(self, shard_id)
        self._has_new_shards = True
        # Not before the first event: a steady flow of new shards would starve the others.
        if self._has_begun:
            self._stop()
            self.start()
        return tip

    def remove(self, shard_id: str, tip: Tip) -> None:
        if self._tips.get(shard_id) is tip:
            del self._tips[shard_id]
        if not self._tips:
            self._stop()

    def start(self) -> None:
        if self.task is None or self.task.done():
            self.task = asyncio.create_task(self._run())

    def _stop(self) -> None:
        if self.task is not None:
            self.task.cancel()
        self.task = None
        self._has_begun = False

    async def _run(self) -> None:
        # A single failure is usually a change of leader, and the next watch begins with all tips.
        while True:
            await asyncio.sleep(_DEBOUNCE)
            try:
                await self._follow()
            except BraidError as error:
                self._has_begun = False
                self._failures += 1
                await asyncio.sleep(backoff(self._failures, error.retry_after))
                if self._failures > 1:
                    break
        await asyncio.sleep(_CHECK_INTERVAL * len(self._tips))
        for tip in self._tips.values():
            tip.report(None)

    async def _follow(self) -> None:
        """Passes on the events of one watch, until it ends or lacks a shard."""
        self._has_new_shards = self._has_begun = False
        request = v1.WatchShardsRequest(stream_name=self._stream, group=self._group, shard_ids=self._tips)
        events = self._transport.watch(request)
        try:
            async for event in events:
                self._has_begun = True
                self._failures = 0
                for reported in event.tips:
                    if tip := self._tips.get(reported.shard_id):
                        tip.report(reported.next_offset if reported.HasField("next_offset") else None)
                if self._has_new_shards:
                    return
        finally:
            await events.aclose()
        if not self._has_begun:
            raise UnavailableError("the watch ended before its first event", retryable=True)
