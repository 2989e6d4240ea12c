"""Everything that an application does with one stream. `_blocking` derives the blocking API from these methods."""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Union

from google.protobuf.message import Message

from braid._descriptions import GroupDescription, Limits, Shard, StreamDescription
from braid._errors import (
    AlreadyExistsError,
    BraidError,
    DataLossError,
    NotFoundError,
    OutcomeUnknownError,
    UnavailableError,
)
from braid._group import AsyncGroupConsumer, GroupOptions
from braid._handle import opens
from braid._import import Import, ImportSummary, InputRecord, check_input
from braid._options import check_count, check_name, check_range
from braid._positions import Start, beginnings, list_shard_messages, list_shards, resolve, starting_position
from braid._producer import AsyncProducer, ProducerOptions
from braid._ranges import plan_time_range
from braid._reader import AsyncReader
from braid._rebalancing import ShardCallback
from braid._sender import Session
from braid._transport import Effect, Transport
from braid.v1 import braid_pb2 as v1

if TYPE_CHECKING:
    import pandas
    import pyarrow

Input = Union[Iterable[InputRecord], AsyncIterable[InputRecord]]

_SHARDS_MAX = 10_000
_BATCH_RECORDS_MAX = 10_000
_STATUS_POLL_INTERVAL = 0.05
_CLUSTER_ID_TIMEOUT = 2.0


class AsyncStream:
    """A stream, which need not exist yet. Get one from `AsyncClient.stream`.

    A method that changes the stream returns when the stream is ACTIVE again. If that takes longer than the client's
    `timeout`, it raises `OutcomeUnknownError`, and the change continues.
    """

    def __init__(self, transport: Transport, name: str) -> None:
        self._transport = transport
        self.name = name

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    @opens
    async def producer(
        self,
        *,
        exactly_once: str | None = None,
        retry_unknown: bool = False,
        linger: float = ProducerOptions.linger,
        delivery_timeout: float = ProducerOptions.delivery_timeout,
        max_in_flight: int = ProducerOptions.max_in_flight,
        max_buffered_bytes: int = ProducerOptions.max_buffered_bytes,
    ) -> AsyncProducer:
        """Opens a producer. By default, a record whose response is lost fails with `OutcomeUnknownError`.

        Args:
            exactly_once: The producer's name. It then resends such records, and the cluster stores each one once.
                Opening the name again fences this producer.
            retry_unknown: Resend such records without a name, so they may be stored twice.
            linger: Seconds that a record waits for others to join its batch.
            delivery_timeout: Seconds without progress after which a record is no longer retried.
            max_in_flight: Concurrent calls. Each shard is in one at a time.
            max_buffered_bytes: The size of unacknowledged records at which `put` waits.
        """
        if exactly_once is not None and not isinstance(exactly_once, str):
            raise ValueError(f'exactly_once takes the producer\'s name, such as "billing", not {exactly_once!r}')
        if exactly_once is not None and retry_unknown:
            raise ValueError("give exactly_once or retry_unknown, not both")
        options = ProducerOptions(retry_unknown, linger, delivery_timeout, max_in_flight, max_buffered_bytes)
        stream = await self._describe()
        shards = await list_shard_messages(self._transport, self.name)
        session = None if exactly_once is None else await Session.open(self._transport, self.name, exactly_once)
        producer = AsyncProducer(self._transport, stream, shards, session, options)
        await asyncio.sleep(0)  # a task that is cancelled before its first step could not send what is queued
        return producer

    async def import_records(
        self,
        records: Input,
        *,
        producer: str,
        input_number: int = 0,
        delivery_timeout: float = ProducerOptions.delivery_timeout,
    ) -> ImportSummary:
        """Stores each (partition key, data) pair once, however often the program is killed and run again.

        A rerun must yield the same records in the same order, and may add more. It skips those that are stored.
        A record may also be (key, data, headers) or (key, data, headers, producer_time), as for `put`. The time
        and the headers `traceparent` and `tracestate` may differ in a rerun.

        Args:
            producer: The producer's name. Opening it fences earlier runs.
            input_number: Tells successive inputs of one producer apart. A higher number starts a new input.
            delivery_timeout: Seconds without progress after which the import stops.

        Raises:
            BraidError: With the reason "NUMBER_PASSED" if the input differs from the stored one. Nothing is stored.
            DeliveryError: Some records failed. Run the import again.
            DataLossError: The cluster was restored from a backup meanwhile. Import under another producer's name.
        """
        cluster = await self._cluster_id()
        try:
            async with self.producer(exactly_once=producer, delivery_timeout=delivery_timeout) as writer:
                resumed = Import(writer._session, input_number)
                async for record in _iterate(records):
                    for entry in resumed.push(*check_input(writer._inbox, record)):
                        await writer._enqueue(*entry)
                summary = resumed.finish()
        except BraidError:
            await self._check_not_restored(cluster)
            raise
        await self._check_not_restored(cluster)
        return summary

    @opens
    async def reader(
        self, start: Start | Mapping[str, str] = "earliest", *, name: str | None = None, max_batch_records: int = 1_000
    ) -> AsyncReader:
        """Opens a reader of all shards.

        Args:
            start: "earliest", "latest", a datetime, a timedelta for that long ago, or a reader's `checkpoint()`.
                A time in the future acts as "latest".
            name: The reader's name in the lag metrics of nodes since version 0.3.0. Readers with the same name share a
                read rate.
            max_batch_records: The most records in a batch.
        """
        check_count("max_batch_records", max_batch_records, 1, _BATCH_RECORDS_MAX)
        if name is not None:
            check_name("name", name)
        if isinstance(start, Mapping):
            _check_checkpoint(start)
            shards = await list_shard_messages(self._transport, self.name)
            positions = start
        else:
            position = starting_position(start)
            shards = await list_shard_messages(self._transport, self.name)
            positions = await resolve(self._transport, self.name, beginnings(map(Shard.from_message, shards)), position)
        return AsyncReader(
            self._transport, self.name, shards, positions, name=name, max_batch_records=max_batch_records
        )

    @opens
    async def group(
        self,
        name: str,
        *,
        start: Start = "earliest",
        member: str | None = None,
        session_timeout: float = 15,
        max_batch_records: int = 1_000,
        auto_commit: bool = True,
        max_poll_interval: float | None = None,
        on_assign: ShardCallback | None = None,
        on_revoke: ShardCallback | None = None,
    ) -> AsyncGroupConsumer:
        """Joins a consumer group, and creates it if there is none.

        Args:
            start: Where a new group begins, as for `reader`. An existing group continues at its committed offsets.
            member: A name that is unique in the group; random by default. It fences an older member of this name.
            session_timeout: Seconds without a heartbeat after which other members take the shards: 5 to 600.
            max_batch_records: The most records in a batch.
            auto_commit: Whether asking for a batch commits the previous one. Otherwise only `commit` does.
            max_poll_interval: Seconds without a poll after which the member leaves. Its next poll joins again.
            on_assign: Gets the ids of new shards, inside `poll` and before their first batch.
            on_revoke: Gets the ids of shards that the member gives back, has finished or has lost, inside `poll` or
                `close`. It can still commit those that are not lost. With asyncio, both may be coroutine functions.
        """
        options = GroupOptions(auto_commit, max_poll_interval, on_assign, on_revoke)
        check_range("session_timeout", session_timeout, 5, 600)
        check_count("max_batch_records", max_batch_records, 1, _BATCH_RECORDS_MAX)
        request = v1.ConsumerGroupHeartbeatRequest(
            stream_name=self.name,
            group_name=name,
            member=f"member-{secrets.token_hex(8)}" if member is None else member,
            starting_position=starting_position(start),
            session_ms=round(session_timeout * 1000),
            incarnation=0,
        )
        return await AsyncGroupConsumer.join(self._transport, request, max_batch_records, options)

    async def to_arrow(
        self,
        since: Start = "earliest",
        until: Start = "latest",
        *,
        max_bytes: int = 1 << 30,
        fields: bool = False,
        metadata: bool = False,
    ) -> pyarrow.Table:
        """Returns the records that arrived at or after `since` and before `until`, each partition key's in order.

        With `fields`, the table has the typed columns of `braid sql`, which must be on PATH.
        With `metadata`, it has two more columns at its end: the records' headers and their producer's time.

        Raises:
            BraidError: With the reason "LIMIT_EXCEEDED" if the table would be larger than `max_bytes`.
            DataLossError: Retention overtook the read, or some of the records were in a lost object.
        """
        from braid._arrow import read_table

        check_count("max_bytes", max_bytes, 1, 1 << 62)
        bounds = starting_position(since, "since"), starting_position(until, "until")
        ranges = await plan_time_range(self._transport, self.name, *bounds)
        if fields:
            from braid._fields import read_fields

            return await read_fields(self._transport.settings, self.name, *bounds, max_bytes, metadata=metadata)
        return await read_table(self._transport, self.name, ranges, max_bytes, metadata=metadata)

    async def to_pandas(
        self,
        since: Start = "earliest",
        until: Start = "latest",
        *,
        max_bytes: int = 1 << 30,
        fields: bool = False,
        metadata: bool = False,
    ) -> pandas.DataFrame:
        """Returns the table of `to_arrow` as a DataFrame."""
        return (await self.to_arrow(since, until, max_bytes=max_bytes, fields=fields, metadata=metadata)).to_pandas()

    async def create(
        self,
        shards: int = 1,
        *,
        retention: timedelta | None = None,
        local_retention: timedelta | None = None,
        limits: Limits | None = None,
        tags: Mapping[str, str] | None = None,
        exist_ok: bool = False,
        deletion_protection: bool = False,
        compression: bool | None = None,
    ) -> None:
        """Creates the stream. With `exist_ok`, an existing stream is no error, and keeps its settings.

        `deletion_protection` and `compression` take a further call, so they also apply to an existing stream: a retry
        completes them. From feature level 21 on, a new stream is compressed by default.
        """
        check_count("shards", shards, 1, _SHARDS_MAX)
        request = v1.CreateStreamRequest(
            stream_name=self.name,
            shard_count=shards,
            retention_ms=_retention_ms(retention),
            local_retention_ms=_local_retention_ms(local_retention),
            limits=None if limits is None else _limits(limits),
            tags=_tags(tags or {}),
        )
        try:
            await self._transport.call(request, v1.CreateStreamResponse, Effect.ONCE)
        except AlreadyExistsError:
            if not exist_ok:
                raise
        else:
            await self._check_local_retention(local_retention)
        if deletion_protection:
            await self._set_deletion_protection(enabled=True)
        await self._wait_for("ACTIVE")
        if compression is not None:
            await self._set_compression(enabled=compression)

    async def delete(self, *, missing_ok: bool = False) -> None:
        """Deletes the stream with all its records, and waits until its name is free."""
        try:
            await self._transport.call(
                v1.DeleteStreamRequest(stream_name=self.name), v1.DeleteStreamResponse, Effect.ONCE
            )
        except NotFoundError:
            if not missing_ok:
                raise
        await self._wait_for("deleted")

    async def describe(self) -> StreamDescription:
        """Returns the stream's status and settings."""
        return StreamDescription.from_message(await self._describe())

    async def update(
        self,
        *,
        retention: timedelta | None = None,
        local_retention: timedelta | None = None,
        limits: Limits | None = None,
        deletion_protection: bool | None = None,
        compression: bool | None = None,
    ) -> None:
        """Changes the given settings. `local_retention` needs an object store.

        While `deletion_protection` is on, every call that would delete the stream is refused.
        `compression` applies to new records, and needs feature level 21.
        """
        request = v1.UpdateStreamRequest(
            stream_name=self.name,
            retention_ms=_retention_ms(retention),
            local_retention_ms=_local_retention_ms(local_retention),
        )
        if limits is not None:
            request.changed_limits.CopyFrom(_limits(limits))
            # An older node reads only this field, which has all limits.
            request.limits.CopyFrom((await self._describe()).limits)
            request.limits.MergeFrom(request.changed_limits)
        has_settings = any(setting is not None for setting in (retention, local_retention, limits))
        if has_settings or (deletion_protection is None and compression is None):
            await self._change(request, v1.UpdateStreamResponse)
            await self._check_local_retention(local_retention)
        if deletion_protection is not None:
            await self._set_deletion_protection(enabled=deletion_protection)
        if compression is not None:
            await self._set_compression(enabled=compression)

    async def _set_compression(self, *, enabled: bool) -> None:
        # Below feature level 21 nothing is compressed, and an older node does not know the change.
        if not (await self._describe()).takes_metadata:
            if enabled:
                needs = "compression needs feature level 21: `braid cluster upgrade --finalize` raises it"
                raise BraidError(f"stream {self.name} has the other settings, but {needs}", reason="UNSUPPORTED")
            return
        request = v1.ChangeAttributesRequest(stream_name=self.name, compression=enabled)
        await self._transport.call(request, v1.ChangeAttributesResponse, Effect.IDEMPOTENT)
        await self._wait_for("ACTIVE")

    async def _set_deletion_protection(self, *, enabled: bool) -> None:
        request = v1.SetDeletionProtectionRequest(stream_name=self.name, enabled=enabled)
        await self._transport.call(request, v1.SetDeletionProtectionResponse, Effect.IDEMPOTENT)

    async def _check_local_retention(self, asked: timedelta | None) -> None:
        # An older node ignores the field.
        if asked is not None and (await self.describe()).local_retention is None:
            message = f"stream {self.name} has the other settings, but no local retention: upgrade the cluster"
            raise BraidError(message)

    async def tag(self, tags: Mapping[str, str] | None = None, *, remove: Iterable[str] = ()) -> None:
        """Sets `tags`, and removes the tags with the keys in `remove`."""
        change = v1.TagsChange(set=_tags(tags or {}), remove=[remove] if isinstance(remove, str) else remove)
        request = v1.ChangeAttributesRequest(stream_name=self.name, tags=change)
        await self._transport.call(request, v1.ChangeAttributesResponse, Effect.IDEMPOTENT)

    async def shards(self) -> list[Shard]:
        """Returns the open shards and the closed ones within retention, parents before children."""
        return await list_shards(self._transport, self.name)

    async def split(self, shard_id: str, *, at: int | None = None) -> None:
        """Splits a shard in the middle, or so that `at` is the upper child's first hash key."""
        request = v1.SplitShardRequest(
            stream_name=self.name, shard_to_split=shard_id, new_starting_hash_key="" if at is None else str(at)
        )
        await self._change(request, v1.SplitShardResponse)

    async def merge(self, shard_id: str, adjacent_shard_id: str) -> None:
        """Merges two shards with adjacent hash ranges."""
        request = v1.MergeShardsRequest(
            stream_name=self.name, shard_to_merge=shard_id, adjacent_shard_to_merge=adjacent_shard_id
        )
        await self._change(request, v1.MergeShardsResponse)

    async def scale(self, shards: int) -> None:
        """Changes the number of open shards, to between half and twice the current number."""
        check_count("shards", shards, 1, _SHARDS_MAX)
        request = v1.UpdateShardCountRequest(stream_name=self.name, target_shard_count=shards)
        await self._change(request, v1.UpdateShardCountResponse)

    async def groups(self) -> dict[str, GroupDescription]:
        """Returns the stream's consumer groups by name."""
        request = v1.DescribeConsumerGroupsRequest(stream_name=self.name)
        response = await self._transport.call(request, v1.DescribeConsumerGroupsResponse)
        return {group.group_name: GroupDescription.from_message(group) for group in response.groups}

    async def reset_group(self, name: str, start: Start, *, force: bool = False) -> None:
        """Makes a consumer group start again at `start`. It needs `force` while members are alive."""
        request = v1.ChangeConsumerGroupRequest(
            stream_name=self.name, group_name=name, reset_to=starting_position(start), force=force
        )
        await self._transport.call(request, v1.ChangeConsumerGroupResponse, Effect.ONCE)

    async def delete_group(self, name: str, *, force: bool = False) -> None:
        """Deletes a consumer group and its committed offsets. It needs `force` while members are alive."""
        request = v1.ChangeConsumerGroupRequest(stream_name=self.name, group_name=name, delete=True, force=force)
        await self._transport.call(request, v1.ChangeConsumerGroupResponse, Effect.ONCE)

    async def _cluster_id(self) -> str:
        """Empty if the node does not tell it, or not at once."""
        request = v1.DescribeStreamRequest(stream_name=self.name)
        try:
            response = await self._transport.call(request, v1.DescribeStreamResponse, timeout=_CLUSTER_ID_TIMEOUT)
        except BraidError:
            return ""
        return response.cluster_id

    async def _check_not_restored(self, cluster: str) -> None:
        """An import that has outlasted a restore has a hole, which the next run takes for stored."""
        if not cluster:
            return
        now = await self._cluster_id()
        if now and now != cluster:
            raise DataLossError(
                f"cluster {now} replaced cluster {cluster} during this import: a restore loses the records that were "
                "put after its backup, and another run with this producer's name may skip them"
            )

    async def _describe(self, timeout: float | None = None) -> v1.StreamDescription:
        request = v1.DescribeStreamRequest(stream_name=self.name)
        return (await self._transport.call(request, v1.DescribeStreamResponse, timeout=timeout)).stream

    async def _change(self, request: Message, response: type[Message]) -> None:
        await self._transport.call(request, response, Effect.ONCE)
        await self._wait_for("ACTIVE")

    async def _wait_for(self, wanted: str) -> None:
        deadline = time.monotonic() + self._transport.settings.timeout
        while True:
            try:
                status = StreamDescription.from_message(await self._describe(deadline - time.monotonic())).status
            except NotFoundError:
                if wanted != "deleted":
                    raise
                return
            except UnavailableError as error:
                raise OutcomeUnknownError(f"the change of stream {self.name} was accepted, but then: {error}") from None
            if status == wanted:
                return
            if time.monotonic() + 2 * _STATUS_POLL_INTERVAL >= deadline:
                raise OutcomeUnknownError(f"the change of stream {self.name} was accepted, but it is still {status}")
            await asyncio.sleep(_STATUS_POLL_INTERVAL)


async def _iterate(records: Input) -> AsyncIterator[InputRecord]:
    if isinstance(records, AsyncIterable):
        async for record in records:
            yield record
    else:
        for record in records:
            yield record


def _check_checkpoint(checkpoint: Mapping[str, str]) -> None:
    entries = (f"{shard_id!r} {position!r}" for shard_id, position in checkpoint.items())
    if not checkpoint or not all(re.fullmatch(r"'shardId-\d{12}' '\d{56}'", entry, re.ASCII) for entry in entries):
        raise ValueError("start is no checkpoint: it must map shard ids to sequence numbers")


def _local_retention_ms(retention: timedelta | None) -> int | None:
    if retention is None:
        return None
    return 0 if retention == timedelta() else _retention_ms(retention)


def _retention_ms(retention: timedelta | None) -> int:
    if retention is None:
        return 0
    if not isinstance(retention, timedelta) or retention < timedelta(milliseconds=1):
        raise ValueError(f"retention must be a positive timedelta, not {retention!r}")
    return retention // timedelta(milliseconds=1)


def _limits(limits: Limits) -> v1.StreamLimits:
    given = {name: value for name, value in vars(limits).items() if value is not None}
    for name, value in given.items():
        check_count(name, value, 1, 1 << 62)
    return v1.StreamLimits(**given)


def _tags(tags: Mapping[str, str]) -> list[v1.Tag]:
    return [v1.Tag(key=key, value=value) for key, value in tags.items()]
