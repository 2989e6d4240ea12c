"""`inspect.markcoroutinefunction`, also for Python before 3.12."""

from __future__ import annotations

import inspect
import sys
import types
from collections.abc import Callable
from typing import Any, TypeVar, cast

Method = TypeVar("Method", bound=Callable[..., Any])


def returns_coroutine(method: Method) -> Method:
    """Makes a plain method count as an `async def` for `inspect`, and so for frameworks and `unittest.mock`."""
    if sys.version_info >= (3, 12):
        return inspect.markcoroutinefunction(method)
    return cast(Method, _MarkedMethod(method))


class _MarkedMethod:
    """A proxy of a function. Only its `__code__`, which never runs, has the flag of a coroutine."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self.__wrapped__ = method
        self.__doc__ = method.__doc__
        self.__module__ = method.__module__
        self.__code__ = method.__code__.replace(co_flags=method.__code__.co_flags | inspect.CO_COROUTINE)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self.__wrapped__(*args, **kwargs)

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        return self if instance is None else types.MethodType(self, instance)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.__wrapped__, name)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return types.FunctionType
