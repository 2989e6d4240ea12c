"""Whether a forked process can use Braid.

gRPC's threads run while a process has a channel, and a fork does not copy them: a call in the child would hang or crash. A
client opens its channels at its first call. So a fork is harmless before that call, and once those threads have ended.
"""

from __future__ import annotations

import gc
import os
import time
import weakref
from pathlib import Path

from braid import _threads

# gRPC's threads end in the background, within milliseconds, unless another library of the process uses them.
_STOP_TIMEOUT = 2.0
_THREAD_NAMES = ("grpc", "event_engine", "lifeguard")
_THREADS = Path("/proc/self/task")

is_broken = False

_open: weakref.WeakSet[object] = weakref.WeakSet()
_has_threads = False
_has_waited = False


def check() -> None:
    if is_broken:
        raise RuntimeError(
            "this process was forked while a Braid client was connected, or gRPC's threads still ran: make the first call "
            'after the fork, close all gRPC clients before it (on Linux), or use the "spawn" start method'
        )


def note_opened(channel: object) -> None:
    global _has_threads, _has_waited
    _open.add(channel)
    _has_threads, _has_waited = True, False


def note_closed(channel: object) -> None:
    _open.discard(channel)


def _before() -> None:
    global _has_threads, _has_waited
    # Only Linux shows whether the threads have ended.
    if not _has_threads or _open or not _THREADS.is_dir():
        return
    if not _has_waited:
        _has_waited = True
        _wait_for_grpc_to_stop()
    _has_threads = _is_grpc_running()


def _in_child() -> None:
    global is_broken
    is_broken = is_broken or _has_threads


def _wait_for_grpc_to_stop() -> None:
    deadline = time.monotonic() + _STOP_TIMEOUT
    pause = 0.001
    while _is_grpc_running() and time.monotonic() < deadline:
        gc.collect()  # gRPC begins to stop when its closed channels are freed
        _threads.original("time", "sleep")(pause)
        pause = min(2 * pause, 0.1)


def _is_grpc_running() -> bool:
    return any(_name(thread).startswith(_THREAD_NAMES) for thread in _THREADS.iterdir())


def _name(thread: Path) -> str:
    try:
        return (thread / "comm").read_text(errors="replace")
    except OSError:  # it has just ended
        return ""


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before, after_in_child=_in_child)
