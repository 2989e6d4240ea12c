"""A `poll` that does not return consumes nothing, and no interrupted call loses a record."""

import asyncio
import gc
import itertools
import random
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import braid
import pytest
from cluster import BOUND_S, wait_for
from counting import assert_once_and_in_order, records, reshard, stored, take, write

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


INTERRUPTED = object()
SEED = 96


def with_interrupt(step, function, *arguments):
    """Python runs signal handlers when a function begins, and in or after a call into C. This interrupts one such step."""
    steps = itertools.count()

    def interrupt(frame, event, argument):
        if argument is not sys.setprofile and event in ("call", "c_call", "c_return") and next(steps) == step:
            raise KeyboardInterrupt

    gc.disable()  # a finalizer would swallow the interrupt
    sys.setprofile(interrupt)
    try:
        return function(*arguments)
    except KeyboardInterrupt:
        return INTERRUPTED
    finally:
        sys.setprofile(None)
        gc.enable()


def interrupt_every_step(consumer, stored_position):
    last = consumer.poll(BOUND_S).records[0]
    for step in itertools.count():
        if with_interrupt(step, consumer.poll, BOUND_S) is not INTERRUPTED:
            break
        assert stored_position(last.shard_id) == last.sequence_number, f"at step {step}"
        last = consumer.poll(BOUND_S).records[0]
        assert last.json() == step + 1
    assert step > 10


def test_a_checkpoint_omits_the_batch_of_an_interrupted_poll(new_stream):
    stream = new_stream(1)
    write(stream, range(500))
    with stream.reader(max_batch_records=1) as reader:
        interrupt_every_step(reader, lambda shard_id: reader.checkpoint()[shard_id])


def test_a_commit_omits_the_batch_of_an_interrupted_poll(new_stream):
    def commit(shard_id):
        member.commit()
        return stream.groups()["billing"].shards[shard_id].committed

    stream = new_stream(1)
    write(stream, range(500))
    with stream.group("billing", max_batch_records=1) as member:
        interrupt_every_step(member, commit)


class Interrupter:
    """Interrupts calls at random steps."""

    def __init__(self):
        self.count = 0
        self._random = random.Random(SEED)

    def call(self, steps, function, *arguments):
        result = with_interrupt(self._random.randrange(steps), function, *arguments)
        self.count += result is INTERRUPTED
        return result

    def chance(self, probability):
        return self._random.random() < probability


@pytest.mark.parametrize("kind", ["reader", "group", "manual group"])
def test_a_thousand_interrupts_of_a_consumer_miss_no_record(stream, kind):
    def open_consumer(checkpoint):
        if kind == "reader":
            return stream.reader(checkpoint, max_batch_records=2)
        callbacks = {"on_assign": len, "on_revoke": len} if kind == "manual group" else {}
        return stream.group("billing", max_batch_records=2, auto_commit=not callbacks, **callbacks)

    write(stream, range(1000))
    reshard(stream)
    write(stream, range(1000, 2000))
    interrupter, numbers, checkpoint = Interrupter(), [], "earliest"
    while len(numbers) < 2000:
        # What a program does after Ctrl-C: it stores its position and ends. The next run continues there.
        with open_consumer(checkpoint) as consumer:
            while len(numbers) < 2000:
                batch = interrupter.call(70, consumer.poll, 0.05 if kind == "manual group" else BOUND_S)
                if batch is INTERRUPTED and interrupter.chance(0.01):
                    break
                if batch is not INTERRUPTED:
                    numbers += [record.json() for record in batch or ()]
                if kind != "reader" and (batch is None or interrupter.chance(0.02)):
                    interrupter.call(70, consumer.commit)
            checkpoint = consumer.checkpoint() if kind == "reader" else consumer.commit()
    assert_once_and_in_order(numbers, range(2000))
    assert interrupter.count >= 1000


@pytest.mark.parametrize("name", [None, "interrupted"])
def test_a_thousand_interrupts_of_a_producer_lose_no_record(stream, name):
    interrupter, deliveries, called_back = Interrupter(), {}, []
    producer = stream.producer(exactly_once=name, max_buffered_bytes=300)
    for number, (key, data) in enumerate(records(range(3000))):
        delivery = interrupter.call(50, producer.put, key, data, called_back.append)
        if delivery is not INTERRUPTED:
            deliveries[number] = delivery
            if interrupter.chance(0.02):
                interrupter.call(50, delivery.result)
        if interrupter.chance(0.02):
            interrupter.call(70, producer.flush)
    wait_for("all are sent without a flush", lambda: all(delivery.done() for delivery in deliveries.values()))
    while interrupter.call(100, producer.close) is INTERRUPTED:
        pass
    # An interrupted put has queued its record, or not.
    numbers = stored(stream)
    assert_once_and_in_order(numbers, sorted(set(numbers) | deliveries.keys()))
    assert len(called_back) == len(numbers)
    assert len({delivery.result() for delivery in deliveries.values()}) == len(deliveries)
    assert interrupter.count >= 1000


def test_an_interrupted_flush_leaves_the_error_for_the_next(stream, proxy):
    with braid.Client(proxy.endpoint) as client:
        producer = client.stream(stream.name).producer(delivery_timeout=0.01)
        proxy.close()
        for step in itertools.count():
            producer.put("key", "fails")
            try:
                assert with_interrupt(step, producer.flush) is INTERRUPTED
            except braid.DeliveryError:
                break
            with pytest.raises(braid.DeliveryError, match="^(1 .* and 0|0 .* and 1) may"):
                producer.flush()
    assert step > 10


def test_a_flush_that_times_out_behind_a_callback_does_not_warn(stream):
    def block(delivery):
        is_blocked.set()
        may_return.wait(BOUND_S)

    is_blocked = threading.Event()
    may_return = threading.Event()
    gc.collect()  # the coroutines of other tests' interrupted calls
    with stream.producer() as producer, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        producer.put("key", "1", on_delivery=block)
        assert is_blocked.wait(BOUND_S)
        with pytest.raises(TimeoutError, match="does not respond"):
            producer.flush(timeout=0)
        may_return.set()
        producer.flush()
        gc.collect()
    assert [warning for warning in caught if "never awaited" in str(warning.message)] == []


def test_a_cancelled_close_leaves_the_records_on_their_way(cluster, stream):
    async def main():
        async with braid.AsyncClient(cluster.endpoints) as client:
            for turns in range(10):
                producer = await client.stream(stream.name).producer()
                delivery = await producer.put("key", str(turns))
                closing = asyncio.create_task(producer.close())
                for _ in range(turns):
                    await asyncio.sleep(0)
                closing.cancel()
                await asyncio.wait_for(producer.close() if turns % 2 else client.streams(), BOUND_S)
                await (delivery if turns else producer.flush())

    asyncio.run(main())
    assert stored(stream) == list(range(10))


@pytest.mark.parametrize("kind", ["reader", "group"])
def test_cancelled_polls_lose_nothing(cluster, stream, kind):
    async def consume(consumer):
        numbers = []
        turns = itertools.cycle(range(6))
        while len(numbers) < 200:
            polling = asyncio.create_task(consumer.poll())
            for _ in range(next(turns)):
                await asyncio.sleep(0)
            if not polling.cancel():
                numbers += [record.json() for record in polling.result()]
        return numbers

    async def run():
        async with braid.AsyncClient(cluster.endpoints) as client:
            same = client.stream(stream.name)
            opening = same.reader(max_batch_records=3) if kind == "reader" else same.group("g", max_batch_records=3)
            return await consume(await opening)

    write(stream, range(100))
    reshard(stream)
    write(stream, range(100, 200))
    assert_once_and_in_order(asyncio.run(asyncio.wait_for(run(), BOUND_S)), range(200))


def test_threads_that_share_a_reader_get_different_batches(stream):
    write(stream, range(500))
    with stream.reader(max_batch_records=1) as reader, ThreadPoolExecutor(4) as pool:
        parts = list(pool.map(lambda _: take(reader, 125), range(4)))
    assert sorted(itertools.chain(*parts)) == list(range(500))
