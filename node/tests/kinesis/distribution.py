"""The record distribution strategy AUTO, through boto3."""

import time
from collections import Counter

from cluster import Kinesis, equal, refused, wait


def distribution(endpoints):
    kinesis = Kinesis(endpoints)
    on_demand = {"StreamMode": "ON_DEMAND"}
    kinesis.create_stream(StreamName="spread", StreamModeDetails=on_demand, RecordDistributionStrategy="AUTO")
    made = kinesis.active("spread")
    equal(made["RecordDistributionStrategy"], "AUTO")

    keyed = {"Data": b"keyed", "PartitionKey": "one key", "ExplicitHashKey": "0"}
    for _ in endpoints:
        results = kinesis.put_records(StreamName="spread", Records=[keyed, {"Data": b"keyless"}] * 40)["Records"]
        counts = Counter(result["ShardId"] for result in results)
        assert len(counts) == 4 and min(counts.values()) >= 17, counts
    stored = [record for shard in counts for record in kinesis.read("spread", shard)[0]]
    found = Counter((record["Data"], record.get("PartitionKey")) for record in stored)
    equal(found, {(b"keyed", "one key"): 120, (b"keyless", None): 120})

    a_numbered_retry_reaches_the_same_shard(endpoints)

    kinesis.update_stream_record_distribution_strategy(
        StreamARN=made["StreamARN"], RecordDistributionStrategy="USER_PARTITION_KEY"
    )
    for _ in endpoints:
        equal(kinesis.summary("spread")["RecordDistributionStrategy"], "USER_PARTITION_KEY")
    results = kinesis.put_records(StreamName="spread", Records=[keyed] * 20)["Records"]
    equal({result["ShardId"] for result in results}, {"shardId-000000000000"})
    text = refused("ValidationException", kinesis.put_records, StreamName="spread", Records=[keyed, {"Data": b""}])
    assert "Value null at 'records.2.member.partitionKey'" in text, text

    auto = {"StreamARN": made["StreamARN"], "RecordDistributionStrategy": "AUTO"}
    kinesis.update_stream_record_distribution_strategy(**auto)
    kinesis.update_stream_mode(StreamARN=made["StreamARN"], StreamModeDetails={"StreamMode": "PROVISIONED"})
    wait("the strategy is gone", lambda: "RecordDistributionStrategy" not in kinesis.active("spread"))
    refused("ValidationException", kinesis.put_record, StreamName="spread", Data=b"")
    refused("InvalidArgumentException", kinesis.update_stream_record_distribution_strategy, **auto)


def a_numbered_retry_reaches_the_same_shard(endpoints):
    header = {"x-braid-producer": f"billing/{int(time.time() * 1000)}/1"}
    answers = []
    for endpoint in endpoints:
        kinesis = Kinesis([endpoint])
        kinesis.meta.events.register("before-call.kinesis", lambda params, **_: params["headers"].update(header))
        answers.append(kinesis.put_records(StreamName="spread", Records=[{"Data": b"%d" % n} for n in range(20)]))
    equal([answer["FailedRecordCount"] for answer in answers], [0] * len(endpoints))
    equal([answer["Records"] for answer in answers], [answers[0]["Records"]] * len(endpoints))
