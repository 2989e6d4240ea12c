"""A mirror follows its source, and says when it can't."""

import base64
import json
import random
import time
from datetime import datetime, timedelta, timezone

import boto3
import braid
import grpc
import pytest
from braid.v1 import braid_pb2 as v1
from cluster import BOUND_S, wait_for
from counting import assert_once_and_in_order, open_shards, reshard, stored, take, write
from links import Link
from sites import Site, contents, count, wait_until_mirrored


def test_a_mirror_has_the_same_shards_and_records_through_splits_merges_and_moves(first, second, orders, mirror):
    for start in range(0, 3_000, 1_000):
        write(orders, range(start, start + 1_000))
        reshard(orders)
    with orders.producer() as producer:
        producer.put("key", "3000", headers={"traceparent": "00-1-2-01"}, producer_time=datetime.now(timezone.utc))
    wait_until_mirrored(orders, mirror)

    for site, stream in ((first, orders), (second, mirror)):
        move(site, stream)
        write(orders, range(count(orders), count(orders) + 500))
    wait_until_mirrored(orders, mirror)
    assert second.status("dr")["state"] == "running"
    assert "dr" not in second.findings()


def test_a_backlog_in_several_raft_groups_is_copied_whole(tmp_path, second):
    """A response is ordered by Raft group, and has no room for most of its shards."""
    with Site(tmp_path / "large", 3) as first:
        orders = first.create("orders", 32)
        move(first, orders)
        with orders.producer() as producer:
            for number in range(1_200):
                producer.put(str(number), random.randbytes(30_000))
        second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
        wait_until_mirrored(orders, second.stream("orders"))


def test_a_backlog_that_is_read_ahead_survives_broken_connections(first, second):
    orders, mirror = first.create("orders", 1), second.stream("orders")
    with orders.producer() as producer:
        for number in range(2_000):
            producer.put(str(number), random.randbytes(50_000))
    with Link(first, round_trip=0.08) as link:
        second.run("mirror", "create", "dr", "--from", link.endpoints, "--stream", "orders")
        for records in (300, 800, 1_300):
            wait_for("the copy advances", lambda records=records: second.status("dr")["records"] > records)
            link.mend()
        wait_until_mirrored(orders, mirror)


def move(site, stream):
    """Moves an open shard to another Raft group."""
    shard = next(shard for shard in site.json("shard", "list", stream.name) if shard["state"] == "open")
    site.run("shard", "move", stream.name, shard["shard"], "--to-group", shard["group"] % 3 + 1)


def test_a_new_mirror_copies_closed_shards_and_tiered_history(tmp_path, second):
    (tmp_path / "bucket").mkdir()
    with Site(tmp_path / "tiered", flags=[f"--object-store={(tmp_path / 'bucket').as_uri()}"]) as first:
        orders = first.create("orders")
        write(orders, range(1_000))
        reshard(orders)
        write(orders, range(1_000, 2_000))
        move(first, orders)
        write(orders, range(2_000, 3_000))
        first.evict(orders)
        second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
        wait_until_mirrored(orders, second.stream("orders"))

        middle = contents(orders)[1_500]["arrival_time"]
        assert second.stream("orders").to_arrow(since=middle).num_rows == orders.to_arrow(since=middle).num_rows


def test_a_mirror_takes_no_writes_and_no_changes(second, orders, mirror):
    write(orders, range(10))
    wait_until_mirrored(orders, mirror)
    with pytest.raises(braid.BraidError, match="mirror"):
        write(mirror, range(10, 20))
    assert "mirror" in second.refused("put", "orders", "--key", "k", "x")
    for change in (lambda: mirror.split(open_shards(mirror)[0]), lambda: mirror.update(retention=timedelta(days=3))):
        with pytest.raises(braid.BraidError, match="mirror"):
            change()
    assert contents(mirror) == contents(orders)


def committed(stream):
    groups = stream.groups()
    return "billing" in groups and {shard: state.committed for shard, state in groups["billing"].shards.items()}


def test_settings_schemas_and_groups_follow(first, second, orders, mirror):
    write(orders, range(1_000))
    with orders.group("billing", max_batch_records=100) as group:
        take(group, 300)
        group.commit()
    orders.update(retention=timedelta(days=3))
    first.run("schema", "set", "orders", "n bigint", "--force")

    wait_until_mirrored(orders, mirror)
    wait_for("the group has followed", lambda: committed(mirror) == committed(orders))
    wait_for("the retention has followed", lambda: mirror.describe().retention == timedelta(days=3))
    wait_for("the schema has followed", lambda: second.attempt("schema", "show", "orders").returncode == 0)
    assert second.json("schema", "show", "orders")["columns"] == first.json("schema", "show", "orders")["columns"]


def test_a_recreated_group_inherits_no_position(first, second):
    orders, mirror = first.create("orders", 1), second.stream("orders")
    second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
    write(orders, range(1_000))
    orders.split(open_shards(orders)[0])
    write(orders, range(1_000, 2_000))
    with orders.group("billing") as group:
        take(group, 2_000)
        group.commit()
    wait_until_mirrored(orders, mirror)
    wait_for("the group has followed", lambda: committed(mirror) == committed(orders))

    orders.delete_group("billing")
    with orders.group("billing", max_batch_records=100) as group:
        before = take(group, 100)
        group.commit()
    second.run("mirror", "promote", "dr")
    with mirror.group("billing") as group:
        assert_once_and_in_order(before + take(group, 2_000 - len(before)), range(2_000))


def checkpoint_at_the_end(site, stream):
    """Writes the leases of the KCL application `billing`. Returns a function that reads them."""
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    tables = boto3.client("dynamodb", "us-east-1", endpoint_url=f"http://{site.endpoints[0]}", **keys)
    tables.create_table(
        TableName="billing",
        KeySchema=[{"AttributeName": "leaseKey", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "leaseKey", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    for shard, number in {row["shard_id"]: row["sequence_number"] for row in contents(stream)}.items():
        tables.put_item(TableName="billing", Item={"leaseKey": {"S": shard}, "checkpoint": {"S": str(number)}})
    return lambda: tables.scan(TableName="billing")["Items"]


def test_the_leases_of_a_local_application_with_the_same_name_are_kept(first, second, orders):
    created_s = int(time.time())
    wait_for("sequence numbers get another creation second", lambda: time.time() >= created_s + 2)
    own = second.create("orders")
    for stream in (orders, own):
        write(stream, range(100))
    checkpoint_at_the_end(first, orders)
    own_leases = checkpoint_at_the_end(second, own)
    before = own_leases()
    source = ("--from", first.endpoints[0], "--stream", "orders")
    second.run("mirror", "create", "dr", *source, "--prefix", "eu-", "--kcl", "billing")
    second.wait_until_stopped("mirror", "dr", "the lease table billing here has checkpoints")
    assert own_leases() == before


def test_a_pattern_finds_new_streams_and_a_prefix_renames_them(first, second, link):
    early, other = first.create("shop-early"), first.create("other")
    second.run("mirror", "create", "dr", "--from", link.endpoints, "--stream", "shop-*", "--prefix", "eu-")
    late = first.create("shop-late")
    for stream in (early, late, other):
        write(stream, range(100))
    for stream in (early, late):
        wait_until_mirrored(stream, second.stream(f"eu-{stream.name}"))
    assert [stream["name"] for stream in second.status("dr")["streams"]] == ["eu-shop-early", "eu-shop-late"]


def test_an_unreachable_source_is_a_growing_lag_and_is_not_slowed(second, link, orders, mirror):
    series = 'braid_mirror_lag_seconds{name="dr"}'
    wait_for("an idle source is no lag", lambda: second.status("dr")["complete_ms"] and second.metric(series) < 2)
    with link.down():
        write(orders, range(1_000))
        wait_for("the lag grows", lambda: second.status("dr")["lag_seconds"] > 5 and second.metric(series) > 5)
        wait_for("the doctor sees it", lambda: "Mirror dr lags" in second.findings())
        assert "--force" in second.refused("mirror", "promote", "dr")
    wait_until_mirrored(orders, mirror)
    wait_for("the lag is gone", lambda: second.status("dr")["lag_seconds"] < 2 and "dr" not in second.findings())

    second.kill_worker()
    wait_for("the lag grows without a worker", lambda: second.status("dr")["lag_seconds"] > 5)


def test_a_slow_second_site_holds_up_no_writer_and_no_reader(second, link, orders, mirror):
    wait_for("the mirror runs", lambda: second.status("dr")["complete_ms"])
    link.bytes_per_second = 20_000
    with orders.producer() as producer:
        for number in range(1_000):
            producer.put(str(number), random.randbytes(50_000))
    assert count(orders) == 1_000
    wait_for("the lag grows", lambda: second.status("dr")["lag_seconds"] > 5)
    assert count(mirror) < 1_000

    link.bytes_per_second = None
    wait_until_mirrored(orders, mirror)


def test_killed_workers_and_lost_responses_double_nothing(second, link, orders, mirror):
    for start in range(0, 6_000, 2_000):
        with link.down("responses"):
            write(orders, range(start, start + 1_000))
        write(orders, range(start + 1_000, start + 2_000))
        second.kill_worker()
        second.start_worker()
    wait_until_mirrored(orders, mirror)
    assert_once_and_in_order(stored(mirror), range(6_000))


def test_a_recreated_source_stops_the_copy(first, second, orders, mirror):
    write(orders, range(100))
    wait_until_mirrored(orders, mirror)
    orders.delete()
    write(first.create("orders"), range(100, 500))
    second.wait_until_stopped("mirror", "dr", "deleted and created again")
    assert sorted(stored(mirror)) == list(range(100))
    assert "created again" in second.findings()


def test_a_restored_source_stops_the_copy(tmp_path, first, second, orders, mirror):
    write(orders, range(100))
    first.run("backup", "create", tmp_path / "backup")
    write(orders, range(100, 200))
    wait_until_mirrored(orders, mirror)
    first.restore(tmp_path / "backup")
    with first.client() as client, client.stream("orders").producer() as producer:
        producer.put("key", "999")
    second.wait_until_stopped("mirror", "dr", "restored from a backup")
    assert sorted(stored(mirror)) == list(range(200))


@pytest.mark.parametrize("later_retention", [timedelta(hours=1), timedelta(days=7)])
def test_a_source_that_was_trimmed_past_the_position_names_the_gap(first, second, later_retention):
    orders = first.create("orders", 1, retention=timedelta(hours=1))
    mirror = second.stream("orders")
    second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
    write(orders, range(100))
    wait_until_mirrored(orders, mirror)
    assert "does not wait" in second.refused("mirror", "resolve", "dr", "--accept-gap")

    second.run("mirror", "pause", "dr")
    write(orders, range(100, 200))
    for site in (first, second):
        site.restart_hours_later()
    wait_for("the source is trimmed", lambda: count(orders) == 0)
    write(orders, range(200, 300))
    orders.update(retention=later_retention)
    second.run("mirror", "resume", "dr", "--no-wait")
    status = second.wait_until_stopped("mirror", "dr", "gap:")
    assert "offsets 100 to 199" in status and "`braid mirror resolve dr --accept-gap`" in status
    assert not set(stored(mirror)) - set(range(100))

    second.run("mirror", "resolve", "dr", "--accept-gap")
    wait_for("the mirror continues", lambda: stored(mirror) == list(range(200, 300)))
    assert contents(mirror) == contents(orders)


def test_a_new_mirror_begins_after_the_records_that_have_expired(first, second):
    orders = first.create("orders", 4, retention=timedelta(hours=1))
    write(orders, range(100))
    for site in (first, second):
        site.restart_hours_later()
    wait_for("the source is trimmed", lambda: count(orders) == 0)
    with orders.producer() as producer:
        for number in range(40):
            producer.put(str(number), bytes(200_000))
    second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
    write(orders, range(100))
    wait_until_mirrored(orders, second.stream("orders"))


def test_loops_and_namesakes_are_refused(first, second, orders, mirror):
    wait_until_mirrored(orders, mirror)
    first.start_worker()
    for name, source, prefix in (("back", second, ""), ("round", second, "again-"), ("own", first, "own-")):
        create = ("mirror", "create", name, "--from", source.endpoints[0], "--stream", "orders", "--prefix", prefix)
        assert "waiting: stream orders: it is a loop" in first.run(*create)

    first.create("taken"), second.create("taken")
    assert "no mirror of the source" in second.run(
        "mirror", "create", "other", "--from", first.endpoints[0], "--stream", "taken"
    )


def test_a_worker_reaches_only_the_hosts_that_it_may(first, second, orders):
    source = f"localhost:{first.ports[0]}"
    assert "`hosts`" in second.run("mirror", "create", "dr", "--from", source, "--stream", "orders")


def test_secured_sites_need_the_published_policy_and_encrypt_again(tmp_path, mirror_policy):
    with Site(tmp_path / "a", secured=True) as first, Site(tmp_path / "b", secured=True) as second, Link(first) as link:
        second.start_worker()
        first.create("orders")
        first.run("stream", "update", "orders", "--encrypt", "on")
        secret = "a secret that no disk may show"
        first.run("put", "orders", "--key", "k", secret)
        create = ("mirror", "create", "dr", "--from", link.endpoints, "--stream", "orders")
        create += ("--remote-ca", first.credentials["ca"])
        reader = {"Effect": "Allow", "Action": "kinesis:*", "Resource": "*"}
        reader = first.create_key("reader", json.dumps({"Version": "2012-10-17", "Statement": [reader]}))
        assert "braid:ReadMirror" in second.run(*create, "--remote-key-file", reader)

        second.run("mirror", "update", "dr", "--remote-key-file", first.create_key("mirror", mirror_policy))
        wait_until_mirrored(first.stream("orders"), second.stream("orders"))
        files = [path for path in second.directory.rglob("*") if path.is_file()]
        assert not [path for path in files if secret.encode() in path.read_bytes()]
        second.run("mirror", "promote", "dr")
        second.run("put", "orders", "--key", "k", "more")


def wait_for_event(site, user, action, error="", **parameters):
    """`error` is a part of the event's error message."""

    def is_wanted(event):
        is_users = event["userIdentity"].get("arn", "").endswith(f"user/{user}")
        has_parameters = parameters.items() <= event.get("requestParameters", {}).items()
        return is_users and event["eventName"] == action and has_parameters and error in event.get("errorMessage", "")

    def is_recorded():
        return any(is_wanted(json.loads(line)) for line in site.attempt("audit", "export").stdout.splitlines())

    wait_for(f"{action} by {user} is recorded, with {parameters}", is_recorded)


def test_both_sites_audit_a_mirror(tmp_path, mirror_policy):
    with Site(tmp_path / "a", secured=True) as first, Site(tmp_path / "b", secured=True) as second:
        second.start_worker()
        first.create("orders")
        create = ("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
        create += ("--remote-ca", first.credentials["ca"])
        second.run(*create, "--remote-key-file", first.create_key("mirror", mirror_policy))
        wait_until_mirrored(first.stream("orders"), second.stream("orders"))
        for site in (first, second):
            site.run("stream", "tag", "orders", "braid:audit=on")
        first.run("put", "orders", "--key", "k", "watched")
        first.run("stream", "update", "orders", "--retention", "48h")

        wait_for_event(first, "admin", "kinesis:PutRecords", streamName="orders", records=1)
        wait_for_event(first, "mirror", "kinesis:GetRecords", streamName="orders", records=1)
        wait_for_event(second, "worker", "kinesis:PutRecords", streamName="orders", records=1)
        wait_for_event(second, "worker", "braid:WriteMirror", streamName="orders", change="Create")
        wait_for_event(second, "worker", "braid:WriteMirror", change="Settings", retentionMs=48 * 3_600_000)

        first.run("mirror", "fence", "orders")
        first.run("mirror", "promote", "--force", "--stream", "orders")
        wait_for_event(first, "admin", "braid:SwitchMirror", streamName="orders", change="Fence")
        wait_for_event(first, "admin", "braid:SwitchMirror", streamName="orders", change="Promote", forced=True)


def test_both_sites_audit_the_denials_inside_a_mirrors_calls(tmp_path):
    def policy(*actions):
        allow = {"Effect": "Allow", "Action": actions, "Resource": "*"}
        return json.dumps({"Version": "2012-10-17", "Statement": [allow]})

    with Site(tmp_path / "a", secured=True) as first, Site(tmp_path / "b", secured=True) as second:
        second.start_worker()
        first.create("orders")
        create = ("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
        create += ("--remote-ca", first.credentials["ca"])
        create += ("--remote-key-file", first.create_key("mirror", policy("braid:ReadMirror")))
        second.run(*create, key_file=second.create_key("owner", policy("braid:*Mirror*")))
        wait_for_event(second, "worker", "braid:WriteMirror", "user/owner may not", streamName="orders")

        second.create_key("owner", policy("braid:*Mirror*", "kinesis:CreateStream", "kinesis:PutRecords"))
        wait_for_event(first, "mirror", "braid:ReadMirror", "kinesis:GetRecords", streamName="orders")


def test_a_skip_and_a_failed_append_are_audited(tmp_path, first, orders):
    def write_mirror(*call):
        """`call` is a `WriteCall` in postcard. It follows the version, and the request's two absent fields."""
        request = v1.WriteMirrorRequest(stream_name="orders", body=bytes([1, 0, 0, *call]))
        key = base64.b64encode(second.credentials["key_file"].read_bytes().strip()).decode()
        trusted = grpc.ssl_channel_credentials(second.credentials["ca"].read_bytes())
        with grpc.secure_channel(f"127.0.0.1:{second.ports[0]}", trusted) as channel:
            method = channel.unary_unary("/braid.v1.Braid/WriteMirror")
            method(request.SerializeToString(), metadata=[("authorization", f"Basic {key}")], timeout=BOUND_S)

    with Site(tmp_path / "b", secured=True) as second:
        second.start_worker()
        second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
        wait_for("the mirror runs", lambda: second.status("dr")["complete_ms"])
        second.run("stream", "tag", "orders", "braid:audit=on")

        write_mirror(5, 1, 0, 7, 0)  # shard 1 skips from offset 0 to 7
        skip = {"change": "Skip", "shardId": "shardId-000000000001", "fromOffset": 0, "toOffset": 7}
        wait_for_event(second, "admin", "braid:WriteMirror", streamName="orders", **skip)

        with pytest.raises(grpc.RpcError):
            write_mirror(4, 1, 0, 0, 3, 0, 0, 0, 0, 0)  # shard 0 gets a slice that counts 3 records, but has no bytes
        wait_for_event(second, "admin", "kinesis:PutRecords", streamName="orders", records=3)
