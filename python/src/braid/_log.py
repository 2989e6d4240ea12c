"""The logger "braid", and how the thread of `_portal` logs.

Invariant: that thread takes none of logging's locks. Their holder may be waiting for it: `dictConfig` holds the module's
lock while a handler opens a producer, and a handler holds its own while it flushes one.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import logging
import os
import queue

from braid import _threads

log = logging.getLogger("braid")

# All that are used on that thread.
_LOGGERS = [log, *map(logging.getLogger, ("asyncio", "grpc._cython.cygrpc", "grpc.aio._call"))]
# While a handler is stuck, further records are dropped.
_BACKLOG_MAX = 10_000


class Relay(logging.Filter):
    """Hands the log records of one thread to another."""

    def __init__(self) -> None:
        super().__init__()
        self._get_ident = _threads.original("_thread", "get_ident")
        # With the process id, because a fork reuses the ids of its parent's threads.
        self._thread: tuple[int, int] | None = None
        self._records: queue.SimpleQueue[logging.LogRecord] = _threads.original("queue", "SimpleQueue")()

    def start(self) -> None:
        for logger in _LOGGERS:
            vars(logger)["isEnabledFor"] = functools.partial(_is_enabled, logger)
            logger.filters.insert(0, self)
        _threads.start(self._run, "braid-log")
        atexit.register(self._drain)

    def adopt_thread(self) -> None:
        """Relays the records of the calling thread from now on."""
        self._thread = (os.getpid(), self._get_ident())

    def filter(self, record: logging.LogRecord) -> bool:
        if (os.getpid(), self._get_ident()) != self._thread:
            return True
        # gRPC has a debug message for every call. With a handler that writes to Braid, each would cause the next.
        is_wanted = record.name == log.name or record.levelno > logging.DEBUG
        if is_wanted and self._records.qsize() < _BACKLOG_MAX:
            self._records.put(record)
        return False

    def _run(self) -> None:
        while True:
            _handle(self._records.get())

    def _drain(self) -> None:
        with contextlib.suppress(queue.Empty):
            while True:
                _handle(self._records.get_nowait())


def _is_enabled(logger: logging.Logger, level: int) -> bool:
    """`Logger.isEnabledFor` without its cache, which needs the module's lock."""
    return not logger.disabled and level > logger.manager.disable and level >= logger.getEffectiveLevel()


def _handle(record: logging.LogRecord) -> None:
    try:
        logging.getLogger(record.name).handle(record)
    except Exception:  # noqa: BLE001 - a faulty handler must not end the relay
        logging.Handler().handleError(record)
