"""Whether a forked process can use Braid.

gRPC's threads run while a process has a channel, and a fork does not copy them: a call in the child would hang. A client
opens its channels at its first call. So a fork is harmless before that call, and after all clients are closed.
"""

from __future__ import annotations

import gc
import os
import weakref

is_broken = False

_open: weakref.WeakSet[object] = weakref.WeakSet()
# gRPC stops its threads only when the closed channels are freed, too.
_alive: weakref.WeakSet[object] = weakref.WeakSet()
_has_garbage = False


def check() -> None:
    if is_broken:
        raise RuntimeError(
            "this process was forked while a Braid client was connected: make the first call after the fork, close the "
            'client before it, or use the "spawn" start method'
        )


def note_opened(channel: object) -> None:
    _open.add(channel)
    _alive.add(channel)


def note_closed(channel: object) -> None:
    global _has_garbage
    _open.discard(channel)
    _has_garbage = True


def _before() -> None:
    global _has_garbage
    if _has_garbage and not _open:
        _has_garbage = False
        gc.collect()


def _in_child() -> None:
    global is_broken
    is_broken = is_broken or bool(_alive)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before, after_in_child=_in_child)
