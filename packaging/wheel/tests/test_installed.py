"""The installed wheel, as a user's own tests use it. scripts/test-wheel runs this file outside the checkout."""

import time

import boto3
import pytest
from botocore.config import Config
from braid_server import BraidError, Node


@pytest.fixture(scope="session")
def braid_settings():
    return {
        "retention_ceiling_hours": 720,
        "shard_count_limit": False,
        "kinesis_allowed_origins": ["http://a", "http://b"],
    }


@pytest.fixture(scope="session")
def kept_client(braid_session_node):
    return boto3.client(
        "kinesis",
        endpoint_url=braid_session_node.kinesis_endpoint,
        region_name="us-east-1",
        aws_access_key_id="test",
        aws_secret_access_key="test",
    )


def create(kinesis, name):
    kinesis.create_stream(StreamName=name, ShardCount=1)
    kinesis.get_waiter("stream_exists").wait(StreamName=name)


@pytest.mark.parametrize("run", range(3))
def test_each_test_has_an_empty_node_at_the_same_endpoint(braid_node, kept_client, run):
    assert kept_client.list_streams()["StreamNames"] == []
    create(kept_client, "orders")
    kept_client.increase_stream_retention_period(StreamName="orders", RetentionPeriodHours=720)
    kept_client.put_record(StreamName="orders", PartitionKey="k", Data=str(run))
    assert [record["data"] for record in braid_node.run("get", "orders")] == [str(run)]


def test_a_throttled_stream_refuses_records(braid_node):
    kinesis = boto3.client("kinesis", config=Config(retries={"total_max_attempts": 1}))
    assert kinesis.meta.endpoint_url == braid_node.kinesis_endpoint
    create(kinesis, "orders")
    braid_node.throttle("orders")
    results = kinesis.put_records(StreamName="orders", Records=[{"PartitionKey": "k", "Data": b"x"}] * 10)["Records"]
    assert results[-1]["ErrorCode"] == "ProvisionedThroughputExceededException"


def test_sql_and_a_delivery_with_jq_find_their_engines(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Node() as node:
        node.run("stream", "create", "orders", "--shards", "1")
        node.run("put", "orders", '{"total": 7, "card": "secret"}')
        assert node.run("sql", "SELECT total * 6 AS answer FROM orders") == [{"answer": 42}]
        flags = ["--stream=orders", "--from=trim-horizon", "--format=lines", "--every=1s", "--jq=del(.card)"]
        node.run("delivery", "create", "lake", f"--to=file://{tmp_path}/lake", *flags)
        deadline = time.monotonic() + 90
        while not any(file.is_file() and file.read_text() == '{"total":7}\n' for file in tmp_path.glob("lake/2*/**/*")):
            assert time.monotonic() < deadline, list(tmp_path.rglob("*"))
            time.sleep(0.1)


def test_mistakes_name_their_cause():
    with pytest.raises(BraidError, match="data_groups"), Node({"data_groups": 0}):
        pass
    with pytest.raises(BraidError, match="no_such_setting"), Node({"no_such_setting": 1}):
        pass
    with Node({"throttle": False}) as node:
        with pytest.raises(BraidError, match="throttle is off"):
            node.throttle("orders")
        with pytest.raises(BraidError, match="missing"):
            node.run("get", "missing")
