"""A record on its way, and its outcome."""

from __future__ import annotations

import asyncio
from collections.abc import Generator, Sequence
from concurrent.futures import Future
from typing import Any, NamedTuple, Union

from braid._errors import BraidError
from braid.v1 import braid_pb2 as v1

Outcome = Union[v1.PutRecordsResultEntry, BraidError]


class Ack(NamedTuple):
    """Where a record is stored."""

    shard_id: str
    sequence_number: str


class Delivery:
    """The outcome of one `put`. Await it, or call `result`."""

    # The records of a batch share one future: one for each would cost more than the rest of the put.
    __slots__ = ("_batch", "_index")

    def __init__(self, batch: Future[Sequence[Outcome]], index: int) -> None:
        self._batch = batch
        self._index = index

    def done(self) -> bool:
        """Whether `result` would return or raise at once."""
        return self._batch.done()

    def result(self, timeout: float | None = None) -> Ack:
        """Blocks until the record is on disk in two zones.

        Raises:
            OutcomeUnknownError: The record may be stored.
            BraidError: The record is not stored.
            concurrent.futures.TimeoutError: The record is still on its way after `timeout` seconds.
        """
        outcome = self._batch.result(timeout)[self._index]
        if isinstance(outcome, BraidError):
            raise outcome.with_traceback(None)  # the records of a batch may share it
        return Ack(outcome.shard_id, outcome.sequence_number)

    def __await__(self) -> Generator[Any, None, Ack]:
        if not self.done():
            yield from asyncio.wrap_future(self._batch).__await__()
        return self.result()
