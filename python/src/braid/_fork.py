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
_THREAD_NAMES = {"grpc_global_tim", "grpc_shutdown", "event_engine", "lifeguard"}
_COLLECTIONS_MAX = 5

is_broken = False

_open: weakref.WeakSet[object] = weakref.WeakSet()
_has_connected = False
# Only Linux with glibc shows the names of gRPC's threads.
_sees_threads = False
_has_waited = False
_had_stopped_at_fork = False


def check() -> None:
    if is_broken:
        raise RuntimeError(
            "this process was forked while a Braid client was connected, or gRPC's threads still ran: make the first call "
            'after the fork, close all gRPC clients before it (with glibc), or use the "spawn" start method'
        )


def note_opened(channel: object) -> None:
    global _has_connected, _has_waited
    _open.add(channel)
    _has_connected, _has_waited = True, False


def note_closed(channel: object) -> None:
    global _sees_threads
    _sees_threads = _sees_threads or _is_grpc_running()
    _open.discard(channel)


def _before() -> None:
    global _has_waited, _had_stopped_at_fork
    if _open or not _sees_threads:
        _had_stopped_at_fork = False
        return
    if not _has_waited:
        _wait_for_grpc_to_stop()
        _has_waited = True
    _had_stopped_at_fork = not _is_grpc_running()


def _in_child() -> None:
    global is_broken
    if _open or (_has_connected and not _had_stopped_at_fork):
        is_broken = True


def _wait_for_grpc_to_stop() -> None:
    deadline = time.monotonic() + _STOP_TIMEOUT
    rounds = 0
    while not _open and _is_grpc_running() and time.monotonic() < deadline:
        if rounds < _COLLECTIONS_MAX:
            gc.collect()  # gRPC begins to stop when its closed channels are freed
        _threads.original("time", "sleep")(min(0.001 * 4**rounds, 0.1))
        rounds += 1


def _is_grpc_running() -> bool:
    try:
        return any(_name(thread) in _THREAD_NAMES for thread in Path("/proc/self/task").iterdir())
    except FileNotFoundError:
        return False


def _name(thread: Path) -> str:
    try:
        return (thread / "comm").read_text(errors="replace").strip()
    except OSError:  # it has just ended
        return ""


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before, after_in_child=_in_child)
