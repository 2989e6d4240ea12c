"""Thousands of shards, and retention."""

import subprocess
from datetime import timedelta
from pathlib import Path

from cluster import BOUND_S, Cluster, wait_for
from counting import stored, take, write


class FewSubscriptions(Cluster):
    def _settings(self, node):
        return [*super()._settings(node), "--max-subscriptions=8"]


def test_two_thousand_shards_share_one_connection_and_few_subscriptions(tmp_path, caplog):
    def put(numbers):
        with stream.producer(exactly_once="wide") as producer:
            for number in numbers:
                producer.put(f"key-{number}", str(number))

    caplog.set_level("DEBUG", "braid")
    with FewSubscriptions(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("wide")
        stream.create(2000)
        put(range(6000))
        with stream.reader() as reader, stream.group("billing") as member:
            assert sorted(take(reader, 6000)) == sorted(take(member, 6000)) == list(range(6000))
            put(range(6000, 12000))
            assert sorted(take(reader, 6000)) == sorted(take(member, 6000)) == list(range(6000, 12000))
            member.commit()
            assert len(member.shards()) == 2000
    assert "subscri" not in caplog.text, "no watch was refused"


def test_a_group_that_never_committed_counts_what_retention_removed(tmp_path, caplog):
    with Cluster(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("trimmed")
        stream.create(retention=timedelta(hours=1))
        write(stream, range(50))
        with stream.group("billing") as member:
            take(member, 1)

        # Retention is at least an hour, so the node restarts with its clock set forward.
        library = tmp_path / "later.so"
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-o", library, Path(__file__).parents[1] / "spark/later.c"], check=True
        )
        cluster.kill(0)
        cluster.start_all({"LD_PRELOAD": str(library)})
        wait_for("retention has run", lambda: not stored(stream), 200)

        write(stream, [50])
        with stream.group("billing") as member:
            batch = member.poll(BOUND_S)
        assert (batch.missed, [record.json() for record in batch]) == (50, [50])
        wait_for("it has warned", lambda: "removed 50 unread records" in caplog.text)
