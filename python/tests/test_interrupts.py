"""A `poll` that does not return consumes nothing."""

import asyncio
import gc
import itertools
import sys
from concurrent.futures import ThreadPoolExecutor

import braid
import pytest
from cluster import BOUND_S
from counting import assert_once_and_in_order, reshard, take, write

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def poll_with_interrupt(consumer, step):
    """Python runs signal handlers when a function begins, and after a call into C. This interrupts one such step."""
    steps = itertools.count()

    def interrupt(frame, event, argument):
        if event in ("call", "c_return") and next(steps) == step:
            raise KeyboardInterrupt

    gc.disable()  # a finalizer would swallow the interrupt
    sys.setprofile(interrupt)
    try:
        return consumer.poll(BOUND_S)
    except KeyboardInterrupt:
        return None
    finally:
        sys.setprofile(None)
        gc.enable()


def interrupt_every_step(consumer, stored_position):
    last = consumer.poll(BOUND_S).records[0]
    for step in itertools.count():
        if poll_with_interrupt(consumer, step):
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
