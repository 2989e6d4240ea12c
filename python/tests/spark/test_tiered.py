"""Spark reads records that are only in the object store."""

from counting import reshard, write
from test_retention import run_query
from tiers import TieredCluster


def test_a_query_continues_in_evicted_records(spark, tmp_path):
    with TieredCluster(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("cold")
        stream.create(2)
        write(stream, range(100))
        assert run_query(spark, cluster, stream, tmp_path) == list(range(100))
        write(stream, range(100, 200))
        reshard(stream)
        write(stream, range(200, 300))
        cluster.evict(stream)
        write(stream, range(300, 400))
        assert run_query(spark, cluster, stream, tmp_path) == list(range(400))
        rows = spark.read.format("braid").options(endpoint=cluster.endpoints[0]).load(stream.name).collect()
        assert sorted(int(row.data) for row in rows) == list(range(400))
