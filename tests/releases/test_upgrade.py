"""A rolling upgrade, rollback and second upgrade under load, with real programs. Run it with scripts/test-upgrade."""

import itertools
import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import grpc
import pytest
from botocore.exceptions import ClientError
from cluster import Cluster, has_command, wait_for
from load import STREAM, Load, grpc_call

OLD, NEW = Path(os.environ["OLD_PROGRAM"]), Path(os.environ["NEW_PROGRAM"])
# The release at feature level 1 has no mTLS, no access keys for gRPC, no consumer groups and no lease tables.
LEGACY = not has_command(OLD, "cluster", "upgrade")
# Such a release also moves shards, and its new clusters have the balancer on.
HAS_TIERS = has_command(OLD, "cluster", "storage")
NAMES = (f"name-{number}" for number in itertools.count())


def secure(cluster):
    """Each node's settings for all the protection that the old release offers."""
    nodes = " ".join(f"--node z{node}=127.0.0.1:{23000 + 10 * node}" for node in cluster.nodes)
    cluster.braid(NEW if LEGACY else OLD, f"cluster init files {nodes}")
    files = cluster.directory / "files"
    cluster.ca, cluster.key = files / "ca.pem", (files / "admin.key").read_text().strip()
    names = {"tls_certificate": "node.pem", "tls_key": "node.key"}
    if LEGACY:
        names |= {"tls_ca": "ca.pem", "kinesis_credentials": "keys.toml"}
    else:
        names |= {"peer_tls_certificate": "node.pem", "peer_tls_key": "node.key", "peer_tls_ca": "ca.pem"}
        names |= {"credentials": "keys.toml", "cluster_key": "cluster.key"}
    return {node: {name: files / f"node-{node}" / file for name, file in names.items()} for node in cluster.nodes}


@pytest.fixture(params=["plain", "secured"])
def cluster(request, tmp_path):
    print(f"\n{request.param}: the nodes' logs are in {tmp_path}")
    with closing(Cluster(tmp_path, 3)) as cluster:
        settings = secure(cluster) if request.param == "secured" else {}
        bucket = tmp_path / "bucket"
        bucket.mkdir()
        storage = {"object_store": bucket.as_uri()} if HAS_TIERS else {}
        for node in cluster.nodes:
            cluster.configure(node, {"data_groups": 3, **storage, **settings.get(node, {})})
            cluster.start(node, OLD)
        for node in cluster.nodes:
            cluster.wait_ready(node)
        yield cluster


def test_rolling_upgrade_and_rollback(cluster):
    cluster.braid(OLD, f"stream create {STREAM} --shards 6")
    if HAS_TIERS:
        cluster.braid(OLD, f"stream update {STREAM} --local-retention 0s")
    with closing(Load(cluster, {"old braid put": OLD, "new braid put": NEW})) as load:
        for step, (program, node) in enumerate(itertools.product([NEW, OLD, NEW], cluster.nodes)):
            restart(cluster, load, node, program)
            load.wait_for_puts(60)
            check_status(cluster)
            for reader in cluster.nodes:
                assert read_all(cluster, reader)
            if step == 0:
                check_mixed(cluster, new=1, old=2)
            if HAS_TIERS:
                cluster.braid(program, f"shard move {STREAM} 0 --to-group {node}")
        [levels] = cluster.braid(NEW, "cluster upgrade --finalize")
        assert levels["feature_level"] == levels["known_level"]
        assert cluster.braid(NEW, "cluster balancer")[0]["automatic"] == HAS_TIERS
        followed = move_shards_under_old_readers(cluster, load)
    assert all(len(set(records)) == len(records) and set(records) <= set(read_all(cluster, 2)) for records in followed)
    for program in (OLD, NEW):
        load.verify([record["data"] for record in cluster.braid(program, f"get {STREAM}")])
    load.verify(read_all(cluster, 1))
    assert not load.failures
    if HAS_TIERS:
        assert cluster.braid(NEW, "cluster check-bucket --deep")[0]["objects"] > 0


def move_shards_under_old_readers(cluster, load):
    """Returns what each reader has got. It waits for records that are written after the moves."""
    tail = f"tail {STREAM} --from trim-horizon -n {len(load.acknowledged) + 400}"
    with ThreadPoolExecutor() as pool:
        readers = [pool.submit(cluster.braid, OLD, line) for line in ([tail] if LEGACY else [tail, f"{tail} --group g"])]
        for shards, group in [("0 1 2 3 4 5", 1), ("0 1 2", 2), ("0 3 4", 3), ("0 1", 1)]:
            load.wait_for_puts(40)
            cluster.braid(NEW, f"shard move {STREAM} {shards} --to-group {group}")
            cluster.braid(NEW, f"cluster move-state --from-group {group} --to-group {group % 3 + 1}")
        return [[record["data"] for record in reader.result()] for reader in readers]


def restart(cluster, load, node, program):
    print(f"node {node} restarts with the {'new' if program == NEW else 'old'} program")
    wait_for(f"node {node} to be safe to stop", lambda: cluster.run(NEW, f"safe-to-stop {node}").returncode == 0)
    with load.avoiding(node):
        cluster.stop(node)
        cluster.start(node, program)
        cluster.wait_ready(node)
    cluster.braid(NEW, "cluster health --wait=100s")


def check_status(cluster):
    """Every node reaches the others, counts each shard once, and finds no difference in the settings."""
    for node in cluster.nodes:
        wait_for("live nodes", lambda node=node: all(n.live for n in grpc_call(cluster, node, "ClusterStatus").nodes))
        loads = grpc_call(cluster, node, "DescribeShardLoads", stream_name=STREAM)
        assert len(loads.shards) + len(loads.missing_shard_ids) == 6
    findings = json.loads(cluster.run(NEW, "doctor -o json").stdout)["findings"]
    assert not [finding for finding in findings if "different values" in finding["what"]]


def read_all(cluster, node):
    kinesis, records = cluster.aws(node), []
    for shard in kinesis.list_shards(StreamName=STREAM)["Shards"]:
        start = kinesis.get_shard_iterator(
            StreamName=STREAM, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )
        iterator = start["ShardIterator"]
        while True:
            page = kinesis.get_records(ShardIterator=iterator)
            records += [record["Data"].decode() for record in page["Records"]]
            iterator = page["NextShardIterator"]
            if page["MillisBehindLatest"] == 0:
                break
    return records


def lead(cluster, group, node):
    line = f"cluster transfer-leader --group {group} --to {node}"
    wait_for(line, lambda: cluster.run(NEW, line).returncode == 0)


def check_mixed(cluster, new, old):
    for leader, node in [(old, new), (new, old)]:
        print(f"changes through node {node} while node {leader} leads")
        change_catalog(cluster, node, leader)
        if not LEGACY:
            lead(cluster, 1, leader)
            use_consumer_groups_and_tables(cluster, node)
    if LEGACY:
        # An old leader would ignore the condition, and append.
        for key in "abcdefgh":
            last = grpc_call(cluster, new, "ListShards", stream_name=STREAM).shards[0].sequence_number_range
            with pytest.raises(grpc.RpcError, match="feature level"):
                grpc_call(
                    cluster,
                    new,
                    "PutRecords",
                    stream_name=STREAM,
                    records=[{"partition_key": key}],
                    after_sequence_number=last.starting_sequence_number,
                )
    if cluster.ca:
        with pytest.raises(ClientError, match="UnrecognizedClient"):
            cluster.aws(new, key="UNKNOWN:secret").list_streams()
    if cluster.ca and not LEGACY:
        with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
            grpc_call(cluster, new, "ListStreams", metadata={"braid-forwarded": "1"})


def change_catalog(cluster, node, leader):
    kinesis, name = cluster.aws(node), next(NAMES)

    def describe():
        return kinesis.describe_stream_summary(StreamName=name)["StreamDescriptionSummary"]

    def change(call, **arguments):
        lead(cluster, 0, leader)  # Each time, because the cluster rebalances its leaders.
        call(**arguments)
        wait_for("an active stream", lambda: describe()["StreamStatus"] == "ACTIVE")
        return describe()

    def rpc(method, **fields):
        return change(lambda: grpc_call(cluster, node, method, **fields))

    arn = change(kinesis.create_stream, StreamName=name, ShardCount=1, Tags={"team": "web"})["StreamARN"]
    assert kinesis.list_tags_for_stream(StreamARN=arn)["Tags"] == [{"Key": "team", "Value": "web"}]
    with pytest.raises(ClientError, match="ResourceInUse"):
        change(kinesis.create_stream, StreamName=name, ShardCount=1)
    shards = [f"shardId-{index:012}" for index in range(3)]
    change(kinesis.split_shard, StreamARN=arn, ShardToSplit=shards[0], NewStartingHashKey="1000")
    assert kinesis.list_shards(StreamARN=arn)["Shards"][2]["HashKeyRange"]["StartingHashKey"] == "1000"
    for call, arguments, field, expected in [
        (kinesis.merge_shards, {"ShardToMerge": shards[1], "AdjacentShardToMerge": shards[2]}, "OpenShardCount", 1),
        (kinesis.update_shard_count, {"TargetShardCount": 2, "ScalingType": "UNIFORM_SCALING"}, "OpenShardCount", 2),
        (kinesis.increase_stream_retention_period, {"RetentionPeriodHours": 48}, "RetentionPeriodHours", 48),
        (kinesis.update_max_record_size, {"MaxRecordSizeInKiB": 2048}, "MaxRecordSizeInKiB", 2048),
        (kinesis.register_stream_consumer, {"ConsumerName": "reader"}, "ConsumerCount", 1),
        (
            kinesis.enable_enhanced_monitoring,
            {"ShardLevelMetrics": ["IncomingBytes"]},
            "EnhancedMonitoring",
            [{"ShardLevelMetrics": ["IncomingBytes"]}],
        ),
    ]:
        assert change(call, StreamARN=arn, **arguments)[field] == expected
    rpc("UpdateStream", stream_name=name, limits={"read_calls_per_s": 7}, autoscale={"min_shards": 2, "max_shards": 3})
    stream = grpc_call(cluster, leader, "DescribeStream", stream_name=name).stream
    assert (stream.limits.read_calls_per_s, stream.autoscale.max_shards) == (7, 3)
    rpc("UpdateAccount", committed=True)
    assert grpc_call(cluster, leader, "UpdateAccount").committed_ms
    rpc("Rebalance", cancel=True)
    for method in ("DrainNode", "RemoveNode"):
        with pytest.raises(grpc.RpcError, match="99"):
            rpc(method, node_id=99)
    kinesis.delete_stream(StreamARN=arn, EnforceConsumerDeletion=True)
    wait_for("the stream to be deleted", lambda: name not in kinesis.list_streams()["StreamNames"])


def use_consumer_groups_and_tables(cluster, node):
    (cluster.directory / "lines").write_text("one\ntwo\n")
    for program in (OLD, NEW):
        name = next(NAMES)
        cluster.braid(program, f"stream create {name} --shards 1", node)
        for _ in range(2):
            cluster.braid(program, f"put {name} --file lines --producer importer", node)
        assert len(cluster.braid(program, f"get {name}", node)) == 2
        records = cluster.braid(program, f"tail {name} --group readers --from trim-horizon -n 2", node)
        [group] = grpc_call(cluster, node, "DescribeConsumerGroups", stream_name=name).groups
        assert group.shards[0].sequence_number == records[1]["sequence_number"]
    tables, table, item = cluster.aws(node, "dynamodb"), next(NAMES), {"id": {"S": "one"}}
    tables.create_table(
        TableName=table,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    tables.put_item(TableName=table, Item=item)
    assert tables.describe_table(TableName=table)["Table"]["TableStatus"] == "ACTIVE"
    assert tables.scan(TableName=table)["Items"] == [item]
