"""The logger "braid", and how the thread of `_portal` logs.

Invariant: that thread takes none of logging's locks. Their holder may be waiting for it: `dictConfig` holds the module's
lock while a handler opens a producer, and a handler holds its own while it flushes one.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import functools
import logging
import queue

from braid import _threads

log = logging.getLogger("braid")

# All that are used on that thread.
_LOGGERS = [log, *map(logging.getLogger, ("asyncio", "grpc._cython.cygrpc", "grpc.aio._call"))]
# While a handler is stuck, further records are dropped.
_BACKLOG_MAX = 10_000


class Relay(logging.Filter):
    """Hands the log records of one event loop to a thread of their own."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self._loop = loop
        self._records: queue.SimpleQueue[logging.LogRecord] = _threads.original("queue", "SimpleQueue")()

    def start(self) -> None:
        for logger in _LOGGERS:
            vars(logger)["isEnabledFor"] = functools.partial(_is_enabled, logger)
            logger.filters.insert(0, self)
        _threads.start(self._run, "braid-log")
        atexit.register(self._drain)

    def filter(self, record: logging.LogRecord) -> bool:
        if asyncio._get_running_loop() is not self._loop:
            return True
        if self._records.qsize() < _BACKLOG_MAX:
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
