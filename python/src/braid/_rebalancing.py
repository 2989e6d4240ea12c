"""Which shards the application of a group member believes it holds, and the callbacks that tell it of a change."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from braid._leases import Lease

ShardCallback = Callable[[list[str]], object]


@dataclass
class Notice:
    """One call of a callback, for the application's thread to make. An interrupted call is repeated; a failed one is not."""

    callback: ShardCallback | None
    leases: list[Lease]
    is_revocation: bool
    is_running: bool = False
    is_done: bool = False

    def run(self) -> None:
        try:
            self._begin()
            self.is_done = True
        except Exception:
            self.is_done = True
            raise
        finally:
            self.is_running = False

    async def run_async(self) -> None:
        try:
            if inspect.isawaitable(result := self._begin()):
                await result
            self.is_done = True
        except Exception:
            self.is_done = True
            raise
        finally:
            self.is_running = False

    def _begin(self) -> object:
        self.is_running = True
        return self.callback and self.callback(sorted(lease.shard_id for lease in self.leases))


class Rebalancing:
    """Invariant: each lease is announced at most once, and revoked once if it was announced."""

    def __init__(self, on_assign: ShardCallback | None, on_revoke: ShardCallback | None) -> None:
        self._on_assign = on_assign
        self._on_revoke = on_revoke
        self._announced: dict[str, Lease] = {}
        self._notice: Notice | None = None
        self._has_changes = False

    @property
    def is_in_callback(self) -> bool:
        return self._notice is not None and self._notice.is_running

    def note_change(self) -> None:
        self._has_changes = self._on_assign is not None or self._on_revoke is not None

    def awaits_revocation(self, lease: Lease) -> bool:
        """Whether `on_revoke` has yet to run for it."""
        is_announced = self._announced.get(lease.shard_id) is lease or (self._notice and lease in self._notice.leases)
        return self._on_revoke is not None and bool(is_announced)

    def finish_notice(self, *, is_closing: bool) -> list[Lease]:
        """Applies a notice that the application has got. Returns the leases for which `on_revoke` has run."""
        notice = self._notice
        # The callback itself, or a signal handler that interrupts it, may close the member.
        if notice is None or not (notice.is_done or (is_closing and notice.is_running)):
            return []
        self._notice = None
        if not notice.is_revocation:
            self._announced.update((lease.shard_id, lease) for lease in notice.leases)
            return []
        for lease in notice.leases:
            del self._announced[lease.shard_id]
        return notice.leases if notice.callback else []

    def next_notice(self, leases: Mapping[str, Lease]) -> Notice | None:
        """Compares `leases` with what the application knows. Revocations come first."""
        if self._notice is None and self._has_changes:
            kept = {shard_id: lease for shard_id, lease in leases.items() if not lease.release_wanted}
            revoked = [lease for shard_id, lease in self._announced.items() if kept.get(shard_id) is not lease]
            assigned = [lease for shard_id, lease in kept.items() if shard_id not in self._announced]
            if revoked:
                self._notice = Notice(self._on_revoke, revoked, is_revocation=True)
            elif assigned:
                self._notice = Notice(self._on_assign, assigned, is_revocation=False)
            else:
                self._has_changes = False
        return self._notice

    def last_notice(self) -> Notice | None:
        """Revokes all shards, for `close`."""
        self._notice = None
        self.note_change()
        return self.next_notice({})
