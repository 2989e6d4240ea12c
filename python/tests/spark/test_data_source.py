import json
import os
import re
from datetime import datetime, timezone

import pytest
from braid._portal import run
from braid._positions import list_shards
from braid.spark import BraidDataSource
from braid.spark._options import Options
from cluster import wait_for
from counting import assert_once_and_in_order, reshard, stored, write
from manual import examples
from pyspark.sql.types import StructType


def options(cluster, stream, **more):
    return {"endpoint": ",".join(cluster.endpoints), "stream": stream.name, **more}


def test_a_batch_read_has_a_partition_for_each_range(spark, cluster, stream):
    for first in range(0, 300, 100):
        write(stream, range(first, first + 100))
        reshard(stream)
    table = stream.to_arrow()
    frame = spark.read.format("braid").options(**options(cluster, stream, maxRecordsPerPartition=30)).load()
    assert frame.toArrow().to_pylist() == table.to_pylist()
    sizes = [count["counts"] for count in table["shard_id"].value_counts().to_pylist()]
    assert frame.rdd.getNumPartitions() == sum(-(-size // 30) for size in sizes)
    times = {int(row["data"]): row["arrival_time"] for row in table.to_pylist()}
    since, until = (min(times[number] for number in range(first, first + 100)).isoformat() for first in (100, 200))
    for bounds, expected in [({"since": since, "until": until}, range(100, 200)), ({"since": "latest"}, [])]:
        rows = spark.read.format("braid").options(**options(cluster, stream, **bounds)).load().collect()
        assert_once_and_in_order([int(row.data) for row in rows], expected)


def test_a_copy_keeps_headers_and_the_producers_time_on_request(spark, cluster, stream, new_stream):
    time = datetime(2026, 1, 31, tzinfo=timezone.utc)
    stream.import_records([("key", "1", [("a", b"\xff"), ("a", b"")], time), ("key", "2")], producer="import")
    frame = spark.read.format("braid").options(**options(cluster, stream, includeMetadata=True)).load()
    assert frame.toArrow().to_pylist() == stream.to_arrow(metadata=True).to_pylist()
    copy = new_stream()
    for more in [{"includeMetadata": True}, {"includeMetadata": True, "producer": "job"}, {}]:
        frame.write.format("braid").mode("append").options(**options(cluster, copy, **more)).save()
    source, copied = (found.to_arrow(metadata=True).select(["headers", "producer_time"]) for found in (stream, copy))
    assert copied.to_pylist() == 2 * source.to_pylist() + 2 * [{"headers": [], "producer_time": None}]


def test_a_repeated_batch_write_stores_nothing_twice_under_a_name(spark, cluster, stream):
    frame = spark.range(0, 1000, numPartitions=2).selectExpr("string(id % 50) partition_key", "string(id) data")
    writer = frame.write.format("braid").mode("append").options(**options(cluster, stream))
    writer.save()
    assert sorted(stored(stream)) == list(range(1000))
    for _ in range(2):
        writer.option("producer", "job").save()
    assert sorted(stored(stream)) == sorted(2 * list(range(1000)))
    other = frame.selectExpr("partition_key", "'other' data").write.format("braid").mode("append")
    with pytest.raises(Exception, match=r"producer job: .*stored other input.*raise the option inputNumber"):
        other.options(**options(cluster, stream, producer="job")).save()
    nulls = spark.sql("SELECT 'key' partition_key, string(NULL) data")
    with pytest.raises(Exception, match="data is null in a row"):
        nulls.write.format("braid").mode("append").options(**options(cluster, stream)).save()


def test_the_examples_run_and_a_repeated_micro_batch_stores_nothing_twice(spark, cluster, client, tmp_path):
    sensors, alerts = client.stream("sensors"), client.stream("alerts")
    sensors.create(2)
    alerts.create(2)
    client.stream("doors").create(1)
    client.stream("doors").import_records([("d1", '{"device": "d1", "opened": 100}')], producer="doors")
    # The last reading ends the others' sessions.
    readings = [
        json.dumps({"id": n // 2, "device": f"d{n % 5}", "temp": n, "ts": 100 + n + n // 49 * 900}) for n in range(50)
    ]
    sensors.import_records(((json.loads(reading)["device"], reading) for reading in readings), producer="sensors")
    code = examples("use/spark.md", cluster).replace("checkpoints/", f"{tmp_path}/")
    code = code.replace('.format("braid")', f'.format("braid").option("endpoint", "{cluster.endpoints[0]}")')
    for _ in range(2):
        exec(code, names := {})  # noqa: S102
        assert sorted(data.decode() for data in alerts.to_arrow()["data"].to_pylist()) == sorted(readings[31:])
        # As if the driver had died after the write. Spark then repeats the batch.
        for name in ("0", ".0.crc"):
            os.remove(tmp_path / "hot/commits" / name)
    for name, column, expected in [
        ("once", "id", range(25)),
        ("visits", "count", [9, 10, 10, 10, 10]),
        ("draft", "temp", [1, 6, 11]),
    ]:
        names[name].select(column).writeStream.format("memory").queryName(name).trigger(
            availableNow=True
        ).start().awaitTermination()
        assert sorted(row[0] for row in spark.table(name).collect()) == list(expected), name


@pytest.mark.parametrize(
    ("operation", "given", "message"),
    [
        ("reader", {"stream": ""}, "name one stream"),
        ("reader", {"path": "other"}, "name one stream"),
        ("reader", {"since": "2026-01-31"}, "a time with a zone"),
        ("reader", {"maxRecordsPerBatch": "5"}, "a batch read has no option maxrecordsperbatch"),
        ("writer", {"inputNumber": "1"}, "needs the option producer"),
        ("streamWriter", {"producer": "a/b"}, "producer must have"),
    ],
)
def test_bad_options_are_refused(operation, given, message):
    source = BraidDataSource({"stream": "s", **given})
    arguments = [False] if operation.lower().endswith("writer") else []
    with pytest.raises(ValueError, match=re.escape(message)):
        getattr(source, operation)(source.schema(), *arguments)


@pytest.mark.parametrize(
    ("given", "trigger", "message"),
    [
        ({"until": "1h"}, {"availableNow": True}, "a streaming read has no option until"),
        ({"maxRecordsPerBatch": "0"}, {"processingTime": "1 second"}, "maxRecordsPerBatch must be between 1"),
        ({"failOnDataLoss": "no"}, {"availableNow": True}, "true or false"),
    ],
)
def test_a_bad_option_is_the_only_error_of_a_streaming_read(spark, cluster, stream, given, trigger, message):
    frame = spark.readStream.format("braid").options(**options(cluster, stream, **given)).load()
    with pytest.raises(Exception, match=message) as raised:
        frame.writeStream.format("noop").trigger(**trigger).start().awaitTermination(120)
    assert "UnboundLocalError" not in str(raised.value)


def test_a_task_connects_in_its_own_zone_and_not_the_drivers(monkeypatch):
    monkeypatch.setenv("BRAID_CLIENT_ZONE", "driver")
    target = Options({"stream": "s"}).target()
    monkeypatch.setenv("BRAID_CLIENT_ZONE", "executor")
    with target.connect() as transport:
        assert transport.settings.zone == "executor"


def test_short_tasks_stay_in_their_zone_once_one_has_found_it(cluster, stream, monkeypatch):
    monkeypatch.setenv("BRAID_CLIENT_ZONE", "z2")

    def task_begins_in_zone():
        with Options(options(cluster, stream)).target().connect() as transport:
            first = transport._current
            run(list_shards(transport, stream.name))
        return first == 2

    wait_for("a task in the zone", task_begins_in_zone)
    assert all(task_begins_in_zone() for _ in range(20))


def test_bad_schemas_and_overwriting_are_refused():
    source = BraidDataSource({"stream": "s"})
    with pytest.raises(ValueError, match="fixed schema"):
        source.reader(StructType())
    with pytest.raises(ValueError, match="needs the columns"):
        source.writer(StructType(), False)
    with pytest.raises(ValueError, match="cannot be overwritten"):
        source.writer(source.schema(), True)
