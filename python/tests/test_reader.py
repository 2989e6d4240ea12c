"""Readers, and time ranges as tables."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import braid
import pytest
from cluster import BOUND_S, Cluster, wait_for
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


@pytest.mark.parametrize("missing", [["WatchShards"], ["FetchRecords", "WatchShards"]], ids=str)
def test_a_node_that_lacks_a_call_is_polled(stream, without_calls, missing):
    without_calls(*missing)
    write(stream, range(100))
    with stream.reader() as reader:
        numbers = take(reader, 100)
        reshard(stream)
        write(stream, range(100, 200))
        assert_once_and_in_order(numbers + take(reader, 100), range(200))
    assert_once_and_in_order(stored(stream), range(200))


def test_a_policy_without_subscriptions_is_enough(tmp_path):
    with Cluster(tmp_path, 1, secured=True) as cluster, cluster.client() as admin:

        def access(*arguments):
            flags = [f"--ca={cluster.credentials['ca']}", f"--key-file={cluster.credentials['key_file']}"]
            return subprocess.check_output(cluster.command("access", *arguments, *flags), text=True, timeout=BOUND_S)

        clicks = admin.stream("clicks")
        clicks.create(2, limits=braid.Limits(read_calls_per_s=100))
        write(clicks, range(100))
        access("user", "set", "ann", "--allow=kinesis:Get*", "--allow=kinesis:ListShards", "--stream=clicks")
        with cluster.client(key_file=None, key=access("key", "create", "ann")) as ann:
            stream = ann.stream("clicks")
            assert_once_and_in_order(list(stream.to_pandas().data.map(int)), range(100))
            with stream.reader("latest") as reader, stream.group("billing") as member:
                write(clicks, range(100, 200))
                assert_once_and_in_order(take(reader, 100), range(100, 200))
                assert_once_and_in_order(take(member, 200), range(200))
                member.commit()


def test_only_a_named_reader_has_a_lag_even_if_it_starts_behind(new_stream, cli):
    stream = new_stream(1)
    with stream.producer() as producer:
        for _ in range(4000):
            producer.put("key", bytes(1000))
    with stream.reader(name="billing", max_batch_records=10) as named, stream.reader(max_batch_records=10) as unnamed:
        assert named.poll(BOUND_S) and unnamed.poll(BOUND_S) and stream.to_arrow()
        (row,) = wait_for("the lag is known", lambda: cli("consumer", "lag", stream.name)[0])
    assert row["consumer"] == "billing"
    assert 2000 < row["unread_records"] < 4000


def test_a_reader_takes_one_subscription_for_each_raft_group(new_stream, monkeypatch):
    watch, watches = braid._transport.Transport.watch, {}

    def note(transport, request):
        watches[request.group] = list(request.shard_ids)
        return watch(transport, request)

    monkeypatch.setattr(braid._transport.Transport, "watch", note)
    stream = new_stream(40)
    with stream.reader() as reader:
        wait_for("all shards are watched", lambda: sum(map(len, watches.values())) == 40)
        write(stream, range(200))
        assert_once_and_in_order(take(reader, 200), range(200))
    assert len(watches) <= 3


def test_records_are_the_same_in_both_encodings(stream, without_calls):
    with stream.producer() as producer:
        for number in range(40):
            producer.put("ké" * (number + 1), bytes(number)).result(BOUND_S)
    encoded = stream.to_arrow()
    without_calls("FetchRecords")
    assert stream.to_arrow() == encoded
    assert encoded.num_rows == 40


def test_readers_of_one_name_share_its_rate_without_errors(new_stream):
    stream = new_stream(1, braid.Limits(write_bytes_per_s=64 << 20))
    with stream.producer() as producer:
        for number in range(30):
            producer.put("key", str(number).ljust(100_000))
    with stream.reader(name="shared") as first, stream.reader(name="shared") as second:
        assert take(first, 30) == take(second, 30) == list(range(30))


@pytest.mark.parametrize("missing", [[], ["FetchRecords"]], ids=["fetching", "polling"])
def test_a_running_reader_is_told_of_a_restore(tmp_path, without_calls, missing):
    without_calls(*missing)
    with Cluster(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("restored")
        stream.create(1)
        write(stream, range(3))
        subprocess.run(cluster.command("backup", "create", tmp_path / "backup"), check=True, timeout=BOUND_S)
        write(stream, range(3, 7))
        with stream.reader() as reader:
            assert take(reader, 7) == list(range(7))
            cluster.restore(tmp_path / "backup")
            write(stream, [7])
            assert reader.poll(BOUND_S).diverged == 4
