"""Real file systems that hold a tenth of the stream, with the default local retention."""

import contextlib
import json
import random
import subprocess

import braid
import pytest
from cluster import BOUND_S, wait_for
from tiers import TieredCluster

DISK_BYTES = 400 << 20
RECORD_BYTES = 256 << 10
RECORDS = 10 * DISK_BYTES // RECORD_BYTES
KEYS = 1000


@pytest.fixture
def disks(tmp_path):
    with contextlib.ExitStack() as mounts:
        for node in range(3):
            image, directory = tmp_path / f"disk-{node}", tmp_path / f"node-{node}"
            directory.mkdir()
            subprocess.run(["mkfs.ext4", "-q", "-m0", image, f"{DISK_BYTES >> 10}k"], check=True)
            subprocess.run(["mount", "-o", "loop", image, directory], check=True)
            mounts.callback(subprocess.run, ["umount", directory], check=True)
        yield tmp_path


def data(number):
    """It does not compress."""
    return random.Random(number).randbytes(RECORD_BYTES)


def test_disks_take_ten_times_their_size(disks):
    with TieredCluster(disks, flags=["--disk-reserve-bytes=64MiB"]) as cluster, cluster.client() as client:
        stream = client.stream("large")
        stream.create(24)
        with stream.producer(exactly_once="large") as producer:
            for number in range(RECORDS):
                producer.put(str(number % KEYS), data(number))
                if number == RECORDS // 2:
                    cluster.kill(0)
                    cluster.start_all()
        assert cluster.storage(stream)["tiered_bytes"] >= 9 * DISK_BYTES

        expected, count = list(range(KEYS)), 0
        with stream.reader() as reader:
            while count < RECORDS:
                for record in reader.poll(BOUND_S):
                    key, count = int(record.partition_key), count + 1
                    is_intact = record.data == data(expected[key])
                    assert is_intact, f"record {expected[key]}"
                    expected[key] += KEYS
        cluster.run("cluster", "check-bucket", "--deep")


def test_the_doctors_advice_empties_a_full_disk_and_deletes_nothing(disks):
    with (
        TieredCluster(disks, 1, ["--disk-reserve-bytes=64MiB", "--throttle=off"]) as cluster,
        cluster.client() as client,
    ):
        stream = client.stream("large")
        stream.create()
        wait_for("tiering begins", lambda: json.loads(cluster.run("cluster", "storage", "-o", "json"))["tiered"])
        cluster.run("storage", "off")

        acknowledged = []

        def fill():
            with stream.producer(delivery_timeout=5) as producer:
                for number in range(RECORDS):
                    producer.put("key", data(number))
                    producer.flush()
                    acknowledged.append(number)

        with pytest.raises(braid.DeliveryError):
            fill()

        def finding():
            return next((found for found in cluster.findings() if "affects stream large" in found["means"]), None)

        wait_for("the doctor names the stream", finding)
        for step in finding()["mend"]:
            words = (step["command"] or "").replace("STREAM", stream.name).split()
            # A rebalance is for those who have added nodes.
            if words[:1] == ["braid"] and "rebalance" not in words:
                cluster.run(*words[1:])
        wait_for("all is well", lambda: not cluster.findings(), 300)
        cluster.run("put", stream.name, "more")
        assert stream.to_arrow()["data"].to_pylist()[: len(acknowledged)] == [data(n) for n in acknowledged]
