"""Every kind of reader is told of an accepted loss, also where no record before or after it shows the gap."""

import json
import subprocess
from datetime import datetime, timezone
from types import SimpleNamespace

import braid
import pytest
from braid.v1 import braid_pb2 as v1
from cluster import BOUND_S, UNLIMITED, wait_for
from counting import open_shards
from tiers import TieredCluster

FIRST, KEPT, LAST = range(7), range(7, 20), range(20, 25)


@pytest.fixture(scope="module")
def damaged(tmp_path_factory):
    """A closed shard that has lost its first and its last object."""
    with TieredCluster(tmp_path_factory.mktemp("damaged"), 1) as cluster, cluster.client() as client:
        stream = client.stream("damaged")
        stream.create(limits=UNLIMITED)
        for numbers in (FIRST, KEPT, LAST):
            with stream.producer() as producer:
                for number in numbers:
                    producer.put("key", json.dumps({"n": number}))
            cluster.evict(stream)
        stream.split(open_shards(stream)[0])
        first, _, last = sorted(cluster.bucket.glob("*/*/0*"))
        first.unlink()
        last.unlink()
        cluster.run("storage", "accept-loss", stream.name, "--yes")
        yield SimpleNamespace(cluster=cluster, stream=stream)


def test_a_reader_counts_the_lost_records(damaged):
    numbers, missed = [], 0
    with damaged.stream.reader() as reader:
        while len(numbers) + missed < LAST.stop:
            batch = reader.poll(BOUND_S)
            assert batch is not None, (numbers, missed)
            numbers += [json.loads(record.data)["n"] for record in batch]
            missed += batch.missed
    assert (numbers, missed) == (list(KEPT), len(FIRST) + len(LAST))


@pytest.mark.parametrize("lost", [1, 4])
def test_a_reader_by_time_counts_the_lost_records_of_a_shard_that_has_returned(tmp_path, lost):
    """Each record has an object. Record 3 is in another Raft group."""
    with TieredCluster(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("damaged")
        stream.create()

        def group():
            request = v1.ListShardsRequest(stream_name=stream.name)
            return client.call(request, v1.ListShardsResponse, idempotent=True).shards[0].group

        home = group()
        for number in range(6):
            if number in (3, 4):
                target = home % 3 + 1 if number == 3 else home
                cluster.run("shard", "move", stream.name, "0", "--to-group", str(target))
                wait_for("the shard has moved", lambda target=target: group() == target)
            if number == lost:
                since, older = datetime.now(timezone.utc), set(cluster.bucket.glob("*/*/0*"))
            cluster.run("put", stream.name, str(number))
            cluster.evict(stream)
            if number == lost:
                (file,) = set(cluster.bucket.glob("*/*/0*")) - older
        file.unlink()
        cluster.run("storage", "accept-loss", stream.name, "--yes")
        with stream.reader(start=since) as reader:
            missed = 0
            while not (batch := reader.poll(BOUND_S)).records:
                missed += batch.missed
        assert (missed + batch.missed, int(batch.records[0].data)) == (1, lost + 1)


def test_a_table_is_refused(damaged):
    with pytest.raises(braid.DataLossError, match=f"removed {len(FIRST)} unread records"):
        damaged.stream.to_arrow()


def assert_counted(cluster, tmp_path, kind, **counts):
    """Runs a delivery or a query on the stream, until its totals are these."""
    options = {
        "delivery": ["--to", (tmp_path / "lake").as_uri(), "--every=1s", "--from=trim-horizon"],
        "query": ["--into=results", "--backfill", "SELECT n FROM damaged"],
    }

    def totals():
        return json.loads(cluster.run(kind, "describe", kind, "-o", "json"))["totals"]

    expected = {"failed": 0, "filtered": 0, **counts}
    (tmp_path / "worker.toml").write_text(f'directories = ["{tmp_path}"]')
    with subprocess.Popen(cluster.command("worker", "--config", tmp_path / "worker.toml")) as worker:
        try:
            cluster.run(kind, "create", kind, "--stream=damaged", *options[kind])
            wait_for("all records are accounted for", lambda: totals() == expected)
        finally:
            worker.kill()


@pytest.mark.parametrize("kind", ["delivery", "query"])
def test_a_worker_counts_the_lost_records(damaged, tmp_path, kind):
    assert_counted(damaged.cluster, tmp_path, kind, delivered=len(KEPT), expired=len(FIRST) + len(LAST))


def test_a_backfill_counts_the_lost_records_at_an_open_shards_tip(tmp_path):
    with TieredCluster(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("damaged")
        stream.create()
        for _ in range(2):
            cluster.run("put", stream.name, '{"n": 1}')
            cluster.evict(stream)
        max(cluster.bucket.glob("*/*/0*")).unlink()
        cluster.run("storage", "accept-loss", stream.name, "--yes")
        assert_counted(cluster, tmp_path, "query", delivered=1, expired=1)


def test_the_doctors_advice_puts_back_what_a_backup_has_and_gives_up_the_rest(tmp_path):
    with TieredCluster(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("damaged")
        stream.create()
        for text in ("saved", "unsaved"):
            cluster.run("put", stream.name, text)
            cluster.evict(stream)
            if text == "saved":
                cluster.run("backup", "create", tmp_path / "backup")
        for file in list(cluster.bucket.glob("*/*/0*")):
            file.unlink()
        with pytest.raises(subprocess.CalledProcessError):
            cluster.run("get", stream.name)

        subprocess.run([cluster.program, "cluster", "init", tmp_path / "files", "--node=a=localhost"], check=True)
        config = tmp_path / "files/node-1/node.toml"
        config.write_text(f'object_store = "{cluster.bucket.as_uri()}"\n{config.read_text()}')
        values = {"BACKUP_DIR": tmp_path / "backup", "NODE_CONFIG": config}

        def paste(step):
            words = [values.get(word, word) for word in step["command"].split()[1:]]
            confirmation = ["--yes"] if "accept-loss" in words else []
            return subprocess.run(cluster.command(*words, *confirmation), timeout=BOUND_S, check=False).returncode

        (finding,) = (found for found in cluster.findings() if "Records are unreadable" in found["what"])
        # The check and the repair both report the object that no backup has.
        assert [paste(step) for step in finding["mend"]] == [1, 1, 0, 0]
        wait_for("all is well", lambda: not cluster.findings())
        assert cluster.run("get", stream.name, "--lines") == "saved\n"
