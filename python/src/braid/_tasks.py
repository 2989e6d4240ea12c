"""Structured concurrency for Python 3.9, which has neither `asyncio.timeout` nor `TaskGroup`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")


async def wait_for(awaitable: Awaitable[Result], timeout: float | None) -> Result:
    """Like `asyncio.wait_for`, which before Python 3.12 swallows a cancellation that coincides with the result."""
    task = asyncio.ensure_future(awaitable)
    try:
        await asyncio.wait([task], timeout=timeout)
        if not task.done():
            raise asyncio.TimeoutError
        return task.result()
    finally:
        if not task.cancel() and not task.cancelled():
            task.exception()  # otherwise asyncio logs it as never retrieved


async def wait_for_event(event: asyncio.Event, timeout: float | None) -> bool:
    """Returns whether the event was set in time."""
    try:
        return await wait_for(event.wait(), timeout)
    except asyncio.TimeoutError:
        return False


async def map_concurrently(function: Callable[[Item], Awaitable[Result]], items: Iterable[Item]) -> list[Result]:
    """Applies `function` to 16 items at a time. The first error cancels the rest."""
    permits = asyncio.Semaphore(16)

    async def apply(item: Item) -> Result:
        async with permits:
            return await function(item)

    tasks = [asyncio.create_task(apply(item)) for item in items]
    try:
        return await asyncio.gather(*tasks)
    finally:
        await cancel(tasks)


async def cancel(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Cancels the tasks and waits until they have ended."""
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
