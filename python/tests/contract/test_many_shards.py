"""More shards than one connection has streams, all on one node."""

import pytest
from cluster import Cluster

COUNT = 6_000


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("many"), 1) as started:
        yield started


@pytest.mark.parametrize("kind", ["reader", "member"])
def test_2000_shards(driver, new_stream, kind):
    stream = new_stream(2_000)
    consumer = getattr(driver, kind)(stream)
    # Through the same client, whose connections the consumer must not use up.
    producer = driver.producer(stream)
    producer.queue(range(COUNT), keys=COUNT)
    producer.assert_acked(range(COUNT))
    assert sorted(consumer.take(COUNT)) == list(range(COUNT))
    stream.delete()
