"""Producers at a shard's limits."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import braid
import pytest
from cluster import BOUND_S, wait_for
from counting import stored


def write_padded(stream, count, size, **options):
    """Returns the bytes of the records' keys and data."""
    with stream.producer(**options) as producer:
        for number in range(count):
            producer.put("mine", str(number).ljust(size))
    return count * (len("mine") + size)


def mine(stream):
    frame = stream.to_pandas()
    return list(frame[frame.partition_key == "mine"].data.map(int))


@contextlib.contextmanager
def rival(stream):
    """Another producer, which uses all of the shard that it can get."""
    is_over = threading.Event()

    def fill():
        with stream.producer(max_buffered_bytes=100_000) as producer:
            while not is_over.is_set():
                producer.put("other", bytes(4000))

    with ThreadPoolExecutor() as pool:
        filling = pool.submit(fill)
        try:
            wait_for("the rival has used the shard's burst", lambda: stream.to_arrow().num_rows > 270)
            yield
        finally:
            is_over.set()
        filling.result(BOUND_S)


@pytest.mark.parametrize("name", [None, "billing"])
def test_a_throttled_producer_sends_at_most_twice_what_it_stores(new_stream, proxy, name):
    stream = new_stream(1, braid.Limits(read_bytes_per_s=256 << 20))
    with braid.Client(proxy.endpoint) as client:
        size = write_padded(client.stream(stream.name), 600, 4000, exactly_once=name)
    assert stored(stream) == list(range(600))
    assert size < proxy.request_bytes <= 2 * size


def test_an_exactly_once_producer_gets_its_share_beside_a_rival(new_stream, proxy):
    stream = new_stream(1, braid.Limits(read_bytes_per_s=256 << 20))
    with rival(stream), braid.Client(proxy.endpoint) as client:
        size = write_padded(client.stream(stream.name), 300, 4000, exactly_once="billing", delivery_timeout=10)
    assert mine(stream) == list(range(300))
    assert size < proxy.request_bytes <= 2 * size


def test_no_record_times_out_while_its_shard_makes_progress(new_stream):
    stream = new_stream(1, braid.Limits(write_bytes_per_s=64 << 10))
    write_padded(stream, 130, 2000, delivery_timeout=2)  # three seconds beyond the burst
    assert stored(stream) == list(range(130))


def test_a_throttled_shard_does_not_delay_the_others(new_stream):
    stream = new_stream(2, braid.Limits(write_records_per_s=5))
    producer = stream.producer(max_in_flight=1)
    hot = [producer.put("a", "") for _ in range(1000)]
    assert producer.put("b", "").result(BOUND_S).shard_id != hot[0].result(BOUND_S).shard_id
    assert not hot[-1].done()
    stream.update(limits=braid.Limits(write_records_per_s=100_000))
    producer.close(timeout=BOUND_S)  # at the old rate, it would take 200 s
