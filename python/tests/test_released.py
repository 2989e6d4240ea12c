"""Programs written for a release keep working, and go on from the positions that they stored (tests/releases/README.md)."""

import json
import runpy
import subprocess
import tarfile
import time
from pathlib import Path

import pytest
from braid._micro_batches import latest_offset
from braid._portal import iterate, run
from braid._ranges import ranges_between, read_range
from cluster import Cluster
from counting import take

RELEASES = Path(__file__).resolve().parents[2] / "tests/releases"
RECORDINGS = sorted(path.parent for path in RELEASES.glob("*/programs/python-api.txt"))
API = runpy.run_path(RELEASES / "python_api.py")

assert RECORDINGS


class RecordedNode(Cluster):
    """This version's node, on a release's data. Its clock continues where the release stopped."""

    def __init__(self, directory, recording):
        super().__init__(directory, 1)
        with tarfile.open(recording / "stored.tar.gz") as archive:
            archive.extractall(directory, filter="data")
        self.manifest = json.loads((directory / "manifest.json").read_text())
        self.credentials = {"key": self.manifest["key"]}

    def start_all(self):
        library = self.directory / "clock.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, RELEASES / "clock.c"], check=True)
        offset_s = self.manifest["stopped_ms"] // 1000 + 2 - int(time.time())
        super().start_all({"LD_PRELOAD": str(library), "CLOCK_OFFSET_S": str(offset_s)})

    def _settings(self, node):
        client, peer = (f"127.0.0.1:{self.ports[0] + offset}" for offset in (0, 1))
        return [
            "--node-id=1",
            "--zone=z1",
            f"--data-dir={self.directory}/data-1",
            f"--credentials={self.directory}/keys.toml",
            f"--cluster-key={self.directory}/cluster.key",
            f"--client-listen={client}",
            f"--peer-listen={peer}",
            f"--cluster=id=1,zone=z1,client={client},peer={peer}",
        ]


@pytest.fixture(scope="module", params=RECORDINGS, ids=lambda recording: recording.parent.name)
def recording(request):
    return request.param


@pytest.fixture(scope="module")
def positions(recording):
    return json.loads((recording / "python-positions.json").read_text())


@pytest.fixture(scope="module")
def orders(recording, positions, tmp_path_factory):
    with RecordedNode(tmp_path_factory.mktemp("recording"), recording) as node, node.client() as client:
        yield client.stream(positions["stream"])


def test_the_api_keeps_all_that_was_released(recording):
    released = set((recording / "python-api.txt").read_text().splitlines())
    assert {"braid.Producer.put(data) is at position 1", "braid.spark has the option since"} <= released
    assert API["breaking_changes"](released, API["listing"](RELEASES.parents[1])) == []


def test_the_listing_has_the_wheels_node_and_fixtures():
    assert {
        "braid_server.Node(settings) is at position 0",
        "braid_server.Node.throttle(stream) is required",
        "braid_server.Node.endpoint",
        "braid_server has the fixture braid_node, for a function",
        "braid_server has the fixture braid_session_node, for a session",
        "braid_server has the fixture braid_settings, for a session",
    } <= API["listing"](RELEASES.parents[1])


@pytest.mark.parametrize(
    ("changed", "compatible"),
    [
        (lambda key, data, timeout=1, more=None: None, True),
        (lambda key, data=None, timeout=2: None, True),
        (lambda key, data, timeout: None, False),
        (lambda key, data, *, timeout=1: None, False),
        (lambda data, key, timeout=1: None, False),
        (lambda key, value, timeout=1: None, False),
        (lambda key, data, timeout=1, *, more: None, False),
    ],
)
def test_breaking_changes_are_told_from_additions(changed, compatible):
    released = set(API["facts"]("put", lambda key, data, timeout=1: None))
    assert (API["breaking_changes"](released, set(API["facts"]("put", changed))) == []) == compatible


def test_a_reader_continues_at_a_released_checkpoint(orders, positions):
    unread = positions["reader"]["unread"]
    with orders.reader(positions["reader"]["checkpoint"], max_batch_records=1) as reader:
        assert sorted(take(reader, len(unread))) == unread


def test_spark_repeats_and_continues_a_released_micro_batch(orders, positions):
    transport = orders._inner._transport

    def numbers(start, end):
        parts = (read_range(transport, orders.name, part, name="test") for part in ranges_between(start, end))
        return [int(record.data) for part in parts for chunk in iterate(part) for record in chunk]

    start, end = positions["spark"]["offsets"]
    repeated = numbers(start, end)
    rest = numbers(end, run(latest_offset(transport, orders.name, end, fail_on_data_loss=True)))
    assert len(repeated) == positions["spark"]["records_between"]
    assert sorted(repeated + rest) == list(range(positions["records"]))
