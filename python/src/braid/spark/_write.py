"""Batch and streaming writes. Each task succeeds only when all its records are acknowledged.

With a producer name, each partition of a batch is an import: a repeated task skips what is stored, and fails if its
rows differ from those of the earlier attempt.
"""

from __future__ import annotations

import abc
from collections.abc import Iterator
from datetime import datetime
from typing import Any, ClassVar

import pyarrow as pa
from pyspark import TaskContext
from pyspark.sql.datasource import DataSourceArrowWriter, DataSourceStreamArrowWriter, WriterCommitMessage
from pyspark.sql.types import BinaryType, StringType, StructType

from braid._blocking import Stream
from braid._errors import BraidError
from braid._inbox import Data
from braid._metadata import Headers
from braid._options import check_count, check_name
from braid._stream import AsyncStream
from braid.spark._options import Options

# Leaves room for the partition's number in a producer's 128 characters.
_PRODUCER_CHARACTERS = 100
_METADATA_TYPES = {
    "headers": ("array<struct<key:string,value:binary>>", "array<struct<key:string,value:string>>"),
    "producer_time": ("timestamp",),
}


class _PartitionWriter(abc.ABC):
    """What both kinds of write do in a task. Spark pickles it."""

    # For a producer that has stored other rows.
    _REMEDY: ClassVar[str]

    def __init__(self, options: Options, schema: StructType, overwrite: bool) -> None:
        if overwrite:
            raise ValueError('a stream cannot be overwritten: use the mode "append"')
        types = {field.name: field.dataType for field in schema}
        has_key = isinstance(types.get("partition_key"), StringType)
        if not has_key or not isinstance(types.get("data"), (StringType, BinaryType)):
            needed = "partition_key (string) and data (string or binary)"
            raise ValueError(f"a write needs the columns {needed}, but has {schema.simpleString()}")
        self._metadata_columns = _metadata_columns(schema) if options.flag("includeMetadata", default=False) else []
        self._target = options.target()
        self._producer = options.text("producer")
        if self._producer is not None:
            check_name("producer", self._producer)
            check_count("the length of producer", len(self._producer), 1, _PRODUCER_CHARACTERS)

    def write(self, iterator: Iterator[pa.RecordBatch]) -> WriterCommitMessage:
        task, timeout = TaskContext.get(), self._target.settings.timeout
        assert task is not None
        with self._target.connect() as transport:
            stream = Stream(AsyncStream(transport, self._target.stream))
            if self._producer is None:
                with stream.producer(retry_unknown=True, delivery_timeout=timeout) as producer:
                    for partition_key, data, headers, time in _rows(iterator, self._metadata_columns):
                        producer.put(partition_key, data, headers=headers, producer_time=time)
            else:
                self._import(stream, f"{self._producer}.{task.partitionId()}", self._input_number(task), iterator)
        return WriterCommitMessage()

    def _import(self, stream: Stream, producer: str, number: int, batches: Iterator[pa.RecordBatch]) -> None:
        timeout = self._target.settings.timeout
        rows = _rows(batches, self._metadata_columns)
        try:
            stream.import_records(rows, producer=producer, input_number=number, delivery_timeout=timeout)
        except BraidError as error:
            if error.reason != "NUMBER_PASSED":
                raise
            raise BraidError(f"producer {self._producer}: {error}. {self._REMEDY}", reason=error.reason) from None

    @abc.abstractmethod
    def _input_number(self, task: TaskContext) -> int: ...


class BatchWriter(_PartitionWriter, DataSourceArrowWriter):
    """Appends a DataFrame."""

    _REMEDY = "For new data, raise the option inputNumber"

    def __init__(self, options: Options, schema: StructType, overwrite: bool) -> None:
        super().__init__(options, schema, overwrite)
        self._number = options.count("inputNumber", least=0)
        if self._number is not None and self._producer is None:
            raise ValueError("inputNumber needs the option producer")
        options.refuse_others("a batch write")

    def _input_number(self, task: TaskContext) -> int:
        return self._number or 0


class StreamWriter(_PartitionWriter, DataSourceStreamArrowWriter):
    """Appends each micro-batch."""

    _REMEDY = "A new checkpoint needs a new name, and a repeated micro-batch needs the same rows in the same order"

    def __init__(self, options: Options, schema: StructType, overwrite: bool) -> None:
        super().__init__(options, schema, overwrite)
        for applied_by_spark in ("checkpointLocation", "queryName"):
            options.text(applied_by_spark)
        options.refuse_others("a streaming write")

    def _input_number(self, task: TaskContext) -> int:
        batch_id = task.getLocalProperty("streaming.sql.batchId")
        if batch_id is None:
            raise ValueError("the option producer needs a micro-batch query")
        return int(batch_id)


def _metadata_columns(schema: StructType) -> list[str]:
    types = {field.name: field.dataType.simpleString() for field in schema if field.name in _METADATA_TYPES}
    if not types:
        raise ValueError("includeMetadata needs the column headers, or producer_time, or both")
    for name, found in types.items():
        if found not in _METADATA_TYPES[name]:
            raise ValueError(f"the column {name} must be {_METADATA_TYPES[name][0]}, not {found}")
    return list(types)


def _rows(
    batches: Iterator[pa.RecordBatch], metadata_columns: list[str]
) -> Iterator[tuple[str, Data, Headers | None, datetime | None]]:
    for batch in batches:
        for name in ("partition_key", "data"):
            if batch.column(name).null_count:
                raise ValueError(f"{name} is null in a row: a record needs both columns")
        columns = {name: batch.column(name).to_pylist() for name in ("partition_key", "data", *metadata_columns)}
        absent = [None] * batch.num_rows
        headers = map(_to_pairs, columns["headers"]) if "headers" in columns else absent
        yield from zip(columns["partition_key"], columns["data"], headers, columns.get("producer_time", absent))


def _to_pairs(headers: list[dict[str, Any]] | None) -> Headers | None:
    return None if headers is None else [(header["key"], header["value"]) for header in headers]
