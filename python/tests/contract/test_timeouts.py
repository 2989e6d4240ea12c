"""The cluster is dead or frozen. `Driver.call` fails each call that outlasts its timeout."""

import contextlib
import signal

import pytest
from cluster import Cluster
from counting import stored, write


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("timeouts"), 1) as started:
        yield started


@contextlib.contextmanager
def frozen(cluster):
    cluster.processes[0].send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.processes[0].send_signal(signal.SIGCONT)


@contextlib.contextmanager
def dead(cluster):
    cluster.kill(0)
    yield
    cluster.start_all()


def assert_failed(producer, stream, numbers):
    """Each record has one outcome, and none that was called refused is stored."""
    outcomes = producer.call("outcomes")
    assert sorted(number for number, _ in outcomes) == list(numbers)
    assert {outcome for _, outcome in outcomes} <= {"refused", "unknown"}
    assert not {number for number, outcome in outcomes if outcome == "refused"} & set(stored(stream))


@pytest.mark.parametrize("outage", [frozen, dead])
def test_no_call_outlasts_its_timeout(driver, cluster, stream, outage):
    producer = driver.producer(stream, max_buffered_bytes=100_000)
    consumers = [driver.reader(stream), driver.member(stream)]
    with outage(cluster):
        producer.queue(range(10))
        assert producer.put(10, timeout=0.3, size=90_000) == "unknown"
        # A client may let one record exceed the buffer.
        producer.put(11, timeout=0.3, size=90_000)
        assert producer.put(12, timeout=0.3, size=90_000) == "refused", "there is no room for it"
        assert not producer.call("flush", timeout=0.3)
        for consumer in consumers:
            assert consumer.poll(timeout=0.3) is None
        producer.call("close", timeout=0.3)
    assert_failed(producer, stream, range(10))
    assert 12 not in stored(stream)

    write(stream, [100])
    for consumer in consumers:
        while 100 not in consumer.poll()["numbers"]:
            pass


def test_records_fail_after_the_delivery_timeout(driver, cluster, stream):
    producer = driver.producer(stream, delivery_timeout=1)
    with dead(cluster):
        producer.queue(range(10))
        assert producer.call("flush", timeout=20)
    assert_failed(producer, stream, range(10))


def test_a_flush_that_times_out_loses_nothing(driver, cluster, stream):
    producer = driver.producer(stream, exactly_once="billing")
    with frozen(cluster):
        producer.queue(range(10))
        assert not producer.call("flush", timeout=0.3)
    producer.assert_acked(range(10))
    assert sorted(stored(stream)) == list(range(10))
