"""Idempotent puts for boto3's Kinesis client, with the header that docs/use/producers.md describes."""

from __future__ import annotations

import contextlib
import functools
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from braid._options import check_name, check_timeout
from braid._transport import backoff

__all__ = ["exactly_once"]

KinesisClient = TypeVar("KinesisClient")

_RECORDS_PER_CALL = 500
# A Raft group that does not know the producer refuses an epoch that is a day old. A renewed epoch is half as old, so that
# it does not fence a successor that has started meanwhile.
_RENEWED_EPOCH_AGE_MS = 12 * 3_600_000
# The Kinesis API's code for a record that may be stored.
_UNKNOWN = "InternalFailure"
# All of a producer's conflicts have one error code, so only the node's message tells them apart.
_FENCED = "was opened again since"
_FORGOTTEN = "its numbers are forgotten"
_NUMBER_PASSED = re.compile(r"has already stored number (\d+)")


def exactly_once(client: KinesisClient, producer: str, *, retry_for: float = 60) -> KinesisClient:
    """Makes `put_record` and `put_records` of a boto3 client store each record once, however often boto3 retries.

    If some records of a `put_records` call fail, they are sent again for up to `retry_for` seconds. After that, those
    that may be stored have the error code "InternalFailure". A resend that fails as a whole raises nothing: its records
    get the error. Threads may share the client, but their puts take turns.
    A later process with the same `producer` name fences this one. AWS ignores the header, so use this only with Braid.

    Returns:
        The same client.
    """
    check_name("producer", producer)
    check_timeout("retry_for", retry_for)
    kinesis: Any = client
    if not hasattr(kinesis, "put_records") or not hasattr(kinesis, "meta") or hasattr(kinesis, "__aenter__"):
        raise TypeError(f"client must be a boto3 Kinesis client, not {type(client).__name__}")
    if "put_records" in vars(kinesis):
        raise ValueError("the client already has a producer name")
    numbering = _Numbering(producer)
    for operation in ("PutRecord", "PutRecords"):
        kinesis.meta.events.register(f"before-call.kinesis.{operation}", numbering.add_header)
    kinesis.put_record = _numbered(kinesis.put_record, numbering)
    kinesis.put_records = _repeated(kinesis.put_records, numbering, retry_for)
    return client


class _Numbering:
    """Gives each record a number, which all its attempts keep. The cluster needs a producer's calls one at a time."""

    def __init__(self, producer: str) -> None:
        self._producer = producer
        self._epoch = time.time_ns() // 1_000_000
        # Above the numbers of earlier processes: none sends a million records in a millisecond.
        self._first_number = self._epoch * 1_000_000
        self._has_successor = False
        self._turn = threading.Lock()
        self._header = ""

    def add_header(self, params: dict[str, Any], **_: object) -> None:
        params["headers"]["x-braid-producer"] = self._header

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Takes the numbers for one put of the application."""
        with self._turn:
            self._first_number += _RECORDS_PER_CALL
            yield

    def send(self, put: Callable[..., Any], arguments: dict[str, Any], first_index: int = 0) -> Any:
        """Makes a call with consecutive records of the current put. Renews the epoch if a node has forgotten it."""
        try:
            return self._attempt(put, arguments, first_index)
        except Exception as error:
            if _FORGOTTEN not in str(error) or self._has_successor:
                raise
        self._epoch = max(self._epoch, time.time_ns() // 1_000_000 - _RENEWED_EPOCH_AGE_MS)
        response = self._attempt(put, arguments, first_index)
        # The error has hidden the other shards' outcomes, as a lost response does.
        metadata = response.setdefault("ResponseMetadata", {})
        metadata["RetryAttempts"] = metadata.get("RetryAttempts", 0) + 1
        return response

    def is_stored_by_this_put(self, error: Exception) -> bool:
        """Whether the error says that a shard has a number of the current put already."""
        passed = _NUMBER_PASSED.search(str(error))
        return passed is not None and int(passed[1]) < self._first_number + _RECORDS_PER_CALL

    def _attempt(self, put: Callable[..., Any], arguments: dict[str, Any], first_index: int) -> Any:
        self._header = f"{self._producer}/{self._epoch}/{self._first_number + first_index}"
        try:
            return put(**arguments)
        except Exception as error:
            # Below feature level 15, a Raft group says "forgotten" even if another one knows the successor.
            has_later_numbers = _NUMBER_PASSED.search(str(error)) and not self.is_stored_by_this_put(error)
            if has_later_numbers or _FENCED in str(error):
                self._has_successor = True
            raise


def _numbered(put_record: Callable[..., Any], numbering: _Numbering) -> Callable[..., Any]:
    @functools.wraps(put_record)
    def wrapper(**arguments: Any) -> Any:
        with numbering.turn():
            return numbering.send(put_record, arguments)

    return wrapper


def _repeated(put_records: Callable[..., Any], numbering: _Numbering, retry_for: float) -> Callable[..., Any]:
    @functools.wraps(put_records)
    def wrapper(**arguments: Any) -> Any:
        def resend(part: range) -> Any:
            records = arguments["Records"][part.start : part.stop]
            return numbering.send(put_records, {**arguments, "Records": records}, part.start)

        with numbering.turn():
            deadline = time.monotonic() + retry_for
            response = numbering.send(put_records, arguments)
            outcomes = _resend_failed(resend, response, numbering, deadline)
        return {**response, "Records": outcomes.results, "FailedRecordCount": len(outcomes.failed())}

    return wrapper


def _resend_failed(
    resend: Callable[[range], Any], response: dict[str, Any], numbering: _Numbering, deadline: float
) -> _Outcomes:
    """Sends the records again that have failed in a put's first `response`.

    A shard admits all of a call's numbered records or none, so a large call starves beside other producers. Refused
    records therefore go in smaller calls. But a node returns the results of stored records only to the same call, so a
    call is repeated as it was until a response has no unknown outcome. If an earlier attempt is stored even later, the
    smaller call fails, because it has the same numbers.
    """
    sent = range(len(response["Records"]))
    outcomes = _Outcomes(len(sent))
    outcomes.add(sent, response)
    throttled_calls: list[range] = []
    failures = 0
    while failed := outcomes.failed():
        has_failed = failed[0] in sent
        failures = failures + 1 if has_failed else 0
        wait = backoff(failures, 0) if has_failed else 0
        if time.monotonic() + wait >= deadline:
            break
        time.sleep(wait)
        if not has_failed:
            sent = _first_run(failed, len(sent) * 2)
        elif not outcomes.is_latest_unknown(sent):
            throttled_calls.append(sent)
            sent = _first_run(failed, max(len(sent) // 2, 1))
        try:
            outcomes.add(sent, resend(sent))
        except Exception as error:  # noqa: BLE001 (raising it would hide the stored records)
            # A proxy has sent one of the throttled calls twice, and the other attempt has stored its records.
            is_stored = numbering.is_stored_by_this_put(error)
            affected = failed if is_stored else sent
            outcomes.add(affected, _to_response(error, len(affected)))
            if not is_stored or not throttled_calls:
                break
            sent = throttled_calls.pop()
    return outcomes


def _first_run(indexes: list[int], count_max: int) -> range:
    """The first indexes, up to a gap: the header can give a call only consecutive numbers."""
    count = 1
    while count < min(count_max, len(indexes)) and indexes[count] == indexes[0] + count:
        count += 1
    return range(indexes[0], indexes[0] + count)


def _to_response(error: Exception, count: int) -> dict[str, Any]:
    """A response in which all `count` records of a failed call have its error."""
    response = getattr(error, "response", None) or {}
    metadata = response.get("ResponseMetadata", {})
    code = response.get("Error", {}).get("Code")
    # A producer's conflict in one shard fails the call, whatever the other shards have done.
    is_refused = code and code != "InvalidArgumentException" and 400 <= metadata.get("HTTPStatusCode", 0) < 500
    # These indexes are not the caller's.
    message = str(error).partition("; the records at indexes")[0]
    results = [{"ErrorCode": code if is_refused else _UNKNOWN, "ErrorMessage": message} for _ in range(count)]
    return {"Records": results, "ResponseMetadata": metadata}


class _Outcomes:
    """The results of a `put_records` call's records. A stored record stays stored, and a doubt lasts until then."""

    def __init__(self, count: int) -> None:
        self.results: list[dict[str, str]] = [{"ErrorCode": ""}] * count
        self._latest_codes: list[str | None] = [None] * count

    def add(self, sent: Sequence[int], response: dict[str, Any]) -> None:
        """`sent` has the indexes of the response's records."""
        was_retried = response.get("ResponseMetadata", {}).get("RetryAttempts", 0) > 0  # a Stubber gives no metadata
        for index, result in zip(sent, response["Records"]):
            earlier_error = self.results[index].get("ErrorCode")
            if earlier_error is None:
                continue
            self._latest_codes[index] = result.get("ErrorCode")
            if "ErrorCode" in result and (was_retried or earlier_error == _UNKNOWN):
                result["ErrorCode"] = _UNKNOWN
            self.results[index] = result

    def failed(self) -> list[int]:
        return [index for index, result in enumerate(self.results) if "ErrorCode" in result]

    def is_latest_unknown(self, sent: range) -> bool:
        """Whether the latest attempt of one of these records has an unknown outcome."""
        return any(self._latest_codes[index] == _UNKNOWN for index in sent)
