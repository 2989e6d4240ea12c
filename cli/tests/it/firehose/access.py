"""The least-privilege policies of keys.toml."""

import re

from botocore import xform_name
from channels import channel
from cluster import equal, refused
from fixture import NOT_FOUND, eventually, processors, s3, source

DENIED = "AccessDeniedException"


def test_a_producer_can_only_put(fixture):
    fixture.firehose("team-direct", key="TEAM:secret").create(s3("team/direct/"))
    producer = fixture.firehose("team-direct", key="PRODUCER:secret")
    producer.put_record(Record={"Data": b"1\n"})
    producer.put_all(b"2\n")
    equal(fixture.lines("team/direct/", 2), [b"1", b"2"])
    client = fixture.client("firehose", "PRODUCER:secret")
    for operation in client.meta.service_model.operation_names:
        name = "team-other" if operation.startswith("Put") else "team-direct"
        members = {} if operation == "ListDeliveryStreams" else {"DeliveryStreamName": name}
        assert f"firehose:{operation} " in refused(DENIED, getattr(client, xform_name(operation)), **members)
    refused(NOT_FOUND, fixture.firehose("team-direct", key="STRANGER:secret").put_record, Record={"Data": b"x"})
    refused("InvalidSignatureException", fixture.firehose("team-direct", key="PRODUCER:wrong").describe)
    for words in (("CreateDeliveryStream", "team/direct/"), ("PutRecordBatch", "team-other", DENIED)):
        line = re.compile("^" + "".join(f"(?=.*{word})" for word in words), re.MULTILINE)
        eventually(words, lambda line=line: line.search(fixture.shell("braid audit export")))


def test_nobody_delivers_what_they_may_not_read(fixture):
    own, foreign = fixture.stream("team-events"), fixture.stream("payroll")
    hose, kinesis = fixture.firehose("team-events", key="TEAM:secret"), fixture.client("kinesis", "TEAM:secret")
    destination = s3("team/events/")
    assert "payroll" in refused(DENIED, hose.create, extended_s3=destination, **source(foreign))
    assert "payroll" in refused(DENIED, kinesis.create_channel, **channel("team-channel", foreign))
    refused(DENIED, kinesis.create_channel, **channel("other", own))
    hose.create(destination, **source(own))
    fixture.kinesis.put_record(StreamARN=own, PartitionKey="k", Data=b"mine\n")
    equal(fixture.lines("team/events/", 1), [b"mine"])
    assert "shout" in refused(DENIED, hose.update, ProcessingConfiguration=processors(Lambda={"LambdaArn": "shout"}))
    fixture.firehose("team-payroll").create(s3("payroll/"), **source(foreign))
    refused(DENIED, fixture.firehose("team-payroll", key="TEAM:secret").update, Prefix="team/payroll/")

    arn = kinesis.create_channel(**channel("team-channel", own))["ChannelDescription"]["ChannelARN"]
    kinesis.tag_resource(ResourceARN=arn, Tags={"a": "1"})
    refused(DENIED, kinesis.list_channels)
    for client in (kinesis, fixture.client("kinesis", "STRANGER:secret")):
        refused(DENIED, client.list_tags_for_resource, ResourceARN=arn)
        for call in (client.describe_channel, client.update_channel, client.delete_channel):
            refused(DENIED, call, ChannelARN=arn)
