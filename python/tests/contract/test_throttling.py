"""A shard is the bottleneck."""

import concurrent.futures
import itertools
import threading

import braid
from braid.v1 import braid_pb2 as v1
from cluster import wait_for
from counting import stored

RIVAL = 1_000_000


def throttled(write_bytes_per_s):
    return braid.Limits(write_bytes_per_s=write_bytes_per_s, read_bytes_per_s=256 << 20)


def test_an_exactly_once_producer_gets_in_beside_a_rival_that_fills_the_shard(new_driver, new_stream):
    stream = new_stream(1, throttled(1 << 20))
    new_driver().producer(stream).start_queueing(range(RIVAL, 2 * RIVAL), size=4_000)
    wait_for("the rival has used up the shard's burst", lambda: len(stored(stream)) > 400)

    producer = new_driver().producer(stream, exactly_once="billing")
    producer.queue(range(600), size=4_000)
    producer.assert_acked(range(600))
    assert sorted(number for number in stored(stream) if number < RIVAL) == list(range(600))


def test_an_exactly_once_producer_locks_no_rival_out(driver, client, new_stream):
    rate, size, count = 256 << 10, 4_000, 400
    stream = new_stream(1, throttled(rate))
    producer = driver.producer(stream, exactly_once="billing")
    request = v1.PutRecordRequest(stream_name=stream.name, partition_key="rival", data=str(RIVAL).encode())
    is_over = threading.Event()

    def put_small_records():
        while not is_over.wait(0.05):
            client.call(request, v1.PutRecordResponse)

    with concurrent.futures.ThreadPoolExecutor() as threads:
        rival = threads.submit(put_small_records)
        try:
            producer.queue(range(count), size=size)
            producer.assert_acked(range(count))
        finally:
            is_over.set()
        rival.result()

    runs = [len(list(run)) for is_rival, run in itertools.groupby(stored(stream), RIVAL.__eq__) if not is_rival]
    assert max(runs) * size <= 3 * rate, f"the producer took the shard for more than 3 s at a time: {runs}"


def test_a_slow_shard_drops_nothing_while_it_makes_progress(driver, new_stream):
    stream = new_stream(1, throttled(64 << 10))
    producer = driver.producer(stream, delivery_timeout=3)
    producer.queue(range(200), keys=1, size=2_000)  # 5 s after the burst
    producer.assert_acked(range(200))
    assert stored(stream) == list(range(200))
