"""A source that reads kinesalite, moto, or another Braid cluster. AWS itself is not tested."""

import hashlib
from types import SimpleNamespace

import boto3
import pytest
from cluster import wait_for
from counting import assert_once_and_in_order, records, reshard, stored, write
from kinesis_servers import AgingProxy, FaultyProxy, server
from sites import count


@pytest.fixture
def kinesis(request, tmp_path):
    with server(getattr(request, "param", "kinesalite"), tmp_path / "kinesis.log") as (port, client):
        client.create_stream(StreamName="orders", ShardCount=2)
        until_active(client)
        yield SimpleNamespace(port=port, client=client)


def until_active(client):
    client.get_waiter("stream_exists").wait(StreamName="orders", WaiterConfig={"Delay": 0.1, "MaxAttempts": 600})


def put(client, numbers):
    entries = [{"PartitionKey": key, "Data": data} for key, data in records(numbers)]
    for start in range(0, len(entries), 500):
        assert client.put_records(StreamName="orders", Records=entries[start : start + 500])["FailedRecordCount"] == 0


def put_aggregates(client, numbers):
    """As the KPL does: an aggregate has one shard's records, the key "a", and its first record's hash key."""

    def hash_key(key):
        return int.from_bytes(hashlib.md5(key.encode()).digest(), "big")

    def field(tag, content):
        """Protobuf's encoding, for less than 128 bytes."""
        return bytes([tag << 3 | 2, len(content)]) + content

    for shard in (0, 1):
        own = [(key, data) for key, data in records(numbers) if hash_key(key) >> 127 == shard]
        for start in range(0, len(own), 30):
            parts = own[start : start + 30]
            message = b"".join(field(1, key.encode()) for key, _ in parts)
            for nth, (_, data) in enumerate(parts):
                message += field(3, bytes([1 << 3, nth]) + field(3, data.encode()))
            aggregate = b"\xf3\x89\x9a\xc2" + message + hashlib.md5(message).digest()
            explicit = str(hash_key(parts[0][0]))
            client.put_record(StreamName="orders", PartitionKey="a", ExplicitHashKey=explicit, Data=aggregate)


def split_and_merge(client):
    """Splits the first shard, and merges the last two."""

    def open_shards():
        shards = client.list_shards(StreamName="orders")["Shards"]
        shards = [shard for shard in shards if "EndingSequenceNumber" not in shard["SequenceNumberRange"]]
        return sorted(shards, key=lambda shard: int(shard["HashKeyRange"]["StartingHashKey"]))

    first = open_shards()[0]
    middle = sum(map(int, first["HashKeyRange"].values())) // 2
    client.split_shard(StreamName="orders", ShardToSplit=first["ShardId"], NewStartingHashKey=str(middle))
    until_active(client)
    lower, upper = (shard["ShardId"] for shard in open_shards()[-2:])
    client.merge_shards(StreamName="orders", ShardToMerge=lower, AdjacentShardToMerge=upper)
    until_active(client)


def create_source(site, port, stream="orders"):
    key = site.directory / "aws.key"
    key.touch(0o600)
    key.write_text("test:test")
    url = f"kinesis+http://127.0.0.1:{port}/orders"
    return ("source", "create", "aws", "--stream", stream, "--from", url, "--remote-key-file", key)


def assert_copied(client, stream, total):
    """A last record shows that no doubled one is still to come."""
    wait_for("all is copied", lambda: count(stream) >= total)
    put(client, range(total, total + 50))
    wait_for("the last records are copied", lambda: set(range(total, total + 50)) <= set(stored(stream)))
    assert_once_and_in_order(stored(stream), range(total + 50))


@pytest.mark.parametrize("kinesis", ["kinesalite", "moto"], indirect=True)
def test_throttling_expired_iterators_and_killed_workers_double_nothing(second, kinesis):
    orders = second.create("orders", 3)
    put(kinesis.client, range(1_000))
    with FaultyProxy(kinesis.port) as proxy:
        second.run(*create_source(second, proxy.port))
        for start in (1_000, 2_000):
            put_aggregates(kinesis.client, range(start, start + 500))
            put(kinesis.client, range(start + 500, start + 1_000))
            wait_for("some of them are copied", lambda start=start: count(orders) > start)
            second.kill_worker()
            second.start_worker()
        assert_copied(kinesis.client, orders, 3_000)
        assert proxy.calls["ExpiredIteratorException"] and proxy.calls["ProvisionedThroughputExceededException"]


def test_closed_parents_come_first_also_if_they_are_empty(second, kinesis):
    """moto is left out: it moves a parent's records into the children."""
    orders = second.create("orders", 3)
    split_and_merge(kinesis.client)
    put(kinesis.client, range(1_000))
    split_and_merge(kinesis.client)
    put(kinesis.client, range(1_000, 2_000))
    with FaultyProxy(kinesis.port) as proxy:
        second.run(*create_source(second, proxy.port))
        for start in (2_000, 3_000):
            wait_for("the source keeps up", lambda start=start: count(orders) >= start)
            split_and_merge(kinesis.client)
            reshard(orders)
            put(kinesis.client, range(start, start + 1_000))
            second.kill_worker()
            second.start_worker()
        assert_copied(kinesis.client, orders, 4_000)


def test_a_recreated_stream_stops_the_source_until_the_loss_is_accepted(second, kinesis):
    orders = second.create("orders")
    put(kinesis.client, range(100))
    second.run(*create_source(second, kinesis.port))
    wait_for("all is copied", lambda: count(orders) == 100)
    second.run("source", "pause", "aws")
    kinesis.client.delete_stream(StreamName="orders")
    wait_for("it is gone", lambda: not kinesis.client.list_streams()["StreamNames"])
    kinesis.client.create_stream(StreamName="orders", ShardCount=2)
    until_active(kinesis.client)
    put(kinesis.client, range(100, 200))

    second.run("source", "resume", "aws", "--no-wait")
    second.wait_until_stopped("source", "aws", "deleted and created again")
    assert "created again" in second.findings()
    assert count(orders) == 100
    second.run("source", "resolve", "aws", "--accept-loss")
    assert_copied(kinesis.client, orders, 200)


def test_braids_own_api_is_a_source_but_not_for_itself(first, second):
    original, orders = first.create("orders"), second.create("orders")
    write(original, range(1_000))
    reshard(original)
    write(original, range(1_000, 2_000))
    assert "loop" in second.run(*create_source(second, second.ports[0]))
    second.run("source", "delete", "aws", "--yes")

    second.run(*create_source(second, first.ports[0]))
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    client = boto3.client("kinesis", "us-east-1", endpoint_url=f"http://{first.endpoints[0]}", **keys)
    assert_copied(client, orders, 2_000)


def test_records_without_a_key_are_copied(first, second):
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    client = boto3.client("kinesis", "us-east-1", endpoint_url=f"http://{first.endpoints[0]}", **keys)
    client.create_stream(
        StreamName="orders", StreamModeDetails={"StreamMode": "ON_DEMAND"}, RecordDistributionStrategy="AUTO"
    )
    until_active(client)
    client.put_records(StreamName="orders", Records=[{"Data": str(number)} for number in range(100)])
    orders = second.create("orders")
    second.run(*create_source(second, first.ports[0]))
    wait_for("all is copied", lambda: count(orders) == 100)
    assert sorted(stored(orders)) == list(range(100))


def test_an_iterator_that_retention_overtakes_stops_the_source(second, kinesis):
    """kinesalite removes nothing, so the proxy makes the records old, and then hides the first ones."""
    orders = second.create("orders")
    put(kinesis.client, range(100))
    with AgingProxy(kinesis.port) as proxy:
        second.run(*create_source(second, proxy.port))
        wait_for("the old records are copied", lambda: count(orders) == 100)
        proxy.hidden = range(150)
        put(kinesis.client, range(100, 200))
        second.wait_until_stopped("source", "aws", "gap: Kinesis may have removed records")

        second.run("source", "pause", "aws")
        kinesis.client.increase_stream_retention_period(StreamName="orders", RetentionPeriodHours=168)
        second.run("source", "resume", "aws", "--no-wait")
        second.wait_until_stopped("source", "aws", "gap: Kinesis may have removed records")
    assert sorted(stored(orders)) == list(range(100))


def test_an_overtaken_iterator_that_finds_no_more_records_stops_the_source_too(second, kinesis):
    orders = second.create("orders")
    put(kinesis.client, range(100))
    with AgingProxy(kinesis.port) as proxy:
        second.run(*create_source(second, proxy.port))
        wait_for("the old records are copied", lambda: count(orders) == 100)
        proxy.hidden = range(200)
        put(kinesis.client, range(100, 200))
        proxy.behind_s = 0
        second.wait_until_stopped("source", "aws", "gap: Kinesis may have removed records")


def test_records_that_a_lowered_retention_removed_during_a_pause_are_a_gap(second, kinesis):
    orders = second.create("orders")
    kinesis.client.increase_stream_retention_period(StreamName="orders", RetentionPeriodHours=168)
    put(kinesis.client, range(100))
    with AgingProxy(kinesis.port) as proxy:
        second.run(*create_source(second, proxy.port))
        wait_for("the old records are copied", lambda: count(orders) == 100)
        second.run("source", "pause", "aws")
        wait_for("it has stopped", lambda: second.json("source", "describe", "aws")["state"] == "paused")
        proxy.hidden = range(150)
        put(kinesis.client, range(100, 200))
        second.run("source", "resume", "aws", "--no-wait")
        second.wait_until_stopped("source", "aws", "gap: Kinesis may have removed records")
        assert count(orders) == 100

        second.run("source", "resolve", "aws", "--accept-loss")
        wait_for("the rest is copied", lambda: count(orders) == 150)
    assert_once_and_in_order(stored(orders), [*range(100), *range(150, 200)])


def test_the_largest_record_names_the_limit_to_raise(second, kinesis):
    orders = second.create("orders")
    kinesis.client.put_record(StreamName="orders", PartitionKey="k", Data=bytes((1 << 20) - 1))
    second.run(*create_source(second, kinesis.port))
    second.wait_until_stopped("source", "aws", "braid stream update orders --max-record-bytes")
    second.run("stream", "update", "orders", "--max-record-bytes", "2MiB")
    wait_for("the record is copied", lambda: count(orders) == 1)
