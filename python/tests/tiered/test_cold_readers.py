"""Every kind of reader gets a resharded stream whose first 2,000 records are only in the bucket."""

import json
import subprocess
from types import SimpleNamespace

import pytest
from cluster import BOUND_S, UNLIMITED, wait_for
from counting import assert_once_and_in_order, reshard, stored, take, write
from test_kinesis import connect
from tiers import TieredCluster

ALL = range(3000)


@pytest.fixture(scope="module")
def cold(tmp_path_factory):
    with TieredCluster(tmp_path_factory.mktemp("cold")) as cluster, cluster.client() as client:
        stream = client.stream("cold")
        stream.create(3, limits=UNLIMITED)
        write(stream, ALL[:1000])
        reshard(stream)
        write(stream, ALL[1000:2000])
        middle = min(row["arrival_time"] for row in stream.to_arrow().to_pylist() if int(row["data"]) >= 1000)
        cluster.evict(stream)
        write(stream, ALL[2000:])
        yield SimpleNamespace(cluster=cluster, stream=stream, middle=middle)


def test_subscriptions_groups_and_arrow(cold):
    with cold.stream.reader() as reader, cold.stream.group("billing") as member:
        assert_once_and_in_order(take(reader, len(ALL)), ALL)
        assert_once_and_in_order(take(member, len(ALL)), ALL)
    with cold.stream.reader(cold.middle) as reader:
        assert_once_and_in_order(take(reader, 2000), ALL[1000:])
    assert sorted(stored(cold.stream)) == list(ALL)


def test_kinesis_by_time(cold):
    kinesis, numbers = connect(cold.cluster.endpoints[0]), []
    for shard in cold.stream.shards():
        iterator = kinesis.get_shard_iterator(
            StreamName="cold", ShardId=shard.id, ShardIteratorType="AT_TIMESTAMP", Timestamp=cold.middle
        )["ShardIterator"]
        while iterator:
            page = kinesis.get_records(ShardIterator=iterator)
            numbers += [int(record["Data"]) for record in page["Records"]]
            iterator = page["MillisBehindLatest"] and page.get("NextShardIterator")
    assert_once_and_in_order(numbers, ALL[1000:])


def test_sql(cold):
    result = cold.cluster.run(
        "sql", "--keep-non-json", "SELECT count(*) AS rows, count(DISTINCT _data) AS numbers FROM cold", "-o", "json"
    )
    assert json.loads(result) == {"rows": len(ALL), "numbers": len(ALL)}


def test_a_delivery(cold, tmp_path):
    def delivered():
        return [int(line) for file in tmp_path.glob("lake/**/*.jsonl") for line in file.read_text().split()]

    (tmp_path / "worker.toml").write_text(f'directories = ["{tmp_path}"]')
    with subprocess.Popen(cold.cluster.command("worker", "--config", tmp_path / "worker.toml")) as worker:
        try:
            lake = (tmp_path / "lake").as_uri()
            cold.cluster.run(
                "delivery", "create", "lake", "--stream=cold", "--to", lake, "--every=1s", "--from=trim-horizon"
            )
            wait_for("all is delivered", lambda: len(delivered()) >= len(ALL))
        finally:
            worker.kill()
    assert sorted(delivered()) == list(ALL)


def test_an_outage_fails_commands_and_delays_a_reader(tmp_path):
    with TieredCluster(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("cold")
        stream.create(limits=UNLIMITED)
        write(stream, ALL)
        cluster.evict(stream)
        cluster.bucket.rename(tmp_path / "away")
        with stream.reader() as reader:
            for arguments in (["get", "cold"], ["sql", "SELECT count(*) FROM cold"]):
                command = cluster.command(*arguments, "--timeout=5s")
                result = subprocess.run(command, capture_output=True, text=True, timeout=BOUND_S, check=False)
                assert result.returncode != 0
                assert (result.stdout, "object store is unavailable" in result.stderr) == ("", True), result.stderr
            assert reader.poll(1) is None
            (tmp_path / "away").rename(cluster.bucket)
            assert take(reader, len(ALL)) == list(ALL)
