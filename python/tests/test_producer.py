import asyncio
import functools
import inspect
import itertools
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import braid
import pytest
from cluster import BOUND_S, wait_for
from counting import assert_once_and_in_order, records, reshard, stored, write


def test_an_ack_names_the_stored_record(stream):
    with stream.producer() as producer:
        acks = [producer.put("é", data).result(BOUND_S) for data in (b"a", "ü", bytearray(b"c"), b"")]
    rows = stream.to_arrow().to_pylist()
    assert [(row["shard_id"], row["sequence_number"]) for row in rows] == acks
    assert [row["data"] for row in rows] == [b"a", "ü".encode(), b"c", b""]


def test_bad_records_are_refused_and_the_others_stored(stream):
    with stream.producer() as producer:
        producer.put("key", "1")
        for key, data, error in [("", "", ValueError), ("k" * 257, "", ValueError), (7, "", TypeError)]:
            with pytest.raises(error, match="partition_key"):
                producer.put(key, data)
        with pytest.raises(TypeError, match="not dict"):
            producer.put("key", {})
        with pytest.raises(ValueError, match="at most 1,048,576"):
            producer.put("key", bytes(1 << 20))
        producer.put("key", "2")
    assert stored(stream) == [1, 2]
    with pytest.raises(RuntimeError, match="closed"):
        producer.put("key", "3")


@pytest.mark.parametrize(
    "options",
    [
        {"linger": -1},
        {"max_in_flight": 0},
        {"delivery_timeout": 0},
        {"exactly_once": True},
        {"exactly_once": "a", "retry_unknown": True},
    ],
)
def test_bad_options_are_refused(stream, options):
    with pytest.raises(ValueError, match=next(iter(options))):
        stream.producer(**options)


def test_large_records_pass_a_small_buffer(stream):
    with stream.producer(max_buffered_bytes=1000) as producer:
        first = producer.put("key", bytes(900_000))
        producer.put("key", bytes(900_000))
        assert first.done(), "the second put has waited for room"
    with stream.producer(linger=1) as producer:
        for _ in range(7):  # more than a call takes
            producer.put("key", bytes(900_000))
    assert stream.to_arrow().num_rows == 9


@pytest.mark.parametrize("name", [None, "throttled"])
def test_throttled_records_are_retried_in_order(new_stream, name):
    stream = new_stream(2, braid.Limits(write_records_per_s=500))
    with stream.producer(exactly_once=name, max_in_flight=1) as producer:
        for key, data in records(range(2500)):
            producer.put(key, data)
    assert_once_and_in_order(stored(stream), range(2500))


def test_a_refused_record_fails_the_flush(new_stream):
    stream = new_stream(1, braid.Limits(write_records_per_s=1))
    with stream.producer(delivery_timeout=0.5, linger=0.25) as producer:
        deliveries = [producer.put(key, data) for key, data in records(range(100))]
        with pytest.raises(braid.DeliveryError) as raised:
            producer.flush()
    assert (raised.value.reason, raised.value.unknown) == ("THROTTLED", 0)
    assert raised.value.refused == 100 - len(stored(stream)) > 0
    with pytest.raises(braid.BraidError):
        deliveries[-1].result()


@pytest.mark.parametrize(("options", "copies"), [({}, 1), ({"retry_unknown": True}, 2), ({"exactly_once": "p"}, 1)])
def test_a_lost_response(stream, proxy, options, copies):
    with braid.Client(proxy.endpoint) as client, client.stream(stream.name).producer(**options) as producer:
        with proxy.losing("responses"):
            delivery = producer.put("key", "7")
            wait_for("the record is stored", lambda: stored(stream))
        if options:
            assert delivery.result(BOUND_S).sequence_number == stream.to_arrow()["sequence_number"][-1].as_py()
        else:
            with pytest.raises(braid.OutcomeUnknownError):
                delivery.result(BOUND_S)
            with pytest.raises(braid.DeliveryError, match="0 records were refused, and 1 may"):
                producer.flush()
    assert stored(stream) == [7] * copies


def test_a_record_in_doubt_stays_unknown_when_time_runs_out(stream, proxy):
    with braid.Client(proxy.endpoint, request_timeout=2) as client:
        producer = client.stream(stream.name).producer(exactly_once="p", delivery_timeout=3)
        with proxy.losing("responses"):
            producer.put("key", "7")
            wait_for("the record is stored", lambda: stored(stream))
            proxy.close()
        with pytest.raises(braid.DeliveryError) as raised:
            producer.close()
    assert (raised.value.refused, raised.value.unknown) == (0, 1)


def test_a_newer_producer_fences_the_older(stream):
    with stream.producer(exactly_once="p") as old, stream.producer(exactly_once="p") as new:
        with pytest.raises(braid.FencedError):
            old.put("key", "1").result(BOUND_S)
        with pytest.raises(braid.FencedError):
            old.put("key", "2")
        with pytest.raises(braid.DeliveryError):
            old.flush()
        new.put("key", "3")
    assert stored(stream) == [3]


def test_a_forgotten_producer_opens_itself_again(stream):
    with stream.producer(exactly_once="p") as producer:
        # What a day without puts leaves: an old epoch, under a name that the cluster does not know.
        session = producer._inner._session
        session.name = session._request.producer = "idle"
        session.epoch -= 25 * 3_600_000
        for key, data in records(range(100)):
            producer.put(key, data)
    assert_once_and_in_order(stored(stream), range(100))


def test_threads_share_a_producer(stream):
    with stream.producer(max_buffered_bytes=2000) as producer, ThreadPoolExecutor() as pool:
        parts = pool.map(lambda first: [producer.put(*record) for record in records(range(first, 2000, 5))], range(5))
        assert sum(map(len, parts)) == 2000
    assert_once_and_in_order(stored(stream), range(2000))


@pytest.mark.parametrize("method", ["flush", "close"])
def test_each_thread_hears_of_its_failed_record(stream, method):
    with stream.producer() as producer, ThreadPoolExecutor(1) as other, ThreadPoolExecutor(1) as later:
        stream.delete()
        producer.put("key", "1")
        other.submit(producer.put, "key", "2").result()
        with pytest.raises(braid.DeliveryError):
            other.submit(producer.flush).result()
        with pytest.raises(braid.DeliveryError):
            getattr(producer, method)()
        producer.flush()
        later.submit(producer.flush).result()


def test_each_task_hears_of_its_failed_record(cluster, stream):
    async def request(producer):
        await producer.put("key", "1")
        with pytest.raises(braid.DeliveryError):
            await producer.flush()

    async def main():
        async with braid.AsyncClient(cluster.endpoints) as client, client.stream(stream.name).producer() as producer:
            await client.stream(stream.name).delete()
            await producer.put("key", "2")
            await asyncio.create_task(request(producer))
            with pytest.raises(braid.DeliveryError):
                await producer.flush()
            await producer.flush()

            # `gather` runs each call in a task of its own.
            for finish in (producer.flush, producer.close):
                await asyncio.gather(producer.put("key", "3"))
                await asyncio.create_task(request(producer))
                with pytest.raises(braid.DeliveryError):
                    await asyncio.gather(finish())
                await asyncio.gather(finish())

    asyncio.run(main())


def test_a_task_hears_of_a_record_that_it_put_during_its_flush(cluster, stream):
    async def flush_fails(producer):
        with pytest.raises(braid.DeliveryError):
            await producer.flush()

    async def main():
        async with braid.AsyncClient(cluster.endpoints) as client:
            producer = await client.stream(stream.name).producer(linger=30)
            await producer.put("key", "1")
            await asyncio.gather(producer.flush(), producer.put("key", "2"))
            await client.stream(stream.name).delete()
            await asyncio.create_task(flush_fails(producer))
            await flush_fails(producer)

    asyncio.run(main())


def test_an_asyncio_producer_can_be_mocked():
    producer = mock.create_autospec(braid.AsyncProducer, instance=True)
    for call in (producer.put("key", "1"), producer.flush(), producer.close(timeout=1)):
        asyncio.run(call)
    producer.put.assert_awaited_once_with("key", "1")
    with pytest.raises(TypeError, match="data"):
        asyncio.run(producer.put("key"))


def test_asyncio_puts_keep_their_order_and_survive_a_cancelled_waiter(cluster, stream):
    async def main():
        async with braid.AsyncClient(cluster.endpoints) as client:
            producer = await client.stream(stream.name).producer(max_buffered_bytes=1000)
            deliveries = await asyncio.gather(*(producer.put(*record) for record in records(range(500))))
            waiter = asyncio.ensure_future(deliveries[-1])
            await asyncio.sleep(0)
            waiter.cancel()
            assert len({await delivery for delivery in deliveries}) == 500
            await producer.put("key-0", "500")  # closing the client flushes it

    asyncio.run(main())
    assert_once_and_in_order(stored(stream), range(501))


def test_exactly_once_through_killed_nodes_and_resharding(cluster, new_stream):
    stream, count = new_stream(4), 0

    def disturb():
        for node in range(3):
            cluster.kill(node)
            cluster.start_all()
        reshard(stream)

    with ThreadPoolExecutor() as pool, stream.producer(exactly_once="p", max_in_flight=3) as producer:
        disturbing = pool.submit(disturb)
        while not disturbing.done():
            deliveries = [producer.put(*record) for record in records(range(count, count + 50))]
            deliveries[0].result(BOUND_S)
            count += 50
        disturbing.result()
    write(stream, range(count, count + 100))
    assert_once_and_in_order(stored(stream), range(count + 100))


@pytest.mark.parametrize("name", [None, "fallback"])
def test_a_node_without_slices_gets_single_records(stream, without_calls, name):
    without_calls("AppendSlices")
    with stream.producer(exactly_once=name, linger=1) as producer:
        deliveries = [producer.put(*record) for record in records(range(1500))]
    assert_once_and_in_order(stored(stream), range(1500))
    assert {delivery.result().sequence_number for delivery in deliveries} == set(stream.to_pandas().sequence_number)


def test_a_producer_learns_of_new_shards(stream):
    def has_learnt():
        for key, data in records(next(numbers) for _ in range(100)):
            producer.put(key, data)
        return len(producer._inner._lanes) == 4

    numbers = itertools.count()
    with stream.producer(exactly_once="p") as producer:
        stream.scale(4)
        wait_for("it has a lane for each shard", has_learnt)
        has_learnt()
    assert_once_and_in_order(stored(stream), range(next(numbers)))


def test_callbacks_get_each_outcome_before_the_flush_returns(stream, caplog):
    def blocks(delivery):
        producer.put("key", "101", on_delivery=done.append)
        producer.flush()

    done = []
    with stream.producer() as producer:
        deliveries = [producer.put("key", str(number), on_delivery=done.append) for number in range(100)]
        producer.flush()
        assert done == deliveries
        assert [delivery.result(0).sequence_number for delivery in done] == list(stream.to_pandas().sequence_number)
        producer.put("key", "100", on_delivery=blocks).result(BOUND_S)
        producer.flush()
        assert stored(stream) == list(range(102))
        wait_for("the error is logged", lambda: "an on_delivery callback must not block" in caplog.text)
        stream.delete()
        producer.put("key", "refused", on_delivery=done.append)
        with pytest.raises(braid.DeliveryError):
            producer.flush()
    with pytest.raises(braid.NotFoundError):
        done[-1].result(0)


def test_bad_arguments_of_put_and_flush_are_refused(stream):
    with stream.producer() as producer:
        for callback in (7, asyncio.sleep):
            with pytest.raises(TypeError, match="on_delivery"):
                producer.put("key", "1", on_delivery=callback)
        for call in (functools.partial(producer.put, "key", "1"), producer.flush, producer.close):
            with pytest.raises(ValueError, match="timeout"):
                call(timeout=-1)
    assert stored(stream) == []


@pytest.mark.parametrize("is_async", [False, True])
def test_put_flush_and_close_end_at_their_timeouts(stream, proxy, is_async):
    async def finish(result):
        return await result if inspect.iscoroutine(result) else result

    async def main():
        client = (braid.AsyncClient if is_async else braid.Client)(proxy.endpoint, request_timeout=BOUND_S)
        opening = client.stream(stream.name).producer(max_buffered_bytes=8)
        producer = await opening if is_async else opening
        with proxy.losing("requests"):
            sent = await finish(producer.put("key", "1"))
            with pytest.raises(TimeoutError, match="1 records are still on their way"):
                await finish(producer.flush(timeout=0.1))
            queued = await finish(producer.put("key", "2"))
            with pytest.raises(TimeoutError, match="not queued"):
                await finish(producer.put("key", "3", timeout=0.1))
            assert not sent.done()
            with pytest.raises(braid.DeliveryError, match="1 records were refused, and 1 may"):
                await finish(producer.close(timeout=0.1))
        with pytest.raises(braid.OutcomeUnknownError):
            sent.result(0)
        with pytest.raises(braid.BraidError, match="closed before"):
            queued.result(0)
        await finish(client.close())

    asyncio.run(main())


def test_the_delivery_timeout_ends_an_attempt(stream, proxy):
    with braid.Client(proxy.endpoint, request_timeout=10 * BOUND_S) as client:
        producer = client.stream(stream.name).producer(delivery_timeout=0.3)
        with proxy.losing("requests"), pytest.raises(braid.DeliveryError):
            producer.put("key", "1")
            producer.flush(timeout=5)
