"""The lifetime of producers and consumers: opened by `await` or `async with`, closed with their client at the latest."""

from __future__ import annotations

import abc
import functools
from collections.abc import Awaitable, Callable, Generator
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from braid._transport import Transport

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Self

    Arguments = ParamSpec("Arguments")


class Handle(abc.ABC):
    """Owns background tasks that use a client's connections."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        transport.handles.add(self)

    @abc.abstractmethod
    async def close(self) -> None:
        """Finishes pending work and stops the background tasks. After a cancelled call, the next one continues."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


Opened = TypeVar("Opened", bound=Handle)


class Opening(Generic[Opened]):
    """A handle that is not open yet. Use it with `await` or `async with`."""

    def __init__(self, opening: Awaitable[Opened]) -> None:
        self._opening = opening

    def __await__(self) -> Generator[Any, None, Opened]:
        return self._opening.__await__()

    async def __aenter__(self) -> Opened:
        self._handle = await self._opening
        return self._handle

    async def __aexit__(self, *exception: object) -> None:
        await self._handle.close()


def opens(function: Callable[Arguments, Awaitable[Opened]]) -> Callable[Arguments, Opening[Opened]]:
    """Lets callers write `async with function()`, besides `await function()`."""

    @functools.wraps(function)
    def wrapper(*args: Arguments.args, **kwargs: Arguments.kwargs) -> Opening[Opened]:
        return Opening(function(*args, **kwargs))

    return wrapper
