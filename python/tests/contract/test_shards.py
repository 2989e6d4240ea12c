"""Shards are split, merged and moved, lose their leader, or are many."""

import braid
from braid.v1 import braid_pb2 as v1
from counting import assert_once_and_in_order, open_shards

# Slow enough that records are on their way during each change.
LIMITS = braid.Limits(write_records_per_s=500, read_bytes_per_s=256 << 20)
RECORDS_PER_CHANGE = 1_500


def write_during(producer, changes):
    """Returns the numbers of the records."""
    for nth, change in enumerate(changes):
        producer.start_queueing(range(nth * RECORDS_PER_CHANGE, (nth + 1) * RECORDS_PER_CHANGE))
        change()
        producer.driver.receive()
    numbers = range(len(changes) * RECORDS_PER_CHANGE)
    producer.assert_acked(numbers)
    return numbers


def test_resharding_keeps_each_key_in_order(driver, new_stream):
    stream = new_stream(2, LIMITS)
    consumers = [driver.reader(stream), driver.member(stream)]
    changes = [
        lambda: stream.split(open_shards(stream)[0]),
        lambda: stream.merge(*open_shards(stream)[-2:]),
        lambda: stream.scale(4),
    ]
    numbers = write_during(driver.producer(stream), changes)
    for consumer in [*consumers, driver.reader(stream)]:
        assert_once_and_in_order(consumer.take(len(numbers)), numbers)


def test_moves_and_a_killed_leader_lose_and_repeat_nothing(driver, cluster, client, cli, new_stream):
    stream = new_stream(2, LIMITS)
    reader, member = driver.reader(stream), driver.member(stream)

    def first_shard():
        request = v1.ListShardsRequest(stream_name=stream.name)
        return client.call(request, v1.ListShardsResponse, idempotent=True).shards[0]

    def move():
        cli("shard", "move", stream.name, 0, "--to-group", first_shard().group % 3 + 1)

    def kill_leader():
        cluster.kill(first_shard().leader_node - 1)

    numbers = write_during(driver.producer(stream, exactly_once="billing"), [move, kill_leader, move])
    assert_once_and_in_order(reader.take(len(numbers)), numbers)
    # A group promises each record at least once.
    assert_once_and_in_order(dict.fromkeys(member.take(len(numbers))), numbers)
