"""The thread whose event loop runs all blocking clients of a process."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, Awaitable, Generator
from typing import TypeVar

Result = TypeVar("Result")

_starting = threading.Lock()
_loop: asyncio.AbstractEventLoop | None = None
is_forked = False


def run(awaitable: Awaitable[Result]) -> Result:
    """Blocks until the awaitable is done. An interrupt cancels it."""

    async def wait() -> Result:
        return await awaitable

    loop = _running_loop()
    future = asyncio.run_coroutine_threadsafe(wait(), loop)
    try:
        return future.result()
    finally:
        future.cancel()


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
