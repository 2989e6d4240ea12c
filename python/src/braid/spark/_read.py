"""Batch and streaming reads. The driver plans ranges of offsets, and each task reads one as Arrow batches."""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import NoReturn

import pyarrow as pa
from pyspark.sql.datasource import DataSourceReader, DataSourceStreamReader, InputPartition
from pyspark.sql.pandas.types import from_arrow_schema
from pyspark.sql.streaming.datasource import ReadAllAvailable, ReadLimit, ReadMaxRows, SupportsTriggerAvailableNow
from pyspark.sql.types import StructType

from braid import _arrow
from braid._micro_batches import latest_offset, limit_offset, up_to
from braid._portal import iterate, run
from braid._positions import beginnings, list_shards, resolve, starting_position
from braid._ranges import ShardRange, plan_time_range, ranges_between, read_range
from braid.spark._options import Options
from braid.v1 import braid_pb2 as v1

Offset = dict[str, str]


def stream_schema(*, metadata: bool) -> StructType:
    return from_arrow_schema(_arrow.SCHEMA_WITH_METADATA if metadata else _arrow.SCHEMA)


class _RangeReader:
    """What both kinds of read do in a task. Spark pickles it."""

    def __init__(self, options: Options, schema: StructType) -> None:
        self._metadata = options.flag("includeMetadata", default=False)
        fixed = stream_schema(metadata=self._metadata).simpleString()
        if schema.simpleString() != fixed:
            raise ValueError(f"a stream has a fixed schema, {fixed}: parse its data with from_json")
        self._target = options.target()
        self._partition_records = options.count("maxRecordsPerPartition") or 1_000_000
        self._fail_on_data_loss = options.flag("failOnDataLoss", default=True)
        # All tasks of a query share its read rate in a shard.
        self._name = f"spark-{secrets.token_hex(8)}"

    def read(self, partition: InputPartition) -> Iterator[pa.RecordBatch]:
        wanted: ShardRange | None = partition.value
        if wanted is None:  # for an empty range, Spark makes up one partition
            return
        with self._target.connect() as transport:
            chunks = read_range(
                transport, self._target.stream, wanted, name=self._name, fail_on_data_loss=self._fail_on_data_loss
            )
            with closing(iterate(chunks)) as blocking_chunks:
                for records in blocking_chunks:
                    yield _arrow.record_batch(wanted.shard_id, records, metadata=self._metadata)

    def _partitions(self, ranges: Iterable[ShardRange]) -> list[InputPartition]:
        return [InputPartition(part) for whole in ranges for part in whole.split(self._partition_records)]


class BatchReader(_RangeReader, DataSourceReader):
    """Reads a time range."""

    def __init__(self, options: Options, schema: StructType) -> None:
        super().__init__(options, schema)
        self._since, self._until = options.position("since", "earliest"), options.position("until", "latest")
        options.refuse_others("a batch read")

    def partitions(self) -> list[InputPartition]:
        with self._target.connect() as transport:
            return self._partitions(run(plan_time_range(transport, self._target.stream, self._since, self._until)))


class StreamReader(_RangeReader, DataSourceStreamReader, SupportsTriggerAvailableNow):
    """Reads micro-batches. All its state is in the offsets, which Spark keeps in its checkpoint."""

    def __init__(self, options: Options, schema: StructType) -> None:
        super().__init__(options, schema)
        self._since = options.position("since", "earliest")
        self._batch_records = options.count("maxRecordsPerBatch")
        options.refuse_others("a streaming read")
        self._available: Offset | None = None
        self._latest: Offset | None = None

    def initialOffset(self) -> Offset:
        return self._resolve(self._since)

    def getDefaultReadLimit(self) -> ReadLimit:
        return ReadAllAvailable() if self._batch_records is None else ReadMaxRows(self._batch_records)

    def prepareForTriggerAvailableNow(self) -> None:
        self._available = self._resolve(starting_position("latest"))

    def latestOffset(self, start: Offset, limit: ReadLimit) -> Offset:
        stream = self._target.stream
        with self._target.connect() as transport:
            end = self._latest = run(latest_offset(transport, stream, start, fail_on_data_loss=self._fail_on_data_loss))
            if self._available is not None:
                end = up_to(start, end, self._available)
            if isinstance(limit, ReadMaxRows):
                end = run(limit_offset(transport, stream, start, end, limit.max_rows))
        return end

    def reportLatestOffset(self) -> Offset | None:
        return self._latest

    def partitions(self, start: Offset, end: Offset) -> list[InputPartition]:
        return self._partitions(ranges_between(start, end))

    def _resolve(self, position: v1.StartingPosition) -> Offset:
        with self._target.connect() as transport:
            shards = beginnings(run(list_shards(transport, self._target.stream)))
            return run(resolve(transport, self._target.stream, shards, position))


class RefusedStreamReader(DataSourceStreamReader, SupportsTriggerAvailableNow):
    """Raises an error at its first use. PySpark hides one from `streamReader` behind an UnboundLocalError."""

    def __init__(self, error: Exception) -> None:
        self._error = error

    def initialOffset(self) -> Offset:
        raise self._error

    def prepareForTriggerAvailableNow(self) -> None:
        raise self._error

    def latestOffset(self, start: Offset, limit: ReadLimit) -> Offset:
        raise self._error

    def partitions(self, start: Offset, end: Offset) -> list[InputPartition]:
        raise self._error

    def read(self, partition: InputPartition) -> NoReturn:
        raise self._error
