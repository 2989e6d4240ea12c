"""Deliveries to another cluster's stream."""

import collections
import contextlib
import json
import random
import time
from datetime import timedelta

from cluster import wait_for
from counting import assert_once_and_in_order, records, reshard, stored, write
from links import Link
from sites import Site, count


def forward(link, *flags, name="up", source="orders", target="all"):
    url = f"braid+{link.scheme}://{link.addresses}/{target}"
    return ("delivery", "create", name, "--stream", source, "--to", url, "--every", "1s", *flags)


def read(stream):
    total = count(stream)
    found = []
    with stream.reader() as reader:
        while len(found) < total:
            found += reader.poll(60)
    return found


def test_twenty_edges_with_flapping_links_feed_one_stream(tmp_path):
    rounds, each = 8, 250
    chance = random.Random(1)
    with contextlib.ExitStack() as stack:
        centre = stack.enter_context(Site(tmp_path / "centre", 3))
        gathered = centre.create("all", 4)
        edges = [stack.enter_context(Site(tmp_path / f"edge-{nth}")) for nth in range(20)]
        links = [stack.enter_context(Link(centre, round_trip=0.04)) for _ in edges]
        for nth, (edge, link) in enumerate(zip(edges, links)):
            edge.create("orders")
            edge.start_worker()
            edge.run(*forward(link, "--origin", f"edge-{nth}"))

        for start in range(0, rounds * each, each):
            for edge, link in zip(edges, links):
                chance.choice([link.mend, link.mend, link.cut, lambda link=link: link.cut("responses")])()
                write(edge.stream("orders"), range(start, start + each))
            struck = chance.choice(edges)
            struck.kill_worker()
            struck.start_worker()
            reshard(chance.choice(edges).stream("orders"))
            reshard(gathered)
            centre.kill(chance.randrange(3))
            centre.start_all()
        for link in links:
            link.mend()

        wait_for("all has arrived", lambda: count(gathered) >= len(edges) * rounds * each, 300)
        for edge in edges:
            wait_for("the edge has nothing left", lambda edge=edge: unsent(edge) == 0)
        by_origin = collections.defaultdict(list)
        for record in read(gathered):
            by_origin[record.header("braid-origin").decode()].append(int(record.data))
        assert sorted(by_origin) == sorted(f"edge-{nth}" for nth in range(len(edges)))
        for numbers in by_origin.values():
            assert_once_and_in_order(numbers, range(rounds * each))


def unsent(edge):
    return sum(reader["unread_records"] for reader in edge.json("consumer", "list", "orders") if reader["consumer"])


def test_records_travel_compressed_and_keep_their_headers_and_time(first, second, link):
    gathered, orders = first.create("all"), second.create("orders", 1)
    with orders.producer() as producer:
        for key, data in records(range(5_000)):
            line = json.dumps({"n": data, "message": "the press has finished a part " * 10})
            producer.put(key, line, headers={"traceparent": "00-1-2-01"})
    second.run(*forward(link, "--origin", "plant-7"))
    wait_for("all has arrived", lambda: count(gathered) == 5_000)

    arrivals = {record.data: record.arrival_ms for record in read(orders)}
    for record in read(gathered):
        assert (record.header("traceparent"), record.header("braid-origin")) == (b"00-1-2-01", b"plant-7")
        assert record.producer_time_ms == arrivals[record.data]
    assert link.bytes_to_nodes < sum(map(len, arrivals)) / 4


def test_the_bandwidth_limit_holds(first, second, link):
    gathered, orders = first.create("all"), second.create("orders", 4)
    with orders.producer() as producer:
        for key, _ in records(range(500)):
            producer.put(key, random.randbytes(1_000))
    began = time.monotonic()
    second.run(*forward(link, "--bandwidth", "100kB"))
    wait_for("all has arrived", lambda: count(gathered) == 500)
    assert time.monotonic() - began > 4.5


def test_an_outage_of_hours_doubles_nothing(first, second, link):
    gathered, orders = first.create("all", retention=timedelta(days=1)), second.create("orders")
    second.run(*forward(link))
    write(orders, range(500))
    wait_for("the first records have arrived", lambda: count(gathered) == 500)
    with link.down("responses"):
        write(orders, range(500, 1_000))
        wait_for("a batch is stored, and the edge does not know", lambda: count(gathered) > 500)
        for site in (first, second):
            site.restart_hours_later()
        write(orders, range(1_000, 1_500))
        second.wait_until_stopped("delivery", "up", "the other cluster")
    wait_for("all has arrived", lambda: count(gathered) >= 1_500)
    assert_once_and_in_order(stored(gathered), range(1_500))


def test_an_outage_that_the_centre_may_have_forgotten_stops_the_delivery(first, second, link):
    gathered = first.create("all", retention=timedelta(days=1))
    orders = second.create("orders", retention=timedelta(days=7))
    second.run(*forward(link))
    with link.down():
        write(orders, range(500))
        for site in (first, second):
            site.restart_hours_later(30)
    second.wait_until_stopped("delivery", "up", "It may have forgotten")
    assert count(gathered) == 0

    gathered.update(retention=timedelta(days=7))
    wait_for("all has arrived", lambda: count(gathered) >= 500)
    assert_once_and_in_order(stored(gathered), range(500))


def test_an_edge_counts_the_records_that_expired_unsent_and_goes_on(first, second, link):
    gathered, orders = first.create("all"), second.create("orders", 1, retention=timedelta(hours=1))
    second.run(*forward(link))
    write(orders, range(100))
    wait_for("the edge has nothing left", lambda: count(gathered) == 100 and unsent(second) == 0)
    second.run("delivery", "pause", "up")
    write(orders, range(100, 200))
    for site in (first, second):
        site.restart_hours_later()
    wait_for("the edge is trimmed", lambda: count(orders) == 0)
    write(orders, range(200, 300))
    second.run("delivery", "resume", "up")
    wait_for("the rest has arrived", lambda: count(gathered) >= 200)
    assert_once_and_in_order(stored(gathered), [*range(100), *range(200, 300)])
    wait_for("the doctor reports the loss", lambda: "100 records" in second.findings())


def test_a_raised_limit_and_a_rewind_take_effect(first, second, link):
    gathered, orders = first.create("all"), second.create("orders", 1)
    second.run(*forward(link))
    write(orders, range(10))
    wait_for("the first records have arrived", lambda: count(gathered) == 10)
    second.run("stream", "update", "orders", "--max-record-bytes", "2MiB")
    with orders.producer() as producer:
        producer.put("large", bytes(3 << 19))
    second.wait_until_stopped("delivery", "up", "--max-record-bytes")
    first.run("stream", "update", "all", "--max-record-bytes", "2MiB")
    wait_for("the large record has arrived", lambda: count(gathered) == 11)

    second.run("delivery", "reset", "up", "--to", "trim-horizon", "--yes")
    wait_for("all has arrived again", lambda: count(gathered) == 22)


def test_a_loop_of_deliveries_ends_in_the_error_stream(first, second, link):
    here, there = second.create("orders"), first.create("all")
    first.start_worker()
    with Link(second) as back:
        second.run(*forward(link))
        first.run(*forward(back, name="down", source="all", target="orders"))
        write(here, range(10))
        wait_for("the records are set aside", lambda: second.run("delivery", "errors", "up").count("a loop") == 10)
    assert (count(here), count(there)) == (20, 10)


def test_a_delivery_to_its_own_stream_is_refused(second):
    orders = second.create("orders")
    write(orders, range(10))
    with Link(second) as back:
        assert "it is a loop" in second.run(*forward(back, target="orders"))
    assert count(orders) == 10


def test_an_edge_needs_only_the_right_to_write(tmp_path, second):
    with Site(tmp_path / "centre", secured=True) as centre, Link(centre) as link:
        gathered = centre.create("all")
        write(second.create("orders"), range(100))
        actions = ["kinesis:PutRecords", "kinesis:ListShards", "kinesis:DescribeStream"]
        may = {"Effect": "Allow", "Action": actions, "Resource": "arn:aws:kinesis:us-east-1:000000000000:stream/all"}
        key = centre.create_key("edge", json.dumps({"Version": "2012-10-17", "Statement": [may]}))
        second.run(*forward(link, "--remote-ca", centre.credentials["ca"], "--remote-key-file", key))
        wait_for("all has arrived", lambda: count(gathered) == 100)
