"""The producers and consumers of proto/examples."""

import contextlib
import json
import subprocess
from collections import Counter
from datetime import timedelta

import braid
from cluster import UNLIMITED, Cluster, Proxy, wait_for
from counting import open_shards, records, stored
from manual import ROOT

# By their MD5, these belong to the first and the second of two shards.
LOWER_KEY = "a"
UPPER_KEY = "b"


def assert_once_and_in_order(got, sent):
    """Order counts within each key."""
    assert sorted(got, key=lambda record: record[0]) == sorted(sent, key=lambda record: record[0])


def access(cluster):
    return {"BRAID_CA": cluster.credentials["ca"], "BRAID_KEY": cluster.credentials["key_file"].read_text().strip()}


def test_records_cross_a_split_and_a_merge_under_throttling(examples, secured, new_stream):
    stream = new_stream(secured, limits=braid.Limits(write_records_per_s=250))
    addresses = [f"127.0.0.1:{port}" for port in secured.ports]
    sent = list(records(range(6000)))
    producer = examples.producer(addresses[0], stream, **access(secured))
    consumer = examples.consumer(addresses[1], stream, **access(secured))

    producer.send(sent[:2000])
    producer.wait_for("the producer is throttled", lambda: "records written per second" in producer.errors())
    consumer.wait_for_position(500)
    stream.split(open_shards(stream)[0])
    producer.send(sent[2000:3000])
    got = consumer.stop_after(3000)

    resumed = examples.consumer(addresses[2], stream, **access(secured))
    producer.send(sent[3000:5000])
    stream.merge(*open_shards(stream)[-2:])
    producer.finish(sent[5000:])
    got += resumed.stop_after(6000)

    assert_once_and_in_order(got, sent)
    assert "missed" not in consumer.errors() + resumed.errors()
    positions = json.loads(examples.positions(stream).read_text())
    assert [position["nextOffset"] > 0 for position in positions.values()] == [True] * 5


def test_a_consumer_far_behind_reads_parents_before_children(examples, node, new_stream):
    # At 4 MiB/s, a parent's 12 MB take longer than the consumer needs to find its children.
    stream = new_stream(node, limits=braid.Limits(write_bytes_per_s=256 << 20, read_bytes_per_s=4 << 20))
    sent = [(UPPER_KEY, f"{number:040000}") for number in range(300)]
    examples.producer(node.endpoints[0], stream).finish(sent)
    stream.merge(*open_shards(stream))
    sent += [(UPPER_KEY, "merged"), (LOWER_KEY, "merged")]
    examples.producer(node.endpoints[0], stream).finish(sent)
    stream.split(*open_shards(stream))
    sent += [(UPPER_KEY, "split"), (LOWER_KEY, "split")]
    examples.producer(node.endpoints[0], stream).finish(sent)

    assert_once_and_in_order(examples.consumer(node.endpoints[0], stream).stop_after(len(sent)), sent)


def test_a_killed_producer_resumes_a_call_that_only_one_shard_stored(examples, node, new_stream):
    # The first call leaves the lower shard in debt for minutes.
    stream = new_stream(node, limits=braid.Limits(write_records_per_s=1))
    sent = [(LOWER_KEY if number < 750 else UPPER_KEY, str(number)) for number in range(1000)]
    producer = examples.producer(node.endpoints[0], stream)
    producer.send(sent)
    producer.wait_for("the upper shard has its records", lambda: 999 in stored(stream))
    producer.kill()
    assert len(stored(stream)) == 750

    stream.update(limits=UNLIMITED)
    stream.merge(*open_shards(stream))
    examples.producer(node.endpoints[0], stream).finish(sent)
    assert sorted(stored(stream)) == list(range(1000))


def test_lost_responses_neither_lose_nor_repeat_records(examples, node, new_stream):
    stream = new_stream(node)
    sent = list(records(range(1500)))
    with contextlib.closing(Proxy(node.ports[0])) as proxy:
        producer = examples.producer(proxy.endpoint, stream)
        consumer = examples.consumer(proxy.endpoint, stream)
        producer.send(sent[:500])
        consumer.wait_for_position(500)
        with proxy.losing("responses"):
            producer.send(sent[500:1000])
            producer.wait_for("the second call is stored", lambda: len(stored(stream)) >= 1000)
        producer.finish(sent[1000:])
        assert_once_and_in_order(consumer.stop_after(1500), sent)
    assert "retrying" in consumer.errors()


def test_a_consumer_outlasts_more_cut_subscriptions_than_it_has_attempts(examples, node, new_stream):
    stream = new_stream(node, 1)
    sent = list(records(range(110)))
    with contextlib.closing(Proxy(node.ports[0])) as proxy, stream.producer() as producer:
        consumer = examples.consumer(proxy.endpoint, stream)
        for count, record in enumerate(sent, 1):
            with proxy.losing():  # cuts the connection at its end
                producer.put(*record)
                consumer.wait_for_position(count)
        assert_once_and_in_order(consumer.stop_after(len(sent)), sent)
    assert consumer.errors().count("retrying") > 100


def test_a_fenced_producer_does_not_retry(examples, node, new_stream):
    stream = new_stream(node)
    fenced = examples.producer(node.endpoints[0], stream)
    fenced.send(records(range(500)))
    fenced.wait_for("the first call is stored", lambda: len(stored(stream)) == 500)
    examples.producer(node.endpoints[0], stream).finish()
    fenced.send(records([500]))
    assert "epoch" in fenced.failure()
    assert "retrying" not in fenced.errors()
    assert len(stored(stream)) == 500


def test_a_key_must_be_right_and_needs_tls(examples, secured, new_stream):
    stream = new_stream(secured)
    address = f"127.0.0.1:{secured.ports[0]}"
    key = access(secured)["BRAID_KEY"]
    wrong = examples.producer(address, stream, BRAID_CA=secured.credentials["ca"], BRAID_KEY=f"{key}x")
    assert "unauthenticated" in wrong.failure().lower()
    assert "retrying" not in wrong.errors()
    assert "BRAID_KEY needs BRAID_CA" in examples.consumer(address, stream, BRAID_KEY=key).failure()


def test_the_certificate_must_name_the_address(examples, secured, new_stream):
    stream = new_stream(secured)
    with contextlib.closing(Proxy(secured.ports[0], host="127.0.0.2")) as proxy:
        producer = examples.producer(proxy.endpoint, stream, **access(secured))
        # In the words of Node.js and of Go.
        refusals = ["127.0.0.2 is not in the cert's list", "not 127.0.0.2"]
        producer.wait_for("the certificate is refused", lambda: any(words in producer.errors() for words in refusals))


def test_a_record_above_4_mib_stops_the_consumer(examples, node, new_stream):
    stream = new_stream(node, limits=braid.Limits(write_bytes_per_s=256 << 20, max_record_bytes=5 << 20))
    examples.producer(node.endpoints[0], stream).finish([("large", "x" * (4 << 20))])
    errors = examples.consumer(node.endpoints[0], stream).failure()
    assert "larger than max" in errors
    assert "retrying" not in errors


def test_the_consumer_checks_offsets(examples, node, new_stream):
    stream = new_stream(node, 1)
    examples.producer(node.endpoints[0], stream).finish(records(range(10)))
    examples.consumer(node.endpoints[0], stream).stop_after(10)
    positions = examples.positions(stream)
    positions.write_text(positions.read_text().replace('"nextOffset":10', '"nextOffset":7'))
    examples.producer(node.endpoints[0], stream).finish(records(range(11)))
    errors = examples.consumer(node.endpoints[0], stream).failure()
    assert "expected offset 7 of shardId-000000000000, got 10" in errors


def test_the_consumer_reports_what_has_expired(examples, new_stream, tmp_path):
    with Cluster(tmp_path, 1) as cluster:
        address = cluster.endpoints[0]
        begun, unread, resharded = streams = [new_stream(cluster, 1, retention=timedelta(hours=1)) for _ in range(3)]
        examples.producer(address, begun).finish(records(range(10)))
        examples.consumer(address, begun).stop_after(10)
        for stream in streams:
            examples.producer(address, stream).finish(records(range(15)))
        resharded.split(*open_shards(resharded))

        # Retention is at least an hour, so the node restarts with its clock set forward.
        library = tmp_path / "later.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, ROOT / "python/tests/spark/later.c"], check=True)
        cluster.kill(0)
        cluster.start_all({"LD_PRELOAD": str(library)})
        wait_for("the records have expired", lambda: not stored(begun) and not stored(unread), 300)
        wait_for("the closed shard has expired", lambda: len(resharded.shards()) == 2, 300)

        later = list(records(range(15, 20)))
        for stream, passed, report in [
            (begun, 20, "missed 5 records of shardId-000000000000"),
            (unread, 20, "missed 15 records of shardId-000000000000"),
            (resharded, 5, "missed the end of shardId-000000000000"),
        ]:
            with stream.producer() as producer:
                for key, data in later:
                    producer.put(key, data)
            consumer = examples.consumer(address, stream)
            assert_once_and_in_order(consumer.stop_after(passed), later)
            assert report in consumer.errors()
            assert consumer.errors().count("missed") == 1


class CountingProxy(Proxy):
    """Counts the bytes of "requests" and of "responses"."""

    def __init__(self, port):
        self.bytes = Counter()
        super().__init__(port)

    def _forward(self, source, destination, direction):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                self.bytes[direction] += len(data)
                destination.sendall(data)


def test_gzip_shrinks_requests_and_responses(examples, node, new_stream):
    stream = new_stream(node)
    sent = [(LOWER_KEY, f"{number:010000}") for number in range(100)]
    with contextlib.closing(CountingProxy(node.ports[0])) as proxy:
        examples.producer(proxy.endpoint, stream, USE_GZIP="1").finish(sent)
        assert examples.consumer(proxy.endpoint, stream, USE_GZIP="1").stop_after(100) == sent
    # The records have 1 MB.
    assert 0 < proxy.bytes["requests"] < 100_000
    assert 0 < proxy.bytes["responses"] < 100_000
