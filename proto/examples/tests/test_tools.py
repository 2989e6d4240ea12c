"""Generic gRPC tools: grpcurl, which knows the API only by reflection, and protoc."""

import json
import subprocess

import braid
import guide
import pytest
from cluster import BOUND_S
from counting import open_shards
from manual import ROOT


def run(command):
    return subprocess.check_output(command, shell=True, text=True, timeout=BOUND_S)


def call(cluster, method, **request):
    return json.loads(
        run(f"grpcurl -plaintext -d '{json.dumps(request)}' {cluster.endpoints[0]} braid.v1.Braid/{method}")
    )


@pytest.mark.parametrize("fixture", ["node", "secured"])
def test_reflection_lists_health_and_not_the_peers(fixture, request):
    cluster = request.getfixturevalue(fixture)
    commands = [command.replace(":4570", f":{cluster.ports[0]}") for command in guide.commands("grpcurl")]
    if cluster.credentials:
        commands = [command.replace("-plaintext", f"-cacert {cluster.credentials['ca']}") for command in commands]
    services, health = map(run, commands)

    assert {"braid.v1.Braid", "grpc.health.v1.Health"} <= set(services.split())
    assert "braid.peer" not in services
    assert json.loads(health) == {"status": "SERVING"}


def test_a_poller_far_behind_reads_to_the_end_of_a_split_shard(node, new_stream):
    limits = braid.Limits(write_bytes_per_s=256 << 20, read_bytes_per_s=256 << 20, read_calls_per_s=1000)
    stream = new_stream(node, 1, limits)
    with stream.producer() as producer:
        for _ in range(300):
            producer.put("key", bytes(40_000))
    [shard] = open_shards(stream)
    stream.split(shard)

    oldest = "SHARD_ITERATOR_TYPE_TRIM_HORIZON"
    start = call(node, "GetShardIterator", streamName=stream.name, shardId=shard, shardIteratorType=oldest)
    iterator = start["shardIterator"]
    offsets = []
    while iterator:
        response = call(node, "GetRecords", shardIterator=iterator)
        offsets += [int(record["offset"]) for record in response.get("records", [])]
        iterator = response.get("nextShardIterator")
    assert offsets == list(range(300))
    assert sorted(child["shardId"] for child in response["childShards"]) == open_shards(stream)


def test_the_java_package_is_braid_v1(tmp_path):
    subprocess.run(["protoc", "-I", ROOT / "proto/proto", f"--java_out={tmp_path}", "braid/v1/braid.proto"], check=True)
    assert "\npackage braid.v1;\n" in (tmp_path / "braid/v1/PutRecordsRequest.java").read_text()
