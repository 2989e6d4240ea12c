"""Retention removes records that a Spark query and the client's consumers have not read."""

import subprocess
from datetime import timedelta
from pathlib import Path

import pytest
from cluster import BOUND_S, Cluster, wait_for
from counting import open_shards, stored, take, write
from pyspark.errors import StreamingQueryException


def run_query(spark, cluster, stream, directory, **options):
    records = spark.readStream.format("braid").options(endpoint=cluster.endpoints[0], **options).load(stream.name)
    writer = records.writeStream.option("checkpointLocation", f"{directory}/{stream.name}").trigger(availableNow=True)
    writer.start(f"{directory}/{stream.name}-out").awaitTermination()
    return sorted(int(row.data) for row in spark.read.parquet(f"{directory}/{stream.name}-out").collect())


def test_a_loss_is_reported(spark, tmp_path):
    with Cluster(tmp_path, 1) as cluster, cluster.client() as client:
        trimmed, resharded = streams = client.stream("trimmed"), client.stream("resharded")
        checkpoints = []
        for stream in streams:
            stream.create(retention=timedelta(hours=1))
            write(stream, range(10))
            assert run_query(spark, cluster, stream, tmp_path) == list(range(10))
            with stream.reader("latest") as reader, stream.group("billing") as member:
                checkpoints.append(reader.checkpoint())
                take(member, 10)
                member.commit()
            write(stream, range(10, 15))
        for _ in range(2):
            resharded.split(open_shards(resharded)[0])

        # Retention is at least an hour, so the node restarts with its clock set forward.
        library = tmp_path / "later.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("later.c")], check=True)
        cluster.kill(0)
        cluster.start_all({"LD_PRELOAD": str(library)})
        wait_for("retention has run", lambda: not stored(trimmed) and len(resharded.shards()) == 3, 300)

        for stream, checkpoint in zip(streams, checkpoints):
            write(stream, range(15, 20))
            with pytest.raises(StreamingQueryException, match="DataLossError: retention .*removed"):
                run_query(spark, cluster, stream, tmp_path)
            assert run_query(spark, cluster, stream, tmp_path, failOnDataLoss=False) == [*range(10), *range(15, 20)]
            with stream.reader(checkpoint) as reader, stream.group("billing") as member:
                assert sorted(take(reader, 5)) == sorted(take(member, 5)) == list(range(15, 20))
        with trimmed.reader(checkpoints[0]) as reader:
            assert reader.poll(BOUND_S).missed == 5
