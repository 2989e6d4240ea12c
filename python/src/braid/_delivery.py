"""A record on its way, and its outcome."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Generator, Sequence
from concurrent.futures import Future
from typing import Any, NamedTuple, Union

from braid._errors import BraidError
from braid.v1 import braid_pb2 as v1

Outcome = Union[v1.PutRecordsResultEntry, BraidError]

# Guards the hand-over between `settle` and a thread that starts to wait.
_lock = threading.Lock()


class Ack(NamedTuple):
    """Where a record is stored."""

    shard_id: str
    sequence_number: str


class Delivery:
    """The outcome of one `put`. Await it, or call `result`.

    Most callers never look at it, so it creates a `Future` only when one waits: that costs more than the whole put.
    """

    __slots__ = ("_future", "_outcome")

    def __init__(self) -> None:
        self._outcome: Outcome | None = None
        self._future: Future[None] | None = None

    def done(self) -> bool:
        """Whether `result` would return or raise at once."""
        return self._outcome is not None

    def result(self, timeout: float | None = None) -> Ack:
        """Blocks until the record is on disk in two zones.

        Raises:
            OutcomeUnknownError: The record may be stored.
            BraidError: The record is not stored.
            concurrent.futures.TimeoutError: The record is still on its way after `timeout` seconds.
        """
        if future := self._pending():
            future.result(timeout)
        assert self._outcome is not None
        if isinstance(self._outcome, BraidError):
            raise self._outcome.with_traceback(None)  # the records of a batch share it
        return Ack(self._outcome.shard_id, self._outcome.sequence_number)

    def __await__(self) -> Generator[Any, None, Ack]:
        yield from settled(self).__await__()
        return self.result()

    def _pending(self) -> Future[None] | None:
        with _lock:
            if self._outcome is not None:
                return None
            if self._future is None:
                self._future = Future()
                self._future.set_running_or_notify_cancel()  # a cancelled waiter must not cancel the others
            return self._future


async def settled(delivery: Delivery) -> None:
    """Waits for the outcome, whatever it is."""
    if future := delivery._pending():
        await asyncio.wrap_future(future)


def settle(deliveries: Sequence[Delivery], outcomes: Sequence[Outcome]) -> None:
    with _lock:
        for delivery, outcome in zip(deliveries, outcomes):
            delivery._outcome = outcome
    for delivery in deliveries:
        if delivery._future is not None:
            delivery._future.set_result(None)
