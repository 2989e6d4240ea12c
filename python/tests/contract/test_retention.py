"""Retention removes records that consumers have not read: `missed` is exact."""

import pytest
from clients import CLIENTS, Driver
from cluster import wait_for
from counting import stored, write


@pytest.fixture(scope="module")
def trimmed(aged):
    """As `aged`, but only the new records 15 to 19 are left."""
    cluster, _ = aged
    with cluster.client() as client:
        for stream in map(client.stream, CLIENTS):
            wait_for("retention has run", lambda stream=stream: not stored(stream), 200)
            write(stream, range(15, 20))
    return aged


@pytest.mark.parametrize("name", CLIENTS)
@pytest.mark.parametrize(("group", "missed"), [(None, 5), ("commits", 5), ("never-commits", 15), ("new", 0)])
def test_missed_is_exact(trimmed, name, group, missed):
    cluster, checkpoints = trimmed
    with cluster.client() as client, Driver(name, cluster) as driver:
        stream = client.stream(name)
        consumer = driver.member(stream, group) if group else driver.reader(stream, checkpoint=checkpoints[name])
        batch = consumer.poll()
        assert (batch["numbers"][0], batch["missed"]) == (15, missed)
