"""Sends one batch until each of its records has an outcome.

Invariants:
- An idempotent producer repeats the whole call as it was. The cluster appends what is missing, and finds the rest.
- Other producers resend a record only if it was refused or duplicates are allowed, and only if no later record of its
  key is or may be stored.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from braid._delivery import Outcome
from braid._errors import BraidError, OutcomeUnknownError, after_unknown_outcome, record_error
from braid._transport import Effect, Transport, backoff
from braid.v1 import braid_pb2 as v1


class Session:
    """A run of an idempotent producer: its epoch and its next record number."""

    def __init__(self, transport: Transport, request: v1.OpenProducerRequest, opened: v1.OpenProducerResponse) -> None:
        self.name = request.producer
        self.opened = opened
        self.epoch = opened.epoch
        self.next_number = max((stored.number for stored in opened.stored), default=0) + 1
        self._transport = transport
        self._request = request
        self._reopening = asyncio.Lock()

    @classmethod
    async def open(cls, transport: Transport, stream: str, name: str) -> Session:
        """Fences all earlier runs."""
        request = v1.OpenProducerRequest(stream_name=stream, producer=name)
        return cls(transport, request, await transport.call(request, v1.OpenProducerResponse, Effect.IDEMPOTENT))

    async def renew(self, epoch: int, reasons: set[str | None]) -> bool:
        """Returns whether a call with `epoch`, which failed for these reasons, can succeed with a newer one."""
        # The lock also makes a batch wait that another batch's reopening has fenced.
        async with self._reopening:
            if "PRODUCER_FORGOTTEN" in reasons and self.epoch == epoch:
                opened = await self._transport.call(self._request, v1.OpenProducerResponse, Effect.IDEMPOTENT)
                self.epoch = opened.epoch
            return self.epoch != epoch


class Sender:
    """Applies one producer's retry rule."""

    def __init__(self, transport: Transport, session: Session | None, *, retry_unknown: bool) -> None:
        self._transport = transport
        self._session = session
        self._retry_unknown = retry_unknown or session is not None

    async def send(self, request: v1.PutRecordsRequest, deadline: float) -> tuple[Sequence[Outcome], list[BraidError]]:
        """Returns each record's outcome, and the errors among them. Starts no retry after `deadline`."""
        outcomes: dict[int, Outcome] = {}
        in_doubt: set[int] = set()
        sent, attempt = list(range(len(request.records))), 0
        while True:
            if self._session:
                request.producer.epoch = self._session.epoch
            results, all_stored = await self._attempt(request)
            if all_stored and not outcomes:
                return results, []
            errors: dict[int, BraidError] = {}
            for index, result in zip(sent, results):
                if not isinstance(result, BraidError):
                    outcomes[index] = result
                elif not isinstance(outcomes.get(index), v1.PutRecordsResultEntry):
                    if isinstance(result, OutcomeUnknownError):
                        in_doubt.add(index)
                    errors[index] = result
                    outcomes[index] = after_unknown_outcome(result) if index in in_doubt else result
            if self._session:
                again = sent if await self._may_repeat(self._session, request, list(errors.values())) else []
            else:
                again = self._select_retries(request, sent, errors)
            # Throttling is no outage: the node says when to return, and a longer wait would leave the shard idle.
            attempt = 1 if any(error.reason == "THROTTLED" for error in errors.values()) else attempt + 1
            wait = backoff(attempt, max((error.retry_after for error in errors.values()), default=0))
            if not again or time.monotonic() + wait >= deadline:
                final = [outcomes[index] for index in range(len(outcomes))]
                return final, [outcome for outcome in final if isinstance(outcome, BraidError)]
            if again != sent:
                entries = dict(zip(sent, request.records))
                records, sent = [entries[index] for index in again], again
                request = v1.PutRecordsRequest(stream_name=request.stream_name, records=records, keep_order=True)
            await asyncio.sleep(wait)

    async def _attempt(self, request: v1.PutRecordsRequest) -> tuple[Sequence[Outcome], bool]:
        count = len(request.records)
        try:
            response = await self._transport.attempt(request, v1.PutRecordsResponse, Effect.ONCE)
        except BraidError as error:
            return [error] * count, False
        if len(response.records) != count:
            return [OutcomeUnknownError(f"got {len(response.records)} results for {count} records")] * count, False
        if not response.failed_record_count:
            return response.records, True
        return [record_error(result) or result for result in response.records], False

    async def _may_repeat(self, session: Session, request: v1.PutRecordsRequest, errors: list[BraidError]) -> bool:
        reasons = {error.reason for error in errors}
        if reasons & {"PRODUCER_FORGOTTEN", "PRODUCER_FENCED"}:
            try:
                if await session.renew(request.producer.epoch, reasons):
                    return True
            except BraidError as error:
                return error.retryable
        return any(error.retryable for error in errors)

    def _select_retries(
        self, request: v1.PutRecordsRequest, sent: list[int], errors: dict[int, BraidError]
    ) -> list[int]:
        again, overtaken = [], set()
        for index, entry in zip(reversed(sent), reversed(request.records)):
            error = errors.get(index)
            is_unknown = isinstance(error, OutcomeUnknownError)
            may_retry = error is not None and error.retryable and (self._retry_unknown or not is_unknown)
            if may_retry and entry.partition_key not in overtaken:
                again.append(index)
            elif error is None or is_unknown:
                overtaken.add(entry.partition_key)
        return again[::-1]
