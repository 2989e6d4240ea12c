"""Test input: record N has the data N, and one of 50 keys."""

import time

from cluster import BOUND_S


def records(numbers):
    return ((f"key-{number % 50}", str(number)) for number in numbers)


def write(stream, numbers):
    with stream.producer(exactly_once="counting") as producer:
        for key, data in records(numbers):
            producer.put(key, data)


def take(consumer, count):
    """The numbers of at least `count` records, in the order of their arrival."""
    numbers, deadline = [], time.monotonic() + BOUND_S
    while len(numbers) < count:
        batch = consumer.poll(deadline - time.monotonic())
        assert batch is not None, f"got {len(numbers)} of {count} records"
        numbers += [int(record.data) for record in batch]
    return numbers


def stored(stream):
    return [int(data) for data in stream.to_arrow()["data"].to_pylist()]


def assert_once_and_in_order(numbers, expected):
    """Order counts within each key."""
    assert sorted(numbers, key=lambda number: number % 50) == sorted(expected, key=lambda number: number % 50)


def open_shards(stream):
    """Their ids, in the order of their hash ranges."""
    return [shard.id for shard in sorted(stream.shards(), key=lambda shard: shard.starting_hash_key) if shard.is_open]


def reshard(stream):
    """Splits the first shard, and merges the last two."""
    stream.split(open_shards(stream)[0])
    stream.merge(*open_shards(stream)[-2:])
