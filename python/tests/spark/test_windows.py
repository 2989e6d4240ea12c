"""Event-time windows over a million out-of-order records equal a batch computation."""

import json
import random
from collections import defaultdict

from cluster import wait_for
from counting import reshard
from pyspark.sql import functions as F

RECORDS, PER_SECOND, DISORDER_S, BATCH = 1_000_000, 100, 120, 100_000
START_S = 1_800_000_000


def readings():
    rng = random.Random(45)
    for number in range(RECORDS):
        time = START_S + number // PER_SECOND - rng.randrange(DISORDER_S)
        yield {"device": f"device-{rng.randrange(100)}", "value": rng.randrange(1000), "ts": time}


def batch_windows(rows):
    values = defaultdict(list)
    for row in rows:
        values[row["ts"] // 60 * 60, row["device"]].append(row["value"])
    return sorted((*key, len(found), sum(found)) for key, found in values.items())


def start_query(spark, cluster, stream, directory):
    options = {"endpoint": ",".join(cluster.endpoints), "maxRecordsPerBatch": BATCH}
    records = spark.readStream.format("braid").options(**options).load(stream.name)
    rows = records.select(F.from_json(F.col("data").cast("string"), "device string, value long, ts long").alias("r"))
    windows = (
        rows.select("r.*", F.timestamp_seconds("r.ts").alias("time"))
        # The producer's lanes add disorder of their own: up to 2,000 records each.
        .withWatermark("time", "10 minutes")
        .groupBy(F.window("time", "1 minute"), "device")
        .agg(F.count("*").alias("count"), F.sum("value").alias("sum"))
        .select(F.unix_seconds("window.start").alias("start"), "device", "count", "sum")
    )
    return windows.writeStream.option("checkpointLocation", f"{directory}/checkpoint").start(f"{directory}/out")


def test_windows_survive_resharding_a_killed_node_and_a_restart(spark, cluster, new_stream, tmp_path):
    stream, rows = new_stream(3), list(readings())

    def write(first, last):
        with stream.producer(exactly_once="readings") as producer:
            for row in rows[first:last]:
                producer.put(row["device"], json.dumps(row))

    def has_planned(batch):
        assert query.isActive, query.exception()
        return (tmp_path / "checkpoint/offsets" / str(batch)).exists()

    write(0, 200_000)
    reshard(stream)
    write(200_000, 400_000)
    query = start_query(spark, cluster, stream, tmp_path)
    try:
        wait_for("the second batch begins", lambda: has_planned(1), 600)
        cluster.kill(0)
        reshard(stream)
        write(400_000, 600_000)
        wait_for("the fourth batch begins", lambda: has_planned(3), 600)
    finally:
        query.stop()
    progress = query.recentProgress
    cluster.start_all()
    stream.scale(5)
    write(600_000, RECORDS)
    # It moves the watermark past all other windows.
    rows.append({"device": "last", "value": 0, "ts": START_S + 1_000_000})
    write(RECORDS, RECORDS + 1)

    query = start_query(spark, cluster, stream, tmp_path)
    try:
        query.processAllAvailable()
    finally:
        query.stop()
    assert query.recentProgress[0].batchId >= 3, "the query has resumed"
    assert max(batch.numInputRows for batch in progress + query.recentProgress) == BATCH
    assert sorted(map(tuple, spark.read.parquet(f"{tmp_path}/out").collect())) == batch_windows(rows[:RECORDS])
    executors = spark.sparkContext._jsc.sc().statusStore().executorList(True)
    assert sum(executors.apply(index).completedTasks() > 0 for index in range(executors.size())) == 2
