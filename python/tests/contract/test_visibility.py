"""An operator sees consumers that fall behind or hang."""

import contextlib
import subprocess
import time

import pytest
from cluster import BOUND_S, Cluster, wait_for
from counting import write


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        started = stack.push(Cluster(tmp_path_factory.mktemp("visibility"), 1))
        started.start_all({"BRAID_STUCK_MEMBER_SECONDS": "3"})
        yield started


def test_a_named_reader_that_starts_behind_has_a_lag(driver, cli, new_stream):
    stream = new_stream(1)
    producer = driver.producer(stream)
    producer.queue(range(600), size=10_000)
    producer.assert_acked(range(600))
    assert driver.reader(stream, name="reports").poll()
    driver.kill()
    write(stream, range(100))

    def unread():
        [rows] = cli("consumer", "lag", stream.name)
        return sum(row["unread_records"] for row in rows if row["consumer"] == "reports")

    wait_for("the lag shows the reader", lambda: 100 <= unread() <= 700)


def test_doctor_names_a_member_that_hangs(new_driver, cluster, stream):
    # It gets no records either, but waits for some.
    new_driver().member(stream, "audit", name="waiting-member").start_polling()
    hung = new_driver().member(stream, name="hung-member")

    def diagnosis():
        time.sleep(0.5)  # each look starts a process
        done = subprocess.run(cluster.command("doctor"), capture_output=True, text=True, timeout=BOUND_S, check=False)
        return done.stdout if "hung-member" in done.stdout else None

    assert hung.poll(timeout=0.1) is None
    assert "waiting-member" not in wait_for("doctor names the member", diagnosis)
    assert {shard.member for shard in stream.groups()["billing"].shards.values()} == {"hung-member"}
    hung.call("close")
