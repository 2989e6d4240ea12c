"""Idempotent puts for boto3's Kinesis client, with the header that docs/use/producers.md describes."""

from __future__ import annotations

import functools
import itertools
import threading
import time
from collections.abc import Callable
from typing import Any, TypeVar

from braid._options import check_name, check_timeout
from braid._transport import backoff

__all__ = ["exactly_once"]

KinesisClient = TypeVar("KinesisClient")

_RECORDS_PER_CALL = 500
# The cluster refuses an epoch that is a day old once it has forgotten the producer.
_EPOCH_AGE_MS_MAX = 3_600_000
# The Kinesis API's code for a record that may be stored.
_UNKNOWN = "InternalFailure"


def exactly_once(client: KinesisClient, producer: str, *, retry_for: float = 60) -> KinesisClient:
    """Makes `put_record` and `put_records` of a boto3 client store each record once, however often boto3 retries.

    If some records of a `put_records` call fail, the call is repeated for up to `retry_for` seconds. After that, those
    that may be stored have the error code "InternalFailure". Threads may share the client, but their puts take turns.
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
    kinesis.put_record = numbering.numbered(kinesis.put_record)
    kinesis.put_records = numbering.numbered(_repeated(kinesis.put_records, retry_for))
    return client


class _Numbering:
    """Gives each call a header, which its retries keep. The cluster needs a producer's calls one at a time."""

    def __init__(self, producer: str) -> None:
        self._producer = producer
        self._epoch = time.time_ns() // 1_000_000
        # Above the numbers of earlier processes: none sends a million records in a millisecond.
        self._numbers = itertools.count(self._epoch * 1_000_000, _RECORDS_PER_CALL)
        self._turn = threading.Lock()
        self._header = ""

    def add_header(self, params: dict[str, Any], **_: object) -> None:
        params["headers"]["x-braid-producer"] = self._header

    def numbered(self, put: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(put)
        def wrapper(**arguments: Any) -> Any:
            with self._turn:
                self._epoch = max(self._epoch, time.time_ns() // 1_000_000 - _EPOCH_AGE_MS_MAX)
                self._header = f"{self._producer}/{self._epoch}/{next(self._numbers)}"
                return put(**arguments)

        return wrapper


def _repeated(put_records: Callable[..., Any], retry_for: float) -> Callable[..., Any]:
    """Repeats the whole call while records fail. Sending only those again would give them new numbers."""

    @functools.wraps(put_records)
    def wrapper(**arguments: Any) -> Any:
        deadline = time.monotonic() + retry_for
        stored: dict[int, dict[str, str]] = {}
        in_doubt: set[int] = set()
        for attempt in itertools.count(1):
            response = put_records(**arguments)
            results = response["Records"]
            for index, result in enumerate(results):
                if "ErrorCode" not in result:
                    stored[index] = result
                elif result["ErrorCode"] == _UNKNOWN or response["ResponseMetadata"]["RetryAttempts"]:
                    in_doubt.add(index)
            wait = backoff(attempt, 0)
            if len(stored) == len(results) or time.monotonic() + wait >= deadline:
                break
            time.sleep(wait)
        for index in in_doubt - stored.keys():
            results[index]["ErrorCode"] = _UNKNOWN
        response["Records"] = [stored.get(index, result) for index, result in enumerate(results)]
        response["FailedRecordCount"] = len(results) - len(stored)
        return response

    return wrapper
