"""One stream of a backup, into a running cluster."""

import json
from datetime import datetime, timedelta, timezone

import boto3
import pytest
from counting import assert_once_and_in_order, open_shards, reshard, stored, take, write
from sites import Site, contents

SENT = datetime(2026, 2, 25, 13, 20, tzinfo=timezone.utc)


@pytest.fixture
def backup(tmp_path, first, orders):
    """`orders` with the records below 2,000, of which the group `billing` has read some, and another stream."""
    write(orders, range(1_000))
    with orders.group("billing") as group:
        take(group, 1_000)
        group.commit()
    reshard(orders)
    write(orders, range(1_000, 2_000))
    write(first.create("other"), range(10))
    first.run("backup", "create", tmp_path / "backup")
    return tmp_path / "backup"


def test_a_deleted_stream_comes_back_with_its_numbers_and_groups(tmp_path, first, orders, backup):
    before = contents(orders)
    assert "exists" in first.refused("backup", "restore-stream", backup, "orders")
    orders.delete()
    (tmp_path / "scratch").mkdir()
    report = first.json("backup", "restore-stream", backup, "orders", "--scratch", tmp_path / "scratch")
    assert report["records"] == 2_000
    assert contents(orders) == before
    assert not list((tmp_path / "scratch").iterdir())

    write(orders, range(2_000, 3_000))
    with orders.group("billing") as group:
        assert_once_and_in_order(take(group, 2_000), range(1_000, 3_000))


def test_under_another_name_it_leaves_the_original_alone(first, orders, backup):
    write(orders, range(2_000, 2_500))
    first.run("backup", "restore-stream", backup, "orders", "--as", "orders-monday")
    restored = first.stream("orders-monday")
    assert_once_and_in_order(stored(restored), range(2_000))
    assert not set(open_shards(restored)) & set(open_shards(orders))
    write(orders, range(2_500, 3_000))
    assert_once_and_in_order(stored(orders), range(3_000))
    assert "has no stream missing" in first.refused("backup", "restore-stream", backup, "missing")


def test_another_cluster_needs_the_old_key_and_applies_its_own_retention_ceiling(tmp_path):
    ceiling = "--retention-ceiling-hours=720"
    with Site(tmp_path / "a", secured=True) as old, Site(tmp_path / "b", secured=True, flags=[ceiling]) as new:
        old.create("orders")
        old.run("stream", "update", "orders", "--encrypt", "on")
        write(old.stream("orders"), range(500))
        old.run("backup", "create", tmp_path / "backup")
        restore = ("backup", "restore-stream", tmp_path / "backup", "orders")
        assert "--cluster-key" in new.refused(*restore)
        assert "is not the key" in new.refused(*restore, "--cluster-key", next(new.directory.rglob("cluster.key")))
        with_key = (*restore, "--cluster-key", next(old.directory.rglob("cluster.key")))
        assert "1h to 30d" in new.refused(*with_key, "--retention", "31d")
        new.run(*with_key, "--retention", "30d")
        assert new.json("stream", "describe", "orders")["retention_ms"] == 30 * 86_400_000
        assert contents(new.stream("orders")) == contents(old.stream("orders"))


def test_tiered_records_come_back_too(tmp_path, second):
    (tmp_path / "bucket").mkdir()
    with Site(tmp_path / "tiered", flags=[f"--object-store={(tmp_path / 'bucket').as_uri()}"]) as first:
        orders = first.create("orders")
        write(orders, range(1_000))
        with orders.producer() as producer:
            producer.put("key", "traced", headers={"traceparent": "00-1-2-01"}, producer_time=SENT)
        first.evict(orders)
        write(orders, range(1_000, 2_000))
        first.run("backup", "create", tmp_path / "backup")
        second.run("backup", "restore-stream", tmp_path / "backup", "orders")
        restored = contents(second.stream("orders"))
        assert restored == contents(orders)
        [traced] = [row for row in restored if row["headers"]]
        assert (traced["headers"], traced["producer_time"]) == ([{"key": "traceparent", "value": b"00-1-2-01"}], SENT)


def test_a_stream_with_an_accepted_loss_is_refused_before_anything_is_created(tmp_path):
    bucket = tmp_path / "bucket"
    bucket.mkdir()
    with Site(tmp_path / "site", flags=[f"--object-store={bucket.as_uri()}"]) as site:
        orders = site.create("orders", 1)
        for numbers in (range(10), range(10, 20), range(20, 30)):
            write(orders, numbers)
            site.evict(orders)
        sorted(bucket.glob("*/*/0*"))[1].unlink()
        site.run("storage", "accept-loss", "orders", "--yes")
        site.run("backup", "create", tmp_path / "backup")
        refusal = site.refused("backup", "restore-stream", tmp_path / "backup", "orders", "--as", "restored")
        assert "`braid restore`" in refusal
        assert "restored" not in site.run("stream", "list")


def test_another_accounts_stream_comes_back(tmp_path):
    name = "111122223333.us-east-1/orders"
    with Site(tmp_path / "site", secured=True) as site:
        key_file = tmp_path / "tenant.key"
        site.run("access", "user", "set", "111122223333/admin")
        key_file.touch(0o600)
        key_file.write_text(site.run("access", "key", "create", "111122223333/admin"))
        site.run("stream", "create", name, key_file=key_file)
        site.run("put", name, "kept", key_file=key_file)
        site.run("backup", "create", tmp_path / "backup")
        site.run("backup", "restore-stream", tmp_path / "backup", name, "--as", f"{name}-2", key_file=key_file)
        assert site.run("get", f"{name}-2", "--lines", key_file=key_file) == "kept\n"


def test_the_streams_policy_does_not_block_its_restore(tmp_path, first, orders):
    arn = "arn:aws:kinesis:us-east-1:000000000000:stream/orders"
    without_tls = {"Bool": {"aws:SecureTransport": "false"}}
    deny = {"Effect": "Deny", "Principal": "*", "Action": "kinesis:*", "Resource": arn, "Condition": without_tls}
    write(orders, range(10))
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    kinesis = boto3.client("kinesis", "us-east-1", endpoint_url=f"http://{first.endpoints[0]}", **keys)
    kinesis.put_resource_policy(ResourceARN=arn, Policy=json.dumps({"Statement": [deny]}))
    first.run("backup", "create", tmp_path / "backup")
    assert first.json("backup", "restore-stream", tmp_path / "backup", "orders", "--as", "restored")["records"] == 10


def test_an_extended_retention_stops_at_the_ceiling_with_a_warning(tmp_path, first):
    write(first.create("orders", retention=timedelta(days=7)), range(10))
    first.run("backup", "create", tmp_path / "backup")
    first.restart_hours_later()
    done = first.attempt("backup", "restore-stream", tmp_path / "backup", "orders", "--as", "restored")
    assert done.returncode == 0 and "so the stream has 7d: records from before" in done.stderr, done
    assert len(first.run("get", "restored", "--lines").split()) == 10


@pytest.mark.parametrize(("retention", "is_short"), [("1h", True), ("7d", False)])
def test_a_retention_that_may_drop_records_gets_a_warning(tmp_path, first, orders, retention, is_short):
    write(orders, range(10))
    first.run("backup", "create", tmp_path / "backup")
    restore = ("backup", "restore-stream", tmp_path / "backup", "orders", "--as", "restored")
    done = first.attempt(*restore, "--retention", retention)
    assert done.returncode == 0 and "10 records copied" in done.stdout, done
    assert ("have expired" in done.stderr) == is_short


def test_a_restore_beyond_the_quota_says_what_it_needs_and_leaves_nothing(tmp_path, first):
    orders = first.stream("orders")
    orders.create(2)  # with raised limits, a shard would count as several
    write(orders, range(10))
    first.run("backup", "create", tmp_path / "backup")
    orders.delete()
    restore = ("backup", "restore-stream", tmp_path / "backup", "orders")
    first.run("access", "quota", "000000000000", "--shards", "2")
    assert "one more shard" in first.refused(*restore)
    first.run("access", "quota", "000000000000", "--shards", "3")
    assert first.json(*restore)["records"] == 10


def test_records_that_were_encrypted_are_not_restored_in_plain_text(tmp_path, first, orders):
    first.run("stream", "update", "orders", "--encrypt", "on")
    first.run("put", "orders", "card-4111")
    first.run("stream", "update", "orders", "--encrypt", "off", "--compression", "off")
    first.run("backup", "create", tmp_path / "backup")
    restore = ("backup", "restore-stream", tmp_path / "backup", "orders", "--as", "restored")
    first.run(*restore, "--cluster-key", first.directory / "cluster.key")
    assert first.run("get", "restored", "--lines") == "card-4111\n"
    first.run("backup", "create", tmp_path / "later")
    assert not [path for path in (tmp_path / "later/files").iterdir() if b"card-4111" in path.read_bytes()]
