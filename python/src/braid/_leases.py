"""A group member's progress in one shard. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from braid._sequence import next_offset
from braid.v1 import braid_pb2 as v1


class Mark(NamedTuple):
    """A point in a shard. Later ones compare as greater."""

    next_offset: int = 0
    is_finished: bool = False
    position: str = ""

    @classmethod
    def after(cls, position: str) -> Mark:
        return cls(next_offset(position), position=position) if position else cls()


_BEGINNING = Mark()


@dataclass(eq=False)
class Lease:
    """Invariant: committed <= processed <= returned."""

    shard_id: str
    epoch: int
    returned: Mark = _BEGINNING
    processed: Mark = _BEGINNING
    committed: Mark = _BEGINNING
    # Where the first read began, until the group knows it. It lets a later holder count what retention has removed.
    start_offset: int | None = None
    is_start_known: bool = False
    release_wanted: bool = False
    # The cluster has asked for the shard, but no longer does. So it will not take the shard by force either.
    is_recall_withdrawn: bool = False
    # `on_revoke` has run, so the application has given up what it has not committed.
    is_revoked: bool = False

    @property
    def has_progress(self) -> bool:
        return self.processed > self.committed

    def on_returned(self, position: str, *, end_of_shard: bool) -> None:
        self.returned = max(self.returned, Mark.after(position))._replace(is_finished=end_of_shard)

    def covering(self, mark: Mark) -> Mark:
        """What a commit up to `mark` covers: after the last record, also the shard's end."""
        return self.returned if mark.next_offset == self.returned.next_offset else mark

    def has_committed(self, mark: Mark) -> bool:
        """Whether the cluster has confirmed the position, so that no record before it comes again."""
        return self.committed.next_offset >= mark.next_offset

    def report(self, *, released: bool, leaves: bool) -> v1.ShardProgress | None:
        """What a heartbeat has to say about the shard, if anything."""
        # Finishing and releasing end the lease, and only a lease that is still listed confirms the position.
        may_end = leaves or self.has_committed(self.processed)
        if not (released or self.has_progress or self.start_offset is not None):
            return None
        return v1.ShardProgress(
            shard_id=self.shard_id,
            epoch=self.epoch,
            sequence_number=self.processed.position,
            finished=self.processed.is_finished and may_end,
            released=released and may_end,
            start_offset=self.start_offset,
        )

    def on_reported(self, progress: v1.ShardProgress, *, is_listed: bool) -> None:
        """`is_listed`: the response still has this lease. The cluster silently ignores a former holder's position."""
        if is_listed:
            self.committed = Mark.after(progress.sequence_number)._replace(is_finished=progress.finished)
        if progress.HasField("start_offset"):
            self.start_offset = None
