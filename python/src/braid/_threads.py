"""The operating system's threads, also in a process where gevent has replaced `threading` with greenlets.

gRPC's poller blocks in C, so as a greenlet it would stop all others. An event loop in a greenlet would make every other
greenlet seem to run in asyncio. So both get real threads, and a greenlet that waits for them yields to gevent's hub.
"""

from __future__ import annotations

import importlib
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


def start(target: Callable[[], object], name: str) -> None:
    """Runs `target` in a daemon thread."""
    eventlet = sys.modules.get("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        raise RuntimeError("Braid does not work with eventlet's monkey patches: use gevent or threads")
    if _is_patched():
        _NativeThread(target).start()
    else:
        threading.Thread(target=target, name=name, daemon=True).start()


def original(module: str, name: str) -> Any:
    """An item of the standard library, as it is without gevent."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original(module, name) if monkey else getattr(importlib.import_module(module), name)


class Latch:
    """One thread waits until another has called `set`, once.

    With a `threading.Event` or a `concurrent.futures.Future`, an interrupt or a signal handler could find the waiter
    holding their lock, and the other thread would then block for ever.
    """

    def __init__(self) -> None:
        self._lock = _allocate_lock()
        self._lock.acquire()

    def set(self) -> None:
        self._lock.release()

    def wait(self, timeout: float | None) -> bool:
        is_unbounded = timeout is None or timeout > threading.TIMEOUT_MAX
        return bool(self._lock.acquire(timeout=-1 if is_unbounded else max(timeout or 0, 0)))


def new_latch() -> Latch:
    """A latch for the calling thread or greenlet to wait on."""
    if not _is_patched():
        return Latch()
    gevent = sys.modules["gevent"]
    # A signal handler may run in the hub, which has nothing to yield to.
    return Latch() if gevent.getcurrent() is gevent.get_hub() else _GreenLatch(gevent.get_hub())


@contextmanager
def native_grpc_poller() -> Iterator[None]:
    """Opening a channel may start the poller of grpc.aio. gRPC has no option for its kind of thread."""
    if not _is_patched():
        yield
        return
    cygrpc: Any = importlib.import_module("grpc._cython.cygrpc")
    if not hasattr(cygrpc, "threading"):
        raise RuntimeError("this version of grpcio does not work with gevent's monkey patches: use threads")
    cygrpc.threading = _NativeThreading()
    try:
        yield
    finally:
        cygrpc.threading = threading


def _is_patched() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


_allocate_lock = original("_thread", "allocate_lock")


class _GreenLatch(Latch):
    def __init__(self, hub: Any) -> None:
        self._hub = hub
        self._event = importlib.import_module("gevent.event").Event()

    def set(self) -> None:
        self._hub.loop.run_callback_threadsafe(self._event.set)

    def wait(self, timeout: float | None) -> bool:
        # Without a timer, a hub that has no other work would take the wait for a deadlock.
        return bool(self._event.wait(threading.TIMEOUT_MAX if timeout is None else min(timeout, threading.TIMEOUT_MAX)))


class _NativeThread:
    """As much of `threading.Thread` as gRPC uses."""

    def __init__(self, target: Callable[[], object], **options: object) -> None:
        self._target = target
        self._ended = Latch()

    def start(self) -> None:
        original("_thread", "start_new_thread")(self._run, ())

    def join(self, timeout: float | None = None) -> None:
        if self._ended.wait(timeout):
            self._ended.set()  # for the next call

    def _run(self) -> None:
        try:
            self._target()
        finally:
            self._ended.set()


class _NativeThreading:
    Thread = _NativeThread

    def __getattr__(self, name: str) -> Any:
        return getattr(threading, name)
