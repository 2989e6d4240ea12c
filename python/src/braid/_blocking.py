"""The blocking API. Each method runs its asyncio counterpart in `_portal`, and has its signature and documentation."""

from __future__ import annotations

import abc
import asyncio
import atexit
import contextlib
import functools
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Generic, TypeVar

from google.protobuf.message import Message

from braid import _fork, _metadata, _portal
from braid._client import AsyncClient
from braid._consumer import Consumer, Offer, poll_deadline
from braid._delivery import Delivery
from braid._errors import BraidError
from braid._group import AsyncGroupConsumer
from braid._handle import Handle
from braid._import import Import, ImportSummary, InputRecord, check_input
from braid._inbox import Data, DeliveryCallback
from braid._metadata import Headers
from braid._options import check_callback, check_wait
from braid._producer import AsyncProducer, Caller, ProducerOptions, check_put_options
from braid._reader import AsyncReader
from braid._rebalancing import Notice
from braid._records import Batch
from braid._settings import File
from braid._stream import AsyncStream
from braid._transport import Response

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec, Self

    Arguments = ParamSpec("Arguments")

Inner_co = TypeVar("Inner_co", covariant=True)
Target = TypeVar("Target")
Result = TypeVar("Result")
Wrapped = TypeVar("Wrapped")
Opened = TypeVar("Opened", bound=Handle)
InnerHandle_co = TypeVar("InnerHandle_co", bound=Handle, covariant=True)
InnerConsumer_co = TypeVar("InnerConsumer_co", bound=Consumer, covariant=True)


class _Wrapper(Generic[Inner_co]):
    def __init__(self, inner: Inner_co) -> None:
        self._inner = inner


def _blocking(
    method: Callable[Concatenate[Target, Arguments], Awaitable[Result]],
) -> Callable[Concatenate[_Wrapper[Target], Arguments], Result]:
    @functools.wraps(method)
    def wrapper(self: _Wrapper[Target], /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        return _portal.run(method(self._inner, *args, **kwargs))

    return wrapper


def _opening(
    method: Callable[Concatenate[Target, Arguments], Awaitable[Opened]], wrap: Callable[[Opened], Wrapped]
) -> Callable[Concatenate[_Wrapper[Target], Arguments], Wrapped]:
    @functools.wraps(method)
    def wrapper(self: _Wrapper[Target], /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Wrapped:
        for option in ("on_assign", "on_revoke"):
            check_callback(option, kwargs.get(option), may_be_async=False)

        async def open_handle() -> Opened:
            return await method(self._inner, *args, **kwargs)

        # A member that an interrupted caller never gets would keep its shards.
        return wrap(_portal.run(open_handle(), undo=lambda handle: asyncio.ensure_future(handle.close())))

    return wrapper


class _Handle(_Wrapper[InnerHandle_co], abc.ABC):
    @abc.abstractmethod
    def close(self) -> None: ...

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class _CallingThread(Caller, threading.local):
    """Each thread has its own attributes."""


class Producer(_Handle[AsyncProducer]):
    """Writes records in batches. Closing it flushes them. Threads and signal handlers may share it."""

    def __init__(self, inner: AsyncProducer) -> None:
        super().__init__(inner)
        self._caller = _CallingThread()

    def put(
        self,
        partition_key: str,
        data: Data,
        on_delivery: DeliveryCallback | None = None,
        timeout: float | None = None,
        *,
        headers: Headers | None = None,
        producer_time: datetime | None = None,
    ) -> Delivery:
        """Queues a record, and blocks only while the buffer is full. A str is stored as UTF-8.

        Call `result` on the return value for this record's outcome, or `flush` for that of all records.

        Args:
            on_delivery: Gets the record's `Delivery` when that is done. It runs in Braid's thread, and must not block.
            headers: A mapping, or (name, value) pairs, whose names may repeat. A str value is stored as UTF-8.
            producer_time: A time of your choice, with a time zone. It is stored in whole milliseconds.

        Raises:
            BraidError: With the reason "UNSUPPORTED" for headers or a time below feature level 21.
            TimeoutError: The buffer had no room within `timeout` seconds. The record is not queued.
        """
        if on_delivery is not None or timeout is not None:
            check_put_options(on_delivery, timeout)
        metadata = b"" if headers is None and producer_time is None else _metadata.encode(headers, producer_time)
        if self._caller.since is None:
            self._caller.since = self._inner._failed
        delivery = self._inner._inbox.offer(partition_key, data, metadata, on_delivery, 0, b"")
        return delivery or self._enqueue(
            partition_key, data, metadata=metadata, on_delivery=on_delivery, timeout=timeout
        )

    def flush(self, timeout: float | None = None) -> None:
        """Waits until all records put so far have an outcome.

        Raises:
            DeliveryError: Some records have failed since the last flush, or since this thread put its unflushed records.
            TimeoutError: Some records are still on their way after `timeout` seconds.
        """
        check_wait("timeout", timeout)
        _portal.run(self._inner._settle(timeout), timeout)
        self._inner._raise_failures(self._caller)

    def close(self, timeout: float | None = None) -> None:
        """Flushes and stops. Records without an outcome after `timeout` seconds fail. Any thread may call it.

        Raises:
            DeliveryError: Some records have failed since the last flush, or since this thread put its unflushed records.
        """
        check_wait("timeout", timeout)
        _portal.run(self._inner._shut_down(timeout), timeout)
        self._inner._raise_failures(self._caller)

    def _enqueue(
        self,
        key: str,
        data: Data,
        number: int = 0,
        bookmark: bytes = b"",
        metadata: bytes = b"",
        *,
        on_delivery: DeliveryCallback | None = None,
        timeout: float | None = None,
    ) -> Delivery:
        inbox = self._inner._inbox
        deadline = None if timeout is None else time.monotonic() + timeout
        while not (delivery := inbox.offer(key, data, metadata, on_delivery, number, bookmark)):
            size = len(key.encode()) + len(inbox.check(key, data)) + len(metadata)
            _portal.run(self._inner._wait_for_room(size, deadline), _time_until(deadline))
        return delivery


class _Consumer(_Handle[InnerConsumer_co]):
    def __init__(self, inner: InnerConsumer_co) -> None:
        super().__init__(inner)
        atexit.register(self._close_at_exit)

    def poll(self, timeout: float | None = None) -> Batch | None:
        """Returns the next batch, or None after `timeout` seconds or once the consumer is closed.

        The consumer outlasts any outage. It raises only errors that no retry can fix, such as a deleted stream.
        A call that is interrupted consumes no batch.
        """
        deadline = poll_deadline(timeout)
        while step := self._next_step(deadline):
            if isinstance(step, Notice):
                step.run()
            elif step.claim():
                return step.batch
        return None

    def close(self) -> None:
        """Finishes pending work and stops the background tasks. Any thread may call it."""
        try:
            _run_last_notice(self._inner)
        finally:
            _portal.run(self._inner._close())
            atexit.unregister(self._close_at_exit)

    def _close_at_exit(self) -> None:
        if not _fork.is_broken and not self._inner._closed:
            self._inner._is_aborted = True
            self.close()

    def _next_step(self, deadline: float | None) -> Offer | Notice | None:
        try:
            return _portal.run(self._inner._next_step(deadline), _time_until(deadline))
        except TimeoutError:
            return None

    def __iter__(self) -> Iterator[Batch]:
        return iter(self.poll, None)


def _run_last_notice(consumer: Consumer) -> None:
    consumer._note_exception()
    if notice := _portal.run(consumer._last_notice()):
        notice.run()


def _time_until(deadline: float | None) -> float | None:
    return None if deadline is None else deadline - time.monotonic()


class Reader(_Consumer[AsyncReader]):
    """Reads all shards of a stream, through splits and merges. Iterating over it yields batches until it is closed."""

    def checkpoint(self) -> dict[str, str]:
        """The position after the last returned batch. Store it as JSON, and pass it as `start` to continue."""
        return self._inner.checkpoint()


class GroupConsumer(_Consumer[AsyncGroupConsumer]):
    """A member of a consumer group: see `AsyncGroupConsumer`. Iterating over it yields batches until it is closed."""

    @property
    def member(self) -> str:
        """The member's name."""
        return self._inner.member

    def shards(self) -> list[str]:
        """The ids of the shards that the member holds."""
        return self._inner.shards()

    commit = _blocking(AsyncGroupConsumer.commit)


class Stream(_Wrapper[AsyncStream]):
    """A stream, which need not exist yet: see `AsyncStream`. Get one from `Client.stream`."""

    @property
    def name(self) -> str:
        """The stream's name."""
        return self._inner.name

    def __repr__(self) -> str:
        return f"<Stream {self.name}>"

    def import_records(
        self,
        records: Iterable[InputRecord],
        *,
        producer: str,
        input_number: int = 0,
        delivery_timeout: float = ProducerOptions.delivery_timeout,
    ) -> ImportSummary:
        """Stores each (partition key, data) pair once, across restarts: see `AsyncStream.import_records`."""
        cluster = _portal.run(self._inner._cluster_id())
        # The caller's thread reads the input, which may block, or belong to that thread as a database cursor does.
        try:
            with self.producer(exactly_once=producer, delivery_timeout=delivery_timeout) as writer:
                resumed = Import(writer._inner._session, input_number)
                for record in records:
                    for entry in resumed.push(*check_input(writer._inner._inbox, record)):
                        writer._enqueue(*entry)
                summary = resumed.finish()
        except BraidError:
            _portal.run(self._inner._check_not_restored(cluster))
            raise
        _portal.run(self._inner._check_not_restored(cluster))
        return summary

    producer = _opening(AsyncStream.producer, Producer)
    reader = _opening(AsyncStream.reader, Reader)
    group = _opening(AsyncStream.group, GroupConsumer)
    to_arrow = _blocking(AsyncStream.to_arrow)
    to_pandas = _blocking(AsyncStream.to_pandas)
    create = _blocking(AsyncStream.create)
    delete = _blocking(AsyncStream.delete)
    describe = _blocking(AsyncStream.describe)
    update = _blocking(AsyncStream.update)
    tag = _blocking(AsyncStream.tag)
    shards = _blocking(AsyncStream.shards)
    split = _blocking(AsyncStream.split)
    merge = _blocking(AsyncStream.merge)
    scale = _blocking(AsyncStream.scale)
    groups = _blocking(AsyncStream.groups)
    reset_group = _blocking(AsyncStream.reset_group)
    delete_group = _blocking(AsyncStream.delete_group)


class Client(_Wrapper[AsyncClient]):
    """A blocking client of one cluster, with the arguments of `AsyncClient`. Threads may share it."""

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        ca: File | None = None,
        key: str | None = None,
        key_file: File | None = None,
        timeout: float = 30,
        request_timeout: float = 10,
        zone: str | None = None,
    ) -> None:
        inner = AsyncClient(
            endpoints, ca=ca, key=key, key_file=key_file, timeout=timeout, request_timeout=request_timeout, zone=zone
        )
        super().__init__(inner)

    def stream(self, name: str) -> Stream:
        """Returns the stream of this name, without a call."""
        return Stream(self._inner.stream(name))

    def call(self, request: Message, response: type[Response], *, idempotent: bool = False) -> Response:
        """Makes any unary call of braid.proto: see `AsyncClient.call`."""
        return _portal.run(self._inner.call(request, response, idempotent=idempotent))

    streams = _blocking(AsyncClient.streams)

    def close(self) -> None:
        """Closes the client's producers and consumers, then its connections."""
        with contextlib.ExitStack() as steps:
            steps.callback(lambda: _portal.run(self._inner.close()))
            for handle in list(self._inner._transport.handles):
                if isinstance(handle, Consumer):
                    steps.callback(_run_last_notice, handle)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
