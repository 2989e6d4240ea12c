"""The offsets of Spark's streaming reads, without Spark."""

import random

import pytest
from braid._micro_batches import latest_offset, limit_offset, up_to
from braid._portal import iterate, run
from braid._ranges import ranges_between, read_range
from braid._sequence import next_offset, position_after, position_before, same_shard
from counting import assert_once_and_in_order, open_shards, reshard, write


def checkpoint(stream, start="earliest"):
    with stream.reader(start) as reader:
        return reader.checkpoint()


def micro_batches(stream, start, limit, bound=None):
    """Each batch's numbers, and the last offset."""
    transport, batches = stream._inner._transport, []
    while True:
        end = run(latest_offset(transport, stream.name, start, fail_on_data_loss=True))
        end = run(limit_offset(transport, stream.name, start, up_to(start, end, bound) if bound else end, limit))
        if end == start:
            return [batch for batch in batches if batch], end
        parts = [part for whole in ranges_between(start, end) for part in whole.split(40)]
        chunks = [chunk for part in parts for chunk in iterate(read_range(transport, stream.name, part, name="test"))]
        batches.append([int(record.data) for chunk in chunks for record in chunk])
        start = end


@pytest.mark.parametrize("limit", [100, 73])
def test_limited_batches_take_the_oldest_records_of_all_shards(stream, limit):
    start = checkpoint(stream)
    for first in range(0, 600, 100):
        write(stream, range(first, first + 100))
        if first in (0, 300):
            stream.split(open_shards(stream)[0])
        elif first == 200:
            reshard(stream)
    batches, end = micro_batches(stream, start, limit)
    assert {len(batch) for batch in batches[:-1]} == {limit}
    assert_once_and_in_order([number for batch in batches for number in batch], range(600))
    for earlier, later in zip(batches, batches[1:]):
        assert max(earlier) // 100 <= min(later) // 100, "no shard is a whole write ahead of another"
    assert sorted(end) == sorted(open_shards(stream))


def test_no_record_of_a_limited_batch_arrived_after_one_of_the_next(new_stream):
    stream = new_stream(shards=4)
    start = checkpoint(stream)
    with stream.producer() as producer:
        for number in range(400):
            producer.put(f"key-{number}", str(number)).result()
    table = stream.to_arrow().to_pydict()
    arrival = {int(data): time for data, time in zip(table["data"], table["arrival_time"])}
    batches, _ = micro_batches(stream, start, 80)
    assert [len(batch) for batch in batches] == [80] * 5
    for earlier, later in zip(batches, batches[1:]):
        assert max(arrival[number] for number in earlier) <= min(arrival[number] for number in later)


def test_a_bound_keeps_out_later_records_and_shards(stream):
    start = checkpoint(stream)
    write(stream, range(100))
    bound = checkpoint(stream, "latest")
    write(stream, range(100, 200))
    reshard(stream)
    write(stream, range(200, 300))
    first, middle = micro_batches(stream, start, 1000, bound)
    second, _ = micro_batches(stream, middle, 1000)
    assert [sorted(batch) for batch in first + second] == [list(range(100)), list(range(100, 300))]


def test_positions_keep_their_shard_and_offset(new_stream):
    first, second = (shard.starting_sequence_number for shard in new_stream().shards())
    rng = random.Random(45)
    for offset in [0, 1, 2, *(rng.getrandbits(rng.randint(1, 62)) for _ in range(500))]:
        position = position_before(offset, first)
        assert (len(position), next_offset(position)) == (56, offset)
        assert same_shard(position, first) and not same_shard(position, second)
    assert next_offset(position_after(first)) == 1
