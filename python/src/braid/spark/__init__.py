"""Braid as a Spark data source, for batch and streaming queries. See docs/use/spark.md."""

from __future__ import annotations

try:
    from pyspark.sql.streaming import datasource as _  # noqa: F401 - new in 4.2
except ImportError as missing:
    raise ImportError("braid.spark needs pyspark 4.2 or newer: pip install 'pyspark>=4.2'") from missing

from pyspark.sql import SparkSession
from pyspark.sql.datasource import (
    DataSource,
    DataSourceReader,
    DataSourceStreamReader,
    DataSourceStreamWriter,
    DataSourceWriter,
)
from pyspark.sql.types import StructType

from braid.spark._options import Options
from braid.spark._read import BatchReader, RefusedStreamReader, StreamReader, stream_schema
from braid.spark._write import BatchWriter, StreamWriter

__all__ = ["BraidDataSource", "register"]


def register(spark: SparkSession) -> None:
    """Makes `format("braid")` available in this session."""
    spark.dataSource.register(BraidDataSource)


class BraidDataSource(DataSource):
    """Reads and writes one stream."""

    @classmethod
    def name(cls) -> str:
        return "braid"

    def schema(self) -> StructType:
        return stream_schema(metadata=Options(self.options).flag("includeMetadata", default=False))

    def reader(self, schema: StructType) -> DataSourceReader:
        return BatchReader(Options(self.options), schema)

    def streamReader(self, schema: StructType) -> DataSourceStreamReader:
        try:
            return StreamReader(Options(self.options), schema)
        except (ValueError, OSError) as error:
            return RefusedStreamReader(error)

    def writer(self, schema: StructType, overwrite: bool) -> DataSourceWriter:
        return BatchWriter(Options(self.options), schema, overwrite)

    def streamWriter(self, schema: StructType, overwrite: bool) -> DataSourceStreamWriter:
        return StreamWriter(Options(self.options), schema, overwrite)
