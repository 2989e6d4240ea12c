import asyncio
import json
import subprocess
import sys

import braid
import pytest
from cluster import BOUND_S, Cluster, wait_for
from counting import assert_once_and_in_order, open_shards, records, reshard, stored

IMPORTER = """
import sys, braid
with braid.Client(sys.argv[1]) as client:
    client.stream(sys.argv[2]).import_records(((f"key-{n % 50}", str(n)) for n in range(10**9)), producer="import")
"""


def test_a_killed_and_restarted_import_stores_each_record_once(cluster, new_stream):
    # Throttled, so that the shards are at different records when the process dies.
    stream = new_stream(3, braid.Limits(write_records_per_s=500))
    disturbances = [lambda: None, lambda: reshard(stream), lambda: cluster.kill(1)]
    for disturb in disturbances:
        before = len(stored(stream))
        with subprocess.Popen([sys.executable, "-c", IMPORTER, ",".join(cluster.endpoints), stream.name]) as importer:
            try:
                wait_for("more is stored", lambda before=before: len(stored(stream)) > before + 500)
                disturb()
                assert importer.poll() is None
            finally:
                importer.kill()
    stream.merge(*open_shards(stream)[:2])
    stream.update(limits=braid.Limits(write_records_per_s=100_000))
    before = stored(stream)
    assert len(before) <= max(before), "the kills have left gaps"
    total = max(before) + 100
    assert stream.import_records(records(range(total)), producer="import") == (total - len(before), len(before))
    assert_once_and_in_order(stored(stream), range(total))


def test_an_import_that_outlasts_a_restore_says_so(tmp_path):
    with Cluster(tmp_path, 1) as cluster, cluster.client() as client:
        stream = client.stream("restored")
        stream.create()

        def interrupted():
            subprocess.run(cluster.command("backup", "create", tmp_path / "backup"), check=True, timeout=BOUND_S)
            yield from records(range(10))
            wait_for("the first records are stored", lambda: len(stored(stream)) == 10)
            cluster.restore(tmp_path / "backup")
            yield from records(range(10, 20))

        with pytest.raises(braid.DataLossError, match="a restore loses"):
            stream.import_records(interrupted(), producer="import")


@pytest.mark.parametrize("other", [[0, 1, 9, 3, 4], [0, 1], [], [1, 0, 2, 3]], ids=str)
def test_other_input_is_refused_and_nothing_stored(stream, other):
    stream.import_records(records(range(4)), producer="import")
    with pytest.raises(braid.BraidError, match="stored other input") as raised:
        stream.import_records(records(other), producer="import")
    assert (raised.value.reason, sorted(stored(stream))) == ("NUMBER_PASSED", [0, 1, 2, 3])


def test_a_higher_input_number_starts_a_new_input(stream):
    assert stream.import_records(records(range(3)), producer="nightly", input_number=1) == (3, 0)
    assert stream.import_records(records(range(2)), producer="nightly", input_number=2) == (2, 0)
    assert stream.import_records(records(range(4)), producer="nightly", input_number=2) == (2, 2)
    with pytest.raises(braid.BraidError, match="moved on to input number 2"):
        stream.import_records(records(range(3)), producer="nightly", input_number=1)
    assert sorted(stored(stream)) == [0, 0, 1, 1, 2, 2, 3]


def test_an_import_does_not_skip_what_plain_puts_have_numbered(stream):
    with stream.producer(exactly_once="mixed") as producer:
        producer.put("key", "7")
    with pytest.raises(braid.BraidError, match="without a checksum"):
        stream.import_records(records(range(3)), producer="mixed")


def test_an_import_stops_at_a_failed_record_and_resumes(new_stream):
    stream = new_stream(1, braid.Limits(write_records_per_s=1))
    with pytest.raises(braid.DeliveryError):
        stream.import_records(records(range(3000)), producer="import", delivery_timeout=0.8)
    stream.update(limits=braid.Limits(write_records_per_s=100_000))
    stream.import_records(records(range(3000)), producer="import")
    assert stored(stream) == list(range(3000))


def test_a_rerun_compares_headers_except_for_the_trace(stream):
    def run(tenant, trace):
        return stream.import_records([("key", "1", {"tenant": tenant, "Traceparent": trace})], producer="import")

    assert run("acme", "first") == (1, 0)
    assert run("acme", "second") == (0, 1)
    with pytest.raises(braid.BraidError, match="other input"):
        run("globex", "first")


def test_the_command_line_and_asyncio_resume_each_other(cluster, stream):
    lines = [json.dumps({"key": f"key-{number}"}) for number in range(30)]

    def put(count):
        command = cluster.command("put", stream.name, "--key-field=key", "--producer=shared", "--header=a=b")
        subprocess.run(command, input="\n".join(lines[:count]), text=True, timeout=BOUND_S, check=True)

    async def source():
        for line in lines[:20]:
            yield json.loads(line)["key"], line, {"a": "b"}

    async def resume():
        async with braid.AsyncClient(cluster.endpoints) as client:
            return await client.stream(stream.name).import_records(source(), producer="shared")

    put(10)
    assert asyncio.run(resume()) == (10, 10)
    put(30)
    assert sorted(data.decode() for data in stream.to_arrow()["data"].to_pylist()) == sorted(lines)
