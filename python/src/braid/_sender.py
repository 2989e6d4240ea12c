"""Sends one call of a producer, and acknowledges the records that it has stored.

Invariant: an idempotent producer repeats a call in doubt as it was, with the same numbers. The cluster appends what is
missing, and finds the rest. All other retries are up to `_lanes`.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import time
from collections.abc import Callable

from braid import _metadata, _slices
from braid._delivery import Ack, Acks
from braid._errors import BraidError, OutcomeUnknownError, after_unknown_outcome, record_error
from braid._lanes import Call
from braid._runs import Run
from braid._sequence import shard_id
from braid._transport import FALLBACK_TIME, Effect, Transport, backoff
from braid.v1 import braid_pb2 as v1

Errors = dict[Run, BraidError]

# The most records in a call of PutRecords, or in one with numbers; and in any other call.
_PUT_RECORDS_MAX = 500
_APPEND_RECORDS_MAX = 10_000


class Session:
    """A run of an idempotent producer: its epoch and its next record number."""

    def __init__(self, transport: Transport, request: v1.OpenProducerRequest, opened: v1.OpenProducerResponse) -> None:
        self.name = request.producer
        self.opened = opened
        self.epoch = opened.epoch
        self._next_number = max((stored.number for stored in opened.stored), default=0) + 1
        self._transport = transport
        self._request = request
        self._reopening = asyncio.Lock()

    @classmethod
    async def open(cls, transport: Transport, stream: str, name: str) -> Session:
        """Fences all earlier runs."""
        request = v1.OpenProducerRequest(stream_name=stream, producer=name)
        return cls(transport, request, await transport.call(request, v1.OpenProducerResponse, Effect.IDEMPOTENT))

    def take_numbers(self, count: int) -> range:
        self._next_number += count
        return range(self._next_number - count, self._next_number)

    async def renew(self, epoch: int, reasons: set[str | None], deadline: float) -> bool:
        """Returns whether a call with `epoch`, which failed for these reasons, can succeed with a newer one."""
        # The lock also makes a call wait that another call's reopening has fenced.
        async with self._reopening:
            if "PRODUCER_FORGOTTEN" in reasons and self.epoch == epoch:
                timeout = deadline - time.monotonic()
                opened = await self._transport.call(self._request, v1.OpenProducerResponse, Effect.IDEMPOTENT, timeout)
                self.epoch = opened.epoch
            return self.epoch != epoch


class Transfer:
    """A call with its request. It outlives a cancelled task, so that another can continue."""

    def __init__(self, call: Call, stream: str, session: Session | None) -> None:
        self.call = call
        self.records = sum(part.records for part in call.slices)
        self.request = v1.AppendSlicesRequest(stream_name=stream)
        # An attempt has begun, and has not ended.
        self.is_unanswered = False
        for part in call.slices:
            records = b"".join([run.encoded() for run in part.runs])
            self.request.slices.add(shard_index=part.lane.route.shard_index, records=records)
        if session is not None:
            self._number(session)

    def runs(self) -> list[Run]:
        return [run for part in self.call.slices for run in part.runs]

    def errors(self, error: BraidError) -> Errors:
        """The same error for each run that is not acknowledged."""
        return {run: error for run in self.runs() if not run.is_done}

    def split(self) -> list[Run]:
        """Gives each record a run of its own, so that their outcomes can differ."""
        for part in self.call.slices:
            part.runs = [single for run in part.runs for single in run.singles()]
        return self.runs()

    def _number(self, session: Session) -> None:
        request = self.request
        request.producer.name = session.name
        for route in (part.lane.route for part in self.call.slices):
            request.producer.hash_key_ranges.add(starting_hash_key=str(route.start), ending_hash_key=str(route.end))
        for run in self.runs():
            if run.is_import:
                request.numbers.extend(run.tickets())
                request.bookmarks.extend(run.bookmarks())
            else:
                request.numbers.extend(session.take_numbers(len(run)))


class Sender:
    """`on_stale` is called when a response suggests that shards were split, merged or moved."""

    def __init__(self, transport: Transport, session: Session | None, on_stale: Callable[[], None]) -> None:
        self._transport = transport
        self._session = session
        self._on_stale = on_stale
        self._fallback_until = -math.inf
        # By Raft group: the last leader that a node has named.
        self._leaders: dict[int, str] = {}

    def records_max(self) -> int:
        return _PUT_RECORDS_MAX if self._session or self._falls_back() else _APPEND_RECORDS_MAX

    async def send(self, transfer: Transfer) -> Errors:
        """Returns the errors of the records that are not stored. Those of an idempotent producer in doubt are final."""
        session, attempts = self._session, itertools.count(1)
        while True:
            if session:
                transfer.request.producer.epoch = session.epoch
            errors = await self._attempt(transfer)
            for run, error in errors.items():
                run.is_in_doubt |= isinstance(error, OutcomeUnknownError)
            if session is None or not errors:
                return errors
            is_in_doubt = any(run.is_in_doubt for run in errors)
            may_repeat = await self._renew(session, transfer, errors)
            may_repeat |= is_in_doubt and any(error.retryable for error in errors.values())
            wait = backoff(next(attempts), max(error.retry_after for error in errors.values()))
            if not may_repeat or time.monotonic() + wait >= transfer.call.deadline:
                return {run: after_unknown_outcome(why) if run.is_in_doubt else why for run, why in errors.items()}
            await asyncio.sleep(wait)

    async def _renew(self, session: Session, transfer: Transfer, errors: Errors) -> bool:
        reasons = {error.reason for error in errors.values()}
        if not reasons & {"PRODUCER_FORGOTTEN", "PRODUCER_FENCED"}:
            return False
        try:
            return await session.renew(transfer.request.producer.epoch, reasons, transfer.call.deadline)
        except BraidError as error:
            return error.retryable

    async def _attempt(self, transfer: Transfer) -> Errors:
        if transfer.is_unanswered:
            transfer.is_unanswered = False
            return transfer.errors(OutcomeUnknownError("the producer stopped before a node responded", retryable=True))
        transfer.is_unanswered = True
        try:
            errors = self._acknowledge(transfer, await self._exchange(transfer))
        except BraidError as error:
            errors = transfer.errors(error)
        transfer.is_unanswered = False
        return errors

    def _falls_back(self) -> bool:
        return time.monotonic() < self._fallback_until

    async def _exchange(self, transfer: Transfer) -> Acks | list[Ack | BraidError]:
        """Returns each record's outcome."""
        if not self._falls_back():
            try:
                return await self._append_slices(transfer)
            except BraidError as error:
                if error.reason != "UNSUPPORTED":
                    raise
                self._fallback_until = time.monotonic() + FALLBACK_TIME
        if transfer.records > _PUT_RECORDS_MAX:
            raise BraidError("the node lacks AppendSlices", reason="UNSUPPORTED", retryable=True)
        timeout = transfer.call.deadline - time.monotonic()
        response = await self._transport.attempt(
            _to_put_records(transfer.request), v1.PutRecordsResponse, Effect.ONCE, timeout
        )
        return [record_error(result) or Ack(result.shard_id, result.sequence_number) for result in response.records]

    async def _append_slices(self, transfer: Transfer) -> Acks | list[Ack | BraidError]:
        call = transfer.call
        # After a failure, the next attempt asks the client's current node again.
        leader = self._leaders.pop(call.group, "")
        response = await self._transport.attempt(
            transfer.request, v1.AppendSlicesResponse, Effect.ONCE, call.deadline - time.monotonic(), prefer=leader
        )
        self._leaders[call.group] = response.leader_address or leader
        if response.leader_address not in ("", leader):
            self._on_stale()
        if all(run.HasField("first") for run in response.runs):
            return Acks(response.runs)
        return [outcome for run in response.runs for outcome in _outcomes(run)]

    def _acknowledge(self, transfer: Transfer, outcomes: Acks | list[Ack | BraidError]) -> Errors:
        if len(outcomes) != transfer.records:
            raise OutcomeUnknownError(f"got {len(outcomes)} results for {transfer.records} records")
        if _has_changed_shards(transfer.call, outcomes):
            self._on_stale()
        if not isinstance(outcomes, Acks):
            return _acknowledge_some(transfer.split(), outcomes)
        first_index = 0
        for run in transfer.runs():
            run.resolve(outcomes, first_index)
            first_index += len(run)
        return {}


def _outcomes(run: v1.AppendRun) -> list[Ack | BraidError]:
    if run.HasField("first"):
        acks = Acks([run])
        return [acks[index] for index in range(run.count)]
    error = record_error(run.failure) or OutcomeUnknownError("the node named no position for appended records")
    return [error] * run.count


def _acknowledge_some(singles: list[Run], outcomes: list[Ack | BraidError]) -> Errors:
    errors: Errors = {}
    cause: BraidError | None = None
    for single, outcome in zip(singles, outcomes):
        if isinstance(outcome, Ack):
            single.resolve([outcome])
            continue
        # The records behind a refused one wait for the same reason.
        if outcome.reason != "PREDECESSOR_REFUSED":
            cause = outcome if outcome.retryable and not isinstance(outcome, OutcomeUnknownError) else None
        if not single.is_done:
            errors[single] = cause or outcome
    return errors


def _has_changed_shards(call: Call, outcomes: Acks | list[Ack | BraidError]) -> bool:
    """Judges by each slice's first record."""
    first_index = 0
    for part in call.slices:
        outcome = outcomes[first_index]
        first_index += part.records
        if isinstance(outcome, Ack) and outcome.shard_id != shard_id(part.lane.route.shard_index):
            return True
        if isinstance(outcome, BraidError) and outcome.reason in ("SHARD_CLOSED", "WRONG_RANGE"):
            return True
    return False


def _to_put_records(slices: v1.AppendSlicesRequest) -> v1.PutRecordsRequest:
    """The call that does the same, for a node that lacks AppendSlices."""
    request = v1.PutRecordsRequest(stream_name=slices.stream_name, keep_order=True)
    if slices.HasField("producer"):
        request.producer.CopyFrom(slices.producer)
    keys, data, metadata = _slices.split(b"".join(part.records for part in slices.slices))
    records = itertools.zip_longest(keys, data, slices.numbers, slices.bookmarks)
    for index, (key, value, number, bookmark) in enumerate(records):
        message = _metadata.to_message(metadata.get(index, b""))
        request.records.add(partition_key=key, data=value, number=number, bookmark=bookmark, metadata=message)
    return request
