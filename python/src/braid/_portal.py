"""The thread whose event loop runs all blocking clients of a process."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import threading
from collections.abc import AsyncGenerator, Awaitable, Generator
from typing import Generic, TypeVar

Result = TypeVar("Result")

_starting = threading.Lock()
_loop: asyncio.AbstractEventLoop | None = None
is_forked = False


def run(awaitable: Awaitable[Result]) -> Result:
    """Blocks until the awaitable is done. An interrupt cancels it."""
    loop = _running_loop()
    call = _Call(awaitable)
    try:
        loop.call_soon_threadsafe(call.start)
        return call.result()
    except BaseException:
        loop.call_soon_threadsafe(call.cancel)
        raise


class _Call(Generic[Result]):
    """A task that another thread waits for.

    With a `concurrent.futures.Future`, an interrupt could leave its lock held, which would block the loop for ever.
    """

    _result: Result

    def __init__(self, awaitable: Awaitable[Result]) -> None:
        self._awaitable = awaitable
        self._task: asyncio.Task[Result] | None = None
        self._error: BaseException | None = None
        self._running = threading.Lock()
        self._running.acquire()

    def start(self) -> None:
        self._task = asyncio.create_task(self._wait())
        self._task.add_done_callback(self._on_done)

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def result(self) -> Result:
        self._running.acquire()
        if self._error is not None:
            raise self._error
        return self._result

    async def _wait(self) -> Result:
        return await self._awaitable

    def _on_done(self, task: asyncio.Task[Result]) -> None:
        self._error = concurrent.futures.CancelledError() if task.cancelled() else task.exception()
        if self._error is None:
            self._result = task.result()
        # Freeing a task runs a weak reference's callback. In the caller's thread, that could swallow an interrupt.
        self._task = None
        self._running.release()


def iterate(generator: AsyncGenerator[Result, None]) -> Generator[Result, None, None]:
    try:
        while True:
            yield run(generator.__anext__())
    except StopAsyncIteration:
        return
    finally:
        run(generator.aclose())


def check_not_forked() -> None:
    """Neither this thread nor gRPC's exist in a forked process, so a call there would hang."""
    if is_forked:
        raise RuntimeError('this process was forked after it had used Braid: use the "spawn" start method')


def _running_loop() -> asyncio.AbstractEventLoop:
    global _loop
    check_not_forked()
    with _starting:
        if _loop is None:
            _loop = asyncio.new_event_loop()
            threading.Thread(target=_loop.run_forever, name="braid", daemon=True).start()
        return _loop


def _after_fork() -> None:
    global is_forked
    is_forked = _loop is not None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
