"""Flushes the producers that are still open when the process ends.

Invariant: records that are lost there are named on stderr, and the exit status is 120. Python ends with that status when it
cannot flush its own standard streams. Nothing can be done after a fatal signal or `os._exit`.
"""

from __future__ import annotations

import atexit
import multiprocessing
import os
import sys
import threading
from collections.abc import Callable
from typing import Any, TextIO

from braid._errors import DeliveryError

_STATUS = 120

_flushes: set[Callable[[], None]] = set()
_has_lost_records = False
_has_watcher = False


def register(flush: Callable[[], None]) -> None:
    """`flush` runs when the process ends. It raises `DeliveryError` if records have failed."""
    _flushes.add(flush)
    _start_watcher()


def unregister(flush: Callable[[], None]) -> None:
    _flushes.discard(flush)


def run(flush: Callable[[], None]) -> None:
    """Runs a flush whose error no caller can catch."""
    try:
        flush()
    except DeliveryError as error:
        report(error)


def report(error: DeliveryError) -> None:
    global _has_lost_records
    _has_lost_records = True
    print(f"braid: a producer was not closed: {error}", file=sys.stderr, flush=True)


def _flush_all() -> None:
    while _flushes:
        run(_flushes.pop())


@atexit.register
def _at_exit() -> None:
    _flush_all()
    if _has_lost_records:
        sys.stderr = _FailsLastFlush(sys.stderr)


class _FailsLastFlush:
    """Sets the exit status. `sys.exit` has no effect in an exit handler, and `os._exit` would skip the other handlers."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        self._stream.flush()
        if is_finalizing():
            raise OSError("records were lost")


def _start_watcher() -> None:
    """A forked worker of `multiprocessing` runs no exit handlers. But it waits for its threads."""
    global _has_watcher
    if multiprocessing.parent_process() is not None and not _has_watcher:
        _has_watcher = True
        threading.Thread(target=_watch, name="braid-exit", daemon=False).start()


def _watch() -> None:
    me = threading.current_thread()
    while others := [one for one in threading.enumerate() if one is not me and not one.daemon and one.is_alive()]:
        others[0].join()
    _flush_all()
    if _has_lost_records:
        sys.stdout.flush()
        os._exit(_STATUS)


def _after_fork() -> None:
    """The parent flushes its own producers."""
    global _has_lost_records, _has_watcher
    _flushes.clear()
    _has_lost_records = _has_watcher = False


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
