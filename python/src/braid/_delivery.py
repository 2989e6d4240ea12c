"""A record on its way, and its outcome.

The producer does not keep a record's `Delivery`, which would cost CPU time in every step and in the garbage collector.
A record has a ticket instead, and its `Delivery` looks that up when the application asks.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
from bisect import bisect_right
from collections.abc import Callable, Generator, Sequence
from itertools import accumulate, count, repeat
from typing import Any, NamedTuple, Union

from braid import _fork, _threads
from braid._errors import BraidError
from braid._log import log
from braid._sequence import sequence_numbers, shard_id
from braid.v1 import braid_pb2 as v1


class Ack(NamedTuple):
    """Where a record is stored."""

    shard_id: str
    sequence_number: str


class Acks:
    """The positions of a call's records, as the runs of a response."""

    def __init__(self, runs: Sequence[v1.AppendRun]) -> None:
        self._runs = runs
        self._starts = [0, *accumulate(run.count for run in runs)]

    def __len__(self) -> int:
        return self._starts[-1]

    def __getitem__(self, index: int) -> Ack:
        nth = bisect_right(self._starts, index) - 1
        first = self._runs[nth].first
        numbers = sequence_numbers(first, first.offset + index - self._starts[nth], first.arrival_s)
        return Ack(shard_id(first.shard_index), next(numbers))


Outcome = Union[Acks, list[Ack], BraidError]


class Ledger:
    """The outcomes of records that were put at about the same time. Only `loop` resolves them; any thread may look."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        # What to call when a ticket has its outcome.
        self.callbacks: dict[int, list[Callable[[], object]]] = {}
        self._resolved: list[tuple[list[int], Outcome, int]] = []
        self._by_ticket: dict[int, tuple[Outcome, int]] = {}
        self._indexed = 0

    def resolve(self, tickets: list[int], outcome: Outcome, first_index: int) -> None:
        """The tickets' acknowledgements are those of `outcome` from `first_index` on."""
        self._resolved.append((tickets, outcome, first_index))
        if self.callbacks:
            for ticket in tickets:
                for callback in self.callbacks.pop(ticket, ()):
                    _call_back(callback)

    def find(self, ticket: int) -> tuple[Outcome, int] | None:
        # Racing threads may repeat each other's work, but none skips any.
        start = self._indexed
        for end, (tickets, outcome, first_index) in enumerate(self._resolved[start:], start + 1):
            self._by_ticket.update(zip(tickets, zip(repeat(outcome), count(first_index))))
            self._indexed = end
        return self._by_ticket.get(ticket)

    def when_done(self, ticket: int, wake: Callable[[], object]) -> None:
        _fork.check()
        self.loop.call_soon_threadsafe(self._add_waiter, ticket, wake)

    def _add_waiter(self, ticket: int, wake: Callable[[], object]) -> None:
        if self.find(ticket):
            wake()
        else:
            self.callbacks.setdefault(ticket, []).append(wake)


def _call_back(callback: Callable[[], object]) -> None:
    try:
        callback()
    except (Exception, SystemExit):  # noqa: BLE001 - `sys.exit` would end the thread of all blocking clients
        log.exception("an on_delivery callback failed")


class Delivery:
    """The outcome of one `put`. Await it, or call `result`."""

    __slots__ = ("_ledger", "_ticket")

    _ledger: Ledger
    _ticket: int

    def done(self) -> bool:
        """Whether `result` would return or raise at once."""
        return self._ledger.find(self._ticket) is not None

    def result(self, timeout: float | None = None) -> Ack:
        """Blocks until the record is on disk in two zones.

        Raises:
            OutcomeUnknownError: The record may be stored.
            BraidError: The record is not stored.
            concurrent.futures.TimeoutError: The record is still on its way after `timeout` seconds.
        """
        if timeout != 0 and not self.done():
            if asyncio._get_running_loop() is self._ledger.loop:
                raise RuntimeError("result() would block the event loop that sends the record: await the delivery")
            latch = _threads.new_latch()
            self._ledger.when_done(self._ticket, latch.set)
            latch.wait(timeout)
        found = self._ledger.find(self._ticket)
        if found is None:
            raise concurrent.futures.TimeoutError(f"the record is still on its way after {timeout:g} s")
        outcome, index = found
        if isinstance(outcome, BraidError):
            raise outcome.with_traceback(None)  # several records may share it
        return outcome[index]

    def __await__(self) -> Generator[Any, None, Ack]:
        if not self.done():
            # Through this kind of future, any event loop can wait.
            done: concurrent.futures.Future[None] = concurrent.futures.Future()
            done.set_running_or_notify_cancel()
            self._ledger.when_done(self._ticket, lambda: done.set_result(None))
            yield from asyncio.wrap_future(done).__await__()
        return self.result()
