"""Readers, and time ranges as tables."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import braid
import pytest
from cluster import BOUND_S, wait_for
from counting import assert_once_and_in_order, reshard, stored, take, write


def test_a_reader_follows_splits_and_merges_while_a_node_dies(cluster, stream):
    def produce():
        for first in range(0, 3000, 1000):
            write(stream, range(first, first + 1000))
            reshard(stream)
        cluster.kill(0)
        write(stream, range(3000, 4000))

    with cluster.client() as client, ThreadPoolExecutor() as pool:
        client._inner._transport._current = 0
        with client.stream(stream.name).reader("latest") as reader:
            producing = pool.submit(produce)
            assert_once_and_in_order(take(reader, 4000), range(4000))
            producing.result()


def test_a_checkpoint_continues_after_any_batch(stream):
    for first in range(0, 300, 100):
        write(stream, range(first, first + 100))
        reshard(stream)
    numbers, start = [], "earliest"
    while len(numbers) < 300:
        with stream.reader(start, max_batch_records=17) as reader:
            taken = take(reader, 1)
            start = json.loads(json.dumps(reader.checkpoint()))
        assert len(taken) <= 17
        numbers += taken
    assert_once_and_in_order(numbers, range(300))
    with stream.reader(start) as reader:
        assert reader.poll(0.3) is None


def test_a_checkpoint_of_another_stream_is_refused(stream):
    created = stream.describe().created
    with stream.reader() as reader:
        checkpoint = reader.checkpoint()
        stream.delete()
        with pytest.raises(braid.NotFoundError):
            reader.poll(BOUND_S)
    wait_for("the next second", lambda: datetime.now(timezone.utc) > created + timedelta(seconds=2))
    stream.create(2)
    with stream.reader(checkpoint) as reader, pytest.raises(braid.BraidError, match="another stream"):
        reader.poll(BOUND_S)


def test_time_ranges_span_resharding(stream):
    for first in range(0, 300, 100):
        write(stream, range(first, first + 100))
        reshard(stream)
    frame = stream.to_pandas()
    assert list(frame.columns) == ["partition_key", "data", "shard_id", "sequence_number", "arrival_time"]
    frame["number"] = frame.data.map(int)
    assert_once_and_in_order(list(frame.number), range(300))
    since, until = (frame[frame.number >= first].arrival_time.min().to_pydatetime() for first in (100, 200))
    assert sorted(stream.to_pandas(since, until).data.map(int)) == list(range(100, 200))
    assert stream.to_arrow(timedelta(hours=1)).num_rows == 300
    assert stream.to_arrow(since, since).num_rows == stream.to_arrow("latest").num_rows == 0
    with stream.reader(since) as reader:
        record = reader.poll(BOUND_S).records[0]
        assert record.arrival_time >= since
        assert record.json() >= 100
    with stream.reader(since) as reader:
        assert_once_and_in_order(take(reader, 200), range(100, 300))
    with pytest.raises(braid.BraidError, match="raise max_bytes"):
        stream.to_arrow(max_bytes=1000)
    with pytest.raises(ValueError, match="later than until"):
        stream.to_arrow(until, since)


@pytest.mark.parametrize("start", ["oldest", datetime.fromisoformat("2026-01-01"), timedelta(-1), 7, {}, {"a": "1"}])
def test_a_bad_start_is_refused(client, start):
    with pytest.raises(ValueError, match="start"):
        client.stream("unused").reader(start)


def test_closing_ends_an_iteration_in_another_thread(stream):
    with ThreadPoolExecutor() as pool:
        with stream.reader() as reader:
            reading = pool.submit(list, reader)
        assert reading.result(BOUND_S) == []


def test_a_node_that_cannot_fetch_is_read_by_subscription(stream, monkeypatch):
    path = braid._transport._path
    monkeypatch.setattr(braid._transport, "_path", lambda request: path(request).replace("FetchRecords", "Unknown"))
    write(stream, range(100))
    reshard(stream)
    write(stream, range(100, 200))
    assert_once_and_in_order(stored(stream), range(200))


def test_readers_of_one_name_share_its_rate_without_errors(new_stream):
    stream = new_stream(1, braid.Limits(write_bytes_per_s=64 << 20))
    with stream.producer() as producer:
        for number in range(30):
            producer.put("key", str(number).ljust(100_000))
    with stream.reader(name="shared") as first, stream.reader(name="shared") as second:
        assert take(first, 30) == take(second, 30) == list(range(30))
