"""Real file systems that hold a tenth of the stream, with the default local retention."""

import contextlib
import random
import subprocess

import pytest
from cluster import BOUND_S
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
