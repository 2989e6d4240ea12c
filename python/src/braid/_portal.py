"""The thread whose event loop runs all blocking clients of a process.

Invariant: a caller holds no lock that this thread or another caller needs. So a signal handler may call Braid while the
interrupted code does, and an interrupt leaves nothing locked.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from typing import Generic, TypeVar

from braid import _fork, _threads
from braid._log import Relay

Result = TypeVar("Result")

# The loop applies a call's timeout. The caller gives up this much later, in case a callback blocks the loop.
_GRACE = 1.0

# By process id, because a fork does not copy the thread.
_loops: dict[int, asyncio.AbstractEventLoop] = {}


def run(
    awaitable: Awaitable[Result], timeout: float | None = None, *, undo: Callable[[Result], object] | None = None
) -> Result:
    """Blocks until the awaitable is done. An interrupt cancels it; if that is too late, the loop calls `undo`."""
    try:
        loop = _running_loop()
    except (RuntimeError, OSError):
        if asyncio.iscoroutine(awaitable):
            awaitable.close()  # otherwise Python warns that it was never awaited
        raise
    return run_in(loop, awaitable, timeout, undo)


def run_in(
    loop: asyncio.AbstractEventLoop,
    awaitable: Awaitable[Result],
    timeout: float | None = None,
    undo: Callable[[Result], object] | None = None,
) -> Result:
    """The same in any loop that another thread runs."""
    call = _Call(awaitable, undo)
    try:
        loop.call_soon_threadsafe(call.start)
        return call.result(None if timeout is None else max(timeout, 0) + _GRACE)
    except BaseException:
        loop.call_soon_threadsafe(call.cancel)
        raise


class _Call(Generic[Result]):
    """A task that another thread waits for."""

    def __init__(self, awaitable: Awaitable[Result], undo: Callable[[Result], object] | None) -> None:
        self._awaitable = awaitable
        self._undo = undo
        self._task: asyncio.Task[None] | None = None
        self._results: list[Result] = []
        self._error: BaseException | None = None
        self._done = _threads.new_latch()

    def start(self) -> None:
        self._task = asyncio.create_task(self._wait())
        self._task.add_done_callback(self._on_done)

    def cancel(self) -> None:
        if self._results and self._undo is not None:
            self._undo(self._results[0])
        elif self._task is not None:
            self._task.cancel()

    def result(self, timeout: float | None) -> Result:
        if not self._done.wait(timeout):
            raise TimeoutError("Braid's event loop does not respond: does an on_delivery callback block it?")
        if self._error is not None:
            raise self._error
        return self._results[0]

    async def _wait(self) -> None:
        self._results.append(await self._awaitable)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._error = concurrent.futures.CancelledError() if task.cancelled() else task.exception()
        if inspect.iscoroutine(self._awaitable):
            self._awaitable.close()  # a task that is cancelled before its first step has never awaited it
        # Freeing a task runs a weak reference's callback. In the caller's thread, that could swallow an interrupt.
        self._task = None
        self._done.set()


def iterate(generator: AsyncGenerator[Result, None]) -> Generator[Result, None, None]:
    try:
        while True:
            yield run(generator.__anext__())
    except StopAsyncIteration:
        return
    finally:
        run(generator.aclose())


def _running_loop() -> asyncio.AbstractEventLoop:
    _fork.check()
    loop = _loops.get(os.getpid()) or _start_loop()
    if asyncio._get_running_loop() is loop:
        raise RuntimeError("this call would wait for the thread that makes it: an on_delivery callback must not block")
    return loop


def _start_loop() -> asyncio.AbstractEventLoop:
    """Several callers may race. The threads of the losers end at once."""
    relay = Relay()
    started = _threads.new_latch()
    errors: list[OSError] = []

    def run_loop() -> None:
        relay.adopt_thread()
        try:
            # In this thread, because gevent ties a selector to the thread that creates it.
            loop = asyncio.new_event_loop()
            winner = _loops.setdefault(os.getpid(), loop)
        except OSError as error:
            errors.append(error)
            return
        finally:
            started.set()
        if winner is loop:
            loop.run_forever()
        loop.close()

    relay.start()
    _threads.start(run_loop, "braid")
    started.wait(None)
    if errors:
        raise errors[0]
    return _loops[os.getpid()]
