"""The policies that docs/operate/security.md gives for writing and for reading are enough."""

import os
import subprocess

import pytest
from clients import CallError
from cluster import BOUND_S, Cluster
from counting import assert_once_and_in_order, reshard, stored, write

POLICIES = {
    "writer": ["kinesis:PutRecord*", "kinesis:DescribeStream", "kinesis:ListShards"],
    "reader": ["kinesis:GetRecords", "kinesis:GetShardIterator", "kinesis:ListShards"],
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("rights"), 1, secured=True) as started:
        yield started


@pytest.fixture(scope="module")
def keys(nodes):
    """Each user's key file."""
    admin = {**os.environ, "BRAID_CA": nodes.credentials["ca"], "BRAID_KEY_FILE": nodes.credentials["key_file"]}

    def access(*arguments):
        return subprocess.check_output(nodes.command("access", *arguments), env=admin, timeout=BOUND_S)

    files = {user: nodes.directory / f"{user}.key" for user in POLICIES}
    for user, actions in POLICIES.items():
        access("user", "set", user, "--stream=stream-*", *(f"--allow={action}" for action in actions))
        files[user].write_bytes(access("key", "create", user))
    return files


@pytest.mark.parametrize("options", [{}, {"exactly_once": "billing"}], ids=["plain", "exactly_once"])
def test_the_write_policy(new_driver, keys, stream, options):
    producer = new_driver(key_file=keys["writer"]).producer(stream, **options)
    producer.queue(range(100))
    reshard(stream)
    producer.queue(range(100, 200))
    producer.assert_acked(range(200))
    assert sorted(stored(stream)) == list(range(200))


@pytest.mark.parametrize("kind", ["reader", "member"])
def test_the_read_policy_without_subscriptions(new_driver, keys, stream, kind):
    write(stream, range(100))
    consumer = getattr(new_driver(key_file=keys["reader"]), kind)(stream)
    numbers = consumer.take(100)
    reshard(stream)
    write(stream, range(100, 200))
    assert_once_and_in_order(numbers + consumer.take(100), range(200))


def test_a_missing_right_is_an_error_and_not_retried(new_driver, keys, stream):
    with pytest.raises(CallError) as refusal:
        new_driver(key_file=keys["writer"]).reader(stream).poll(timeout=20)
    assert refusal.value.reason == "PERMISSION_DENIED"
