"""An account's quota on stored bytes, and what an account may see and manage."""

import json
import os
import re

import botocore.exceptions
import braid
import grpc
import pytest
from accounts import FIRST, OPERATOR, SECOND, RefusedError, delivered, refusal
from braid.v1 import braid_pb2 as v1
from cluster import UNLIMITED, wait_for

KIB = 1 << 10
FULL = f"{FIRST} has reached its quota of 64KiB stored"


def put(account, stream="events", data=b"x"):
    account.call(v1.PutRecordRequest(stream_name=account.name(stream), partition_key="k", data=data))


def wait_until_full(account):
    wait_for("writes are refused", lambda: FULL in str(refusal(put, account)))


def wait_until_open(account):
    wait_for("writes are accepted", lambda: refusal(put, account) is None)


@pytest.fixture
def full(node):
    """An account with a quota of 64 KiB, and with 100 KiB in its stream `large`."""
    account = node.first
    account.create_stream("events", limits=UNLIMITED)
    account.create_stream("large")
    node.operator.cli("access", "quota", FIRST, "--stored=64KiB")
    put(account, "large", os.urandom(100 * KIB))
    wait_until_full(account)
    return account


def assert_denied(action, *arguments):
    with pytest.raises(RefusedError, match="may not do"):
        action(*arguments)


def users(account):
    return {(user["account"], user["user"]) for user in account.json("access", "user", "list")}


def new_user(account, name, *rights):
    account.cli("access", "user", "set", name, *rights)
    return account.with_key(account.cli("access", "key", "create", name))


def test_a_full_account_is_refused_by_every_api(node, full):
    error = refusal(put, full)
    assert error.code == grpc.StatusCode.RESOURCE_EXHAUSTED
    assert FULL in str(error)
    assert "shorten a retention, delete a stream, or ask for a higher quota" in str(error)

    records = [{"partition_key": "k", "data": b"x"}]
    assert FULL in str(refusal(full.call, v1.PutRecordsRequest(stream_name=full.name("events"), records=records)))
    assert FULL in str(refusal(full.cli, "put", full.name("events"), "--key=k", "x", "--timeout=1s"))

    with full.client() as client:
        events = client.stream(full.name("events"))
        with pytest.raises(braid.DeliveryError, match=FULL), events.producer(delivery_timeout=1) as producer:
            producer.put("k", b"x")

    # The quota covers all regions.
    for region in ("us-east-1", "eu-west-1"):
        kinesis = full.aws("kinesis", region)
        kinesis.create_stream(StreamName="new", ShardCount=1)
        kinesis.get_waiter("stream_exists").wait(StreamName="new", WaiterConfig={"Delay": 1})
        with pytest.raises(kinesis.exceptions.LimitExceededException, match=FULL):
            kinesis.put_record(StreamName="new", PartitionKey="k", Data=b"x")
        with pytest.raises(kinesis.exceptions.LimitExceededException, match=FULL):
            kinesis.put_records(StreamName="new", Records=[{"PartitionKey": "k", "Data": b"x"}])


def test_a_dry_run_tells_that_the_account_is_full(full):
    with pytest.raises(botocore.exceptions.ClientError, match=FULL):
        full.aws("kinesis").put_record(StreamName="events", PartitionKey="k", Data=b"x", DryRun=True)


def test_a_full_account_reads_and_others_write(node, full):
    with full.client() as client, client.stream(full.name("large")).group("billing") as member:
        assert [len(record.data) for record in wait_for("a batch arrives", member.poll)] == [100 * KIB]
    for account in (node.second, node.operator):
        account.create_stream("events")
        put(account, data=os.urandom(100 * KIB))


def test_an_account_stays_full_across_a_restart_until_it_deletes_a_stream(node, full):
    node.restart()
    assert FULL in str(refusal(put, full))
    full.call(v1.DeleteStreamRequest(stream_name=full.name("large")))
    wait_until_open(full)

    # The quota has outlived the restart, too.
    put(full, data=os.urandom(100 * KIB))
    wait_until_full(full)


def test_a_higher_quota_or_none_opens_an_account(node, full):
    node.operator.cli("access", "quota", FIRST, "--streams=10")
    assert FULL in str(refusal(put, full))

    node.operator.cli("access", "quota", FIRST, "--stored=1MiB")
    put(full)
    node.restart()
    wait_until_open(full)

    node.operator.cli("access", "quota", FIRST, "--stored=64KiB")
    wait_until_full(full)
    node.operator.cli("access", "quota", FIRST, "--stored=none")
    put(full)


def test_doctor_names_a_full_account(node, full):
    # Another note names the account's user.
    finding = re.compile(rf"{FIRST}[^.]* stored|stored[^.]* {FIRST}")
    wait_for("the doctor names the account", lambda: finding.search(node.doctor()), bound_s=30)


def test_a_full_accounts_delivery_gets_past_a_bad_record(node, start_worker):
    account = node.first
    account.create_stream("events", limits=UNLIMITED)
    put(account, data=b"no JSON")
    put(account, data=json.dumps({"id": 7, "text": os.urandom(100 * KIB).hex()}).encode())
    node.operator.cli("access", "quota", FIRST, "--stored=64KiB")
    wait_until_full(account)

    lake = account.deliver("events", "--jq={id}")
    start_worker()
    wait_for("the good record is delivered", lambda: delivered(lake) == [b'{"id":7}'], bound_s=40)
    with account.client() as client:
        errors = client.stream(account.name("events.lake.errors"))
        wait_for("the bad record is in the error stream", lambda: errors.to_arrow().num_rows, bound_s=40)


def test_the_device_store_counts_and_takes_no_more_from_a_full_account(node):
    account, store = node.first, {"TableName": "braid-devices/store"}
    account.create_stream("events")
    node.operator.cli("access", "quota", FIRST, "--stored=64KiB")
    dynamodb, large = account.aws("dynamodb"), {"p": {"S": "pump"}, "n": {"S": "large"}}
    dynamodb.put_item(**store, Item={**large, "data": {"B": bytes(100 * KIB)}})
    wait_until_full(account)

    with pytest.raises(botocore.exceptions.ClientError, match="has reached its quota on stored bytes"):
        dynamodb.put_item(**store, Item={**large, "n": {"S": "more"}})
    node.second.aws("dynamodb").put_item(**store, Item=large)
    dynamodb.delete_item(**store, Key=large)
    wait_until_open(account)


def test_a_full_account_cannot_write_to_an_error_stream_itself(full):
    full.deliver("events")
    assert FULL in str(refusal(put, full, "events.lake.errors"))


def test_an_account_sees_its_quota_and_usage_and_no_others(node):
    node.operator.cli("access", "quota", FIRST, "--streams=10", "--shards=40", "--stored=1GiB")
    node.first.create_stream("events", 3)
    put(node.first, data=bytes(999))
    node.second.create_stream("events")

    seen = node.first.json("access", "quota")
    assert seen["account"] == FIRST
    assert seen["streams"] == {"used": 1, "most": 10}
    assert seen["shards"] == {"used": 3, "most": 40}
    assert seen["stored_bytes"] == {"used": pytest.approx(1_000, abs=20), "most": 1 << 30}
    assert seen == node.first.json("access", "quota", FIRST) == node.operator.json("access", "quota", FIRST)

    for account in (SECOND, OPERATOR):
        assert_denied(node.first.cli, "access", "quota", account)
    assert_denied(node.first.call, v1.UpdateAccountRequest(namespace=f"{SECOND}.us-east-1"))
    assert_denied(node.first.call, v1.UpdateAccountRequest(account=FIRST, namespace=f"{SECOND}.us-east-1"))
    # A node's checks name accounts and streams.
    assert_denied(node.first.call, v1.NodeStatusRequest())


def test_an_account_cannot_change_its_quota(node):
    node.operator.cli("access", "quota", FIRST, "--streams=10", "--stored=1GiB")
    before = node.first.json("access", "quota")

    for flag in ("--streams=11", "--shards=1", "--stored=2GiB", "--stored=none"):
        assert_denied(node.first.cli, "access", "quota", FIRST, flag)
    for target in (
        {},
        {"account": FIRST},
        {"account": FIRST, "region": "eu-west-1"},
        {"namespace": f"{FIRST}.us-east-1"},
    ):
        for change in ({"quota": {}}, {"stored_bytes_max": 0}, {"committed": True, "stored_bytes_max": 0}):
            assert_denied(node.first.call, v1.UpdateAccountRequest(**target, **change))
    assert node.first.json("access", "quota") == before


def test_an_account_manages_its_users_and_keys(node):
    account = node.first
    account.create_stream("events")
    ann = new_user(account, "ann", "--allow=kinesis:PutRecord", "--stream=events")
    put(ann)
    assert_denied(ann.call, v1.DeleteStreamRequest(stream_name=account.name("events")))
    assert account.json("access", "explain", "ann", "kinesis:PutRecord", account.name("events"))["allowed"]
    assert users(account) == {(FIRST, "ann")}

    account.cli("access", "key", "delete", ann.key.split(":")[0])
    wait_for("the key is refused", lambda: not ann.is_known())
    account.cli("access", "user", "delete", "ann")
    assert users(account) == set()


def test_an_account_sees_and_changes_no_other_users(node):
    others = {OPERATOR: new_user(node.operator, "ann"), SECOND: new_user(node.second, "ann")}
    node.second.call(v1.ChangeAccessRequest(put_role={"name": "web", "policy": everything()}))
    account = node.first
    assert account.call(v1.DescribeAccessRequest()) == v1.DescribeAccessResponse(
        home_account=FIRST,
        unscoped_users=[{"account": FIRST, "name": "admin", "action": f"{it}:PutObject"} for it in ("file", "s3")],
    )

    for number, ann in others.items():
        for change in (
            {"put_user": {"account": number, "name": "ann"}},
            {"delete_user": {"account": number, "name": "ann"}},
            {"create_key": {"account": number, "user": "ann"}},
            {"put_role": {"account": number, "name": "web", "policy": everything()}},
            {"delete_role": {"account": number, "name": "web"}},
        ):
            assert_denied(account.call, v1.ChangeAccessRequest(**change))
        assert_denied(account.cli, "access", "explain", f"{number}/ann", "kinesis:PutRecord")
        # Another account's keys look like unknown ones, whether they are in the catalog or in the file.
        for key_id in (ann.key.split(":")[0], f"AKID{number}"):
            assert "there is no such access key" in str(refusal(account.cli, "access", "key", "delete", key_id))
        assert ann.is_known()

    # A plain name is the caller's own user.
    assert f"account {FIRST} has no user ann" in str(refusal(account.cli, "access", "user", "delete", "ann"))
    assert users(node.operator) == {(OPERATOR, "ann"), (SECOND, "ann")}


def test_the_operator_manages_another_accounts_users(node):
    node.first.create_stream("events")
    ann = node.first.with_key(new_user(node.operator, f"{FIRST}/ann").key)
    put(ann)
    assert users(node.first) == {(FIRST, "ann")}
    node.operator.cli("access", "user", "delete", f"{FIRST}/ann")
    wait_for("the key is refused", lambda: not ann.is_known())


def everything():
    actions = ["*", "braid:ManageAccess", "braid:RunResources"]
    return json.dumps({"Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]})


def test_an_account_gains_no_rights_through_its_users(node):
    node.second.create_stream("events")
    node.first.call(v1.ChangeAccessRequest(put_user={"name": "root", "policy": everything()}))
    root = node.first.with_key(node.first.cli("access", "key", "create", "root"))

    for request in (
        v1.ClusterStatusRequest(),
        v1.WorkerHeartbeatRequest(),
        v1.UpdateAccountRequest(account=FIRST, stored_bytes_max=0),
        v1.ChangeAccessRequest(put_user={"account": OPERATOR, "name": "root"}),
        v1.PutRecordRequest(stream_name=node.second.name("events"), partition_key="k"),
        v1.CreateStreamRequest(stream_name="in-the-operators-account", shard_count=1),
    ):
        assert_denied(root.call, request)


def test_only_an_allow_by_name_lets_a_restricted_user_manage_users(node):
    wildcard = new_user(node.first, "wildcard", "--allow=kinesis:*", "--allow=braid:*")
    limited = node.first.with_key(node.first.cli("access", "key", "limit", "--allow=kinesis:*", "--allow=braid:*"))
    for user in (wildcard, limited):
        assert_denied(user.call, v1.ChangeAccessRequest(put_user={"name": "ann"}))
        assert_denied(user.call, v1.DescribeAccessRequest())

    manager = new_user(node.first, "manager", "--allow=braid:ManageAccess")
    assert new_user(manager, "ann").is_known()
