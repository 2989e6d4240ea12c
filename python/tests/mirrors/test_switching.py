"""Planned and forced promotions, and the ways back."""

import json
import random
import threading
from datetime import timedelta

import braid
import pytest
from cluster import BOUND_S, wait_for
from counting import assert_once_and_in_order, open_shards, records, reshard, stored, take, write
from sites import contents, count, wait_until_mirrored


def write_numbered(stream, numbers):
    """Like a program that replays its input: record N has the producer's number N + 1."""
    stream.import_records(records(numbers), producer="replayed")


def test_a_planned_switch_under_load_loses_nothing_and_reverses_without_a_copy(first, second, orders, mirror):
    acknowledged = []

    def write_until_refused():
        with pytest.raises(braid.BraidError, match="mirror"), orders.producer(exactly_once="busy") as producer:
            for start in range(0, 1 << 30, 100):
                for key, data in records(range(start, start + 100)):
                    producer.put(key, data)
                producer.flush()
                acknowledged.extend(range(start, start + 100))

    writer = threading.Thread(target=write_until_refused, daemon=True)
    writer.start()
    wait_for("the mirror keeps up", lambda: second.status("dr")["records"] > 1_000)
    reshard(orders)
    assert second.json("mirror", "promote", "dr") == {"name": "dr", "promoted": True, "forced": False}
    writer.join(BOUND_S)
    assert set(acknowledged) <= set(stored(mirror))
    assert (mirror.shards(), contents(mirror)) == (orders.shards(), contents(orders))
    assert second.status("dr")["state"] == "promoted"

    write(mirror, range(-500, 0))
    first.start_worker()
    first.run("mirror", "create", "back", "--from", second.endpoints[0], "--stream", "orders")
    wait_until_mirrored(mirror, orders)
    wait_for("the count is stored", lambda: first.status("back")["records"])
    assert first.status("back")["records"] == 500
    first.run("mirror", "promote", "back")
    write(orders, range(-600, -500))
    assert count(orders) == count(mirror) + 100
    assert "mirror" in second.refused("put", "orders", "--key", "k", "x")


def test_a_pattern_switches_a_direct_put_stream_and_back_but_no_error_or_lease_stream(first, second):
    """The direct-put stream's name looks like that of an error stream."""
    first.start_worker()
    lake = (first.directory / "lake").as_uri()
    first.run("delivery", "create", "lake", "--stream", "shop.errors", "--direct-put", "--to", lake)
    first.run("put", "shop.errors", "0")
    for site, source, name, number in ((second, first, "dr", "1"), (first, second, "back", "2")):
        site.run("mirror", "create", name, "--from", source.endpoints[0], "--stream", "*")
        site.run("mirror", "promote", name)
        assert [stream["name"] for stream in site.status(name)["streams"]] == ["shop.errors"]
        assert "mirror" in source.refused("put", "shop.errors", "x")
        site.run("put", "shop.errors", number)
    assert sorted(stored(first.stream("shop.errors"))) == [0, 1, 2]


@pytest.mark.parametrize("way_back", [("--stream", "orders", "--stream", "orders.lake.errors"), ("--stream", "*")])
def test_a_named_error_stream_switches_and_back(first, second, orders, way_back):
    first.start_worker()
    first.run("delivery", "create", "lake", "--stream", "orders", "--to", (first.directory / "lake").as_uri())
    names = ["orders", "orders.lake.errors"]
    named = ("--stream", names[0], "--stream", names[1])
    for site, source, mirror, streams in ((second, first, "dr", named), (first, second, "back", way_back)):
        site.run("mirror", "create", mirror, "--from", source.endpoints[0], *streams)
        site.run("mirror", "promote", mirror)
        status = site.status(mirror)
        assert status["streams"] == [{"name": name, "role": "writable"} for name in names]
        assert status["state"] == "promoted"
        assert "mirror" in source.refused("put", "orders.lake.errors", "x")


@pytest.mark.parametrize(("flags", "way_back"), [((), "without a copy"), (("--prefix", "eu."), "copies them afresh")])
def test_a_switch_promises_a_way_back_without_a_copy_only_without_a_prefix(first, second, orders, flags, way_back):
    second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders", *flags)
    done = second.attempt("mirror", "promote", "dr")
    assert done.returncode == 0 and way_back in done.stderr, done


@pytest.mark.parametrize("flags", [(), ("--force",)])
def test_an_idempotent_producers_retry_at_the_other_site_is_stored_once(second, orders, mirror, flags):
    write_numbered(orders, range(1_000))
    reshard(orders)
    write_numbered(orders, range(2_000))
    wait_until_mirrored(orders, mirror)
    wait_for("the worker has reported", lambda: second.status("dr")["complete_ms"])
    second.run("mirror", "promote", "dr", *flags)
    write_numbered(mirror, range(3_000))
    assert_once_and_in_order(stored(mirror), range(3_000))


@pytest.fixture
def diverged(second, link, orders, mirror):
    """The mirror has the records below 1,000. The link is cut, and the source has 500 more."""
    write(orders, range(1_000))
    wait_until_mirrored(orders, mirror)
    wait_for("the worker has reported", lambda: second.status("dr")["records"] == 1_000)
    link.cut()
    write(orders, range(1_000, 1_500))


def test_a_forced_promotion_says_how_far_each_shard_is_and_uses_new_numbers(second, orders, mirror, diverged):
    mirrored, last = open_shards(mirror), max(row["arrival_time"] for row in contents(mirror))
    reshard(orders)
    write(orders, range(1_500, 2_000))
    report = second.json("mirror", "promote", "dr", "--force")
    assert [shard["shard"] for shard in report["shards"]] == mirrored
    assert sum(shard["records"] for shard in report["shards"]) == 1_000
    first_lost = min(row["arrival_time"] for row in contents(orders) if int(row["data"]) >= 1_000)
    for shard in report["shards"]:
        assert last.timestamp() - 5 <= shard["complete_ms"] / 1_000 <= first_lost.timestamp()

    write(mirror, range(5_000, 6_000))
    repeated = second.json("mirror", "promote", "dr", "--force")["shards"]
    assert [shard["shard"] for shard in repeated] == mirrored
    for shard, before in zip(repeated, report["shards"]):
        assert shard["records"] == before["records"] and shard["complete_ms"] <= before["complete_ms"]
    assert not set(open_shards(mirror)) & {shard.id for shard in orders.shards()}
    at_source = {row["sequence_number"]: row for row in contents(orders)}
    assert [row for row in contents(mirror) if at_source.get(row["sequence_number"], row) != row] == []
    assert_once_and_in_order(stored(mirror), [*range(1_000), *range(5_000, 6_000)])


def test_a_forced_promotion_of_named_streams_can_be_repeated(first, orders):
    other = first.create("other")
    first.create("never-fenced")
    for name in ("orders", "other"):
        first.run("mirror", "fence", name)
    promote = ("mirror", "promote", "--force", "--stream", "orders")
    shards = first.json(*promote)["shards"]
    own_shards = open_shards(orders)

    assert "never-fenced takes writes already" in first.refused(*promote, "--stream", "never-fenced")
    repeated = first.json(*promote, "--stream", "other")["shards"]
    assert [shard for shard in repeated if shard["stream"] == "orders"] == shards
    assert open_shards(orders) == own_shards
    write(other, range(10))


def test_a_reader_that_was_ahead_is_told_and_continues(second, orders, mirror, diverged):
    with orders.reader() as reader:
        take(reader, 1_500)
        checkpoint = reader.checkpoint()
    second.run("mirror", "promote", "dr", "--force")
    write(mirror, range(5_000, 5_100))
    numbers, lacking = [], 0
    with mirror.reader(checkpoint) as reader:
        while len(numbers) < 100:
            batch = reader.poll(BOUND_S)
            numbers += [int(record.data) for record in batch]
            lacking += batch.diverged
    assert (sorted(numbers), lacking) == (list(range(5_000, 5_100)), 500)


def test_a_reader_in_shards_that_only_the_source_had_is_told(second, orders, mirror, diverged):
    orders.scale(4)
    write(orders, range(1_500, 2_000))
    with orders.reader() as reader:
        take(reader, 2_000)
        checkpoint = reader.checkpoint()
    second.run("mirror", "promote", "dr", "--force")
    with pytest.raises(braid.NotFoundError, match="forced promotion"), mirror.reader(checkpoint) as reader:
        take(reader, 100)


def test_the_former_source_saves_its_tail_and_mirrors_afresh(tmp_path, first, second, link, orders, mirror, diverged):
    reshard(orders)
    write(orders, range(1_500, 2_000))
    second.run("mirror", "promote", "dr", "--force")
    write(mirror, range(5_000, 5_100))
    link.mend()
    first.start_worker()
    back = ("mirror", "create", "back", "--from", second.endpoints[0], "--stream", "orders")

    tail = tmp_path / "tail.jsonl"
    assert first.json("mirror", "fence", "orders", "--from", second.endpoints[0], "--export", tail)["exported"] == 1_000
    exported = [int(json.loads(line)["data"]) for line in tail.read_text().splitlines()]
    assert_once_and_in_order(exported, range(1_000, 2_000))
    assert "mirror" in first.refused("put", "orders", "--key", "k", "x")
    assert "braid mirror fence" in first.run(*back)
    assert count(orders) == 2_000

    first.run("stream", "delete", "orders", "--yes")
    wait_until_mirrored(mirror, orders)
    wait_for("the mirror runs", lambda: first.status("back")["state"] == "running")
    wait_for("the worker has reported", lambda: first.status("back")["complete_ms"])
    first.run("mirror", "promote", "back")
    write(orders, range(6_000, 6_100))
    assert_once_and_in_order(stored(orders), [*range(1_000), *range(5_000, 5_100), *range(6_000, 6_100)])


def test_an_export_warns_of_a_tail_that_has_expired(tmp_path, first, second, orders, diverged):
    second.run("mirror", "promote", "dr", "--force")
    orders.update(retention=timedelta(hours=1))
    first.restart_hours_later()
    wait_for("the source is trimmed", lambda: count(orders) == 0)
    done = first.attempt("mirror", "fence", "orders", "--from", second.endpoints[0], "--export", tmp_path / "tail")
    assert done.returncode == 0 and "that expired here, and that the other site never had" in done.stderr, done


def test_a_switch_waits_for_a_group_that_needs_records_which_only_the_source_has_kept(tmp_path, first, second):
    orders, mirror = first.create("orders", 1, retention=timedelta(hours=1)), second.stream("orders")
    second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
    write(orders, range(100))
    with orders.group("billing") as group:
        take(group, 100)
        group.commit()
    write(orders, range(100, 200))
    wait_until_mirrored(orders, mirror)

    second.run("mirror", "pause", "dr")
    orders.update(retention=timedelta(days=7))
    for site in (first, second):
        site.restart_hours_later()
    wait_for("the copy is trimmed", lambda: count(mirror) == 0)
    second.run("mirror", "resume", "dr")
    wait_for("the mirror has caught up", lambda: second.status("dr")["lag_seconds"] < 5)
    assert "consumer group billing has yet to read" in second.refused("mirror", "promote", "dr")

    write(orders, range(200, 300))
    with orders.group("billing") as group:
        assert_once_and_in_order(take(group, 200), range(100, 300))
        group.commit()
    second.run("mirror", "promote", "dr")
    write(mirror, range(300, 400))
    with mirror.group("billing") as group:
        assert_once_and_in_order(take(group, 100), range(300, 400))

    older = tmp_path / "older.jsonl"
    assert first.json("mirror", "fence", "orders", "--from", second.endpoints[0], "--export", older)["exported"] == 200
    assert_once_and_in_order([int(json.loads(line)["data"]) for line in older.read_text().splitlines()], range(200))


def test_a_forced_promotion_names_the_groups_that_had_read_further(second, link, orders, mirror):
    wait_for("the mirror runs", lambda: second.status("dr")["complete_ms"])
    # Positions are small, and overtake the records.
    link.bytes_per_second = 50_000
    with orders.producer() as producer:
        for number in range(400):
            producer.put(str(number), random.randbytes(100_000))
    with orders.group("billing") as group:
        unread = 400
        while unread > 0:
            unread -= len(list(group.poll(BOUND_S)))
        group.commit()
    wait_for("the worker knows", lambda: second.status("dr")["readers_ahead"])
    link.cut()
    report = second.json("mirror", "promote", "dr", "--force")
    assert report["readers_ahead"] == ["consumer group billing of stream orders"]


def test_a_delivery_of_a_mirror_waits_for_the_promotion(second, orders, mirror):
    write(orders, range(100))
    wait_until_mirrored(orders, mirror)
    lake = second.directory / "lake"
    second.attempt("delivery", "create", "lake", "--stream", "orders", "--to", lake.as_uri(), "--every", "1s")
    assert second.json("delivery", "describe", "lake")["state"] == "paused"
    assert "mirror" in second.refused("delivery", "resume", "lake")

    wait_for("the worker has reported", lambda: second.status("dr")["complete_ms"])
    second.run("mirror", "promote", "dr")
    write(mirror, range(100, 200))
    wait_for("the delivery writes", lambda: [path for path in lake.rglob("*") if path.is_file()])


def test_a_delivery_that_is_rewound_before_the_switch_begins_at_that_time(first, second, link, orders, mirror):
    delivered = first.create("delivered")
    write(orders, range(100))
    wait_until_mirrored(orders, mirror)
    passed = contents(orders)
    since = max(row["arrival_time"] for row in passed) + timedelta(milliseconds=1)
    destination = f"braid+{link.scheme}://{link.addresses}/delivered"
    second.run("delivery", "create", "up", "--stream", "orders", "--to", destination, "--every", "1s")
    write(orders, range(100, 200))
    wait_until_mirrored(orders, mirror)

    second.run("delivery", "reset", "up", "--to", since.isoformat(), "--yes")
    assert count(delivered) == 0
    second.run("mirror", "promote", "dr")
    write(mirror, range(200, 300))
    wait_for("all is delivered", lambda: count(delivered) >= 200)
    assert_once_and_in_order(stored(delivered), range(100, 300))
