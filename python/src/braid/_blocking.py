"""The blocking API. Each method runs its asyncio counterpart in `_portal`, and has its signature and documentation."""

from __future__ import annotations

import atexit
import functools
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Generic, TypeVar

from google.protobuf.message import Message

from braid import _exit, _portal
from braid._client import AsyncClient
from braid._consumer import Consumer
from braid._delivery import Delivery
from braid._errors import BraidError
from braid._group import AsyncGroupConsumer
from braid._handle import Handle
from braid._import import Import, ImportSummary
from braid._producer import AsyncProducer, Data, Entry, ProducerOptions
from braid._reader import AsyncReader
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
InnerHandle_co = TypeVar("InnerHandle_co", bound=Handle, covariant=True)
InnerConsumer_co = TypeVar("InnerConsumer_co", bound=Consumer, covariant=True)


class _Wrapper(Generic[Inner_co]):
    def __init__(self, inner: Inner_co) -> None:
        self._inner = inner


def _blocking(
    method: Callable[Concatenate[Target, Arguments], Awaitable[Result]],
) -> Callable[Concatenate[_Wrapper[Target], Arguments], Result]:
    return _opening(method, lambda result: result)


def _opening(
    method: Callable[Concatenate[Target, Arguments], Awaitable[Result]], wrap: Callable[[Result], Wrapped]
) -> Callable[Concatenate[_Wrapper[Target], Arguments], Wrapped]:
    @functools.wraps(method)
    def wrapper(self: _Wrapper[Target], /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Wrapped:
        _portal.check_not_forked()
        return wrap(_portal.run(method(self._inner, *args, **kwargs)))

    return wrapper


class _Handle(_Wrapper[InnerHandle_co]):
    def __init__(self, inner: InnerHandle_co) -> None:
        super().__init__(inner)
        atexit.register(self._close_at_exit)

    def close(self) -> None:
        """Finishes pending work and stops the background tasks. Any thread may call it."""
        atexit.unregister(self._close_at_exit)
        _portal.run(self._inner.close())

    def _close_at_exit(self) -> None:
        if not _portal.is_forked:
            _exit.run(lambda: _portal.run(self._inner.close()))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Producer(_Handle[AsyncProducer]):
    """Writes records in batches. Closing it flushes them. Threads may share it."""

    def put(self, partition_key: str, data: Data) -> Delivery:
        """Queues a record, and blocks only while the buffer is full. A str is stored as UTF-8.

        Call `result` on the return value for this record's outcome, or `flush` for that of all records.
        """
        return self._enqueue(Entry(partition_key, data, self._inner.max_record_bytes))

    flush = _blocking(AsyncProducer.flush)

    def _enqueue(self, entry: Entry) -> Delivery:
        _portal.check_not_forked()
        return self._inner._offer(entry) or _portal.run(self._inner._enqueue(entry))


class _Consumer(_Handle[InnerConsumer_co]):
    def poll(self, timeout: float | None = None) -> Batch | None:
        """Returns the next batch, or None after `timeout` seconds or once the consumer is closed.

        The consumer outlasts any outage. It raises only errors that no retry can fix, such as a deleted stream.
        A call that is interrupted consumes no batch.
        """
        _portal.check_not_forked()
        deadline = None if timeout is None else time.monotonic() + timeout
        while offer := _portal.run(self._inner._next_offer(deadline)):
            if offer.claim():
                return offer.batch
        return None

    def __iter__(self) -> Iterator[Batch]:
        return iter(self.poll, None)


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
        records: Iterable[tuple[str, Data]],
        *,
        producer: str,
        input_number: int = 0,
        delivery_timeout: float = ProducerOptions.delivery_timeout,
    ) -> ImportSummary:
        """Stores each (partition key, data) pair once, across restarts: see `AsyncStream.import_records`."""
        _portal.check_not_forked()
        cluster = _portal.run(self._inner._cluster_id())
        # The caller's thread reads the input, which may block, or belong to that thread as a database cursor does.
        try:
            with self.producer(exactly_once=producer, delivery_timeout=delivery_timeout) as writer:
                resumed = Import(writer._inner._session, input_number)
                for partition_key, data in records:
                    for entry in resumed.push(Entry(partition_key, data, writer._inner.max_record_bytes)):
                        writer._enqueue(entry)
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
    ) -> None:
        super().__init__(
            AsyncClient(endpoints, ca=ca, key=key, key_file=key_file, timeout=timeout, request_timeout=request_timeout)
        )

    def stream(self, name: str) -> Stream:
        """Returns the stream of this name, without a call."""
        return Stream(self._inner.stream(name))

    def call(self, request: Message, response: type[Response], *, idempotent: bool = False) -> Response:
        """Makes any unary call of braid.proto: see `AsyncClient.call`."""
        return _portal.run(self._inner.call(request, response, idempotent=idempotent))

    streams = _blocking(AsyncClient.streams)
    close = _blocking(AsyncClient.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
