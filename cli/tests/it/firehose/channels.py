"""Kinesis' channels."""

from cluster import ACCOUNT, equal, refused
from delivering import assert_keys, raw_data
from fixture import BUCKET, HOUR, INVALID, NOT_FOUND, ROLE


def channel(name, stream, kind="JSON", **storage):
    storage = {"BucketARN": BUCKET, "ExpectedBucketOwner": ACCOUNT, "CompressionType": "GZIP", **storage}
    return {
        "ChannelName": name,
        "ServiceExecutionRoleARN": ROLE,
        "StreamConfigurationList": [{"StreamARN": stream, "RecordConfiguration": {"RecordFormatType": kind}}],
        "S3DestinationConfiguration": {"DataFreshnessInSeconds": 0, "StorageConfiguration": storage},
    }


def test_the_life_of_a_channel(fixture):
    kinesis, stream = fixture.kinesis, fixture.stream("meters")
    first = kinesis.create_channel(**channel("json", stream), Tags={"a": "1"})["ChannelDescription"]
    template = "meters/!{stream-name}/!{yy}/part!{extension:.bin}"
    request = channel("raw", stream, "BYTE_ARRAY", OutputKeyTemplate=template, CompressionType="NONE")
    second = kinesis.create_channel(**request)["ChannelDescription"]
    refused("ResourceInUseException", kinesis.create_channel, **request)
    storage = request["S3DestinationConfiguration"]["StorageConfiguration"] | {"StorageClass": "STANDARD"}
    equal(second["S3DestinationConfiguration"]["StorageConfiguration"], storage)
    arn, identifier = first["ChannelARN"], first["ChannelId"]
    for data in (b'{"n":1}', b"broken"):
        kinesis.put_record(StreamARN=stream, PartitionKey="k", Data=data)
    folder = f"kinesis-channel/json/{identifier}/"
    equal(fixture.lines(folder, 1), [b'{"n":1}'])
    assert_keys(fixture.objects(folder), rf"{folder}{HOUR}json-{identifier}-\d{{4}}(-\d\d){{4}}-[0-9a-f][0-9a-f-]+\.gz")
    errors = first["S3DestinationConfiguration"]["DeadLetterQueueS3Configuration"]["ErrorOutputPrefix"]
    equal(raw_data(fixture.lines(errors, 1)), [b"broken"])
    assert_keys(fixture.objects("meters/", lambda data: len(data) == 13), r"meters/meters/\d\d/part-[0-9a-f-]+\.bin")

    kinesis.update_channel(ChannelARN=arn, S3DestinationConfiguration={"DataFreshnessInSeconds": 600})
    described = kinesis.describe_channel(ChannelARN=arn)["ChannelDescription"]
    equal(described["S3DestinationConfiguration"], first["S3DestinationConfiguration"] | {"DataFreshnessInSeconds": 600})
    kinesis.tag_resource(ResourceARN=arn, Tags={"b": "2"})
    kinesis.untag_resource(ResourceARN=arn, TagKeys=["a"])
    equal(kinesis.list_tags_for_resource(ResourceARN=arn)["Tags"], [{"Key": "b", "Value": "2"}])

    def pages(created):
        filters = [{"StreamARN": stream, "StreamCreationTimestamp": created}]
        found = kinesis.get_paginator("list_channels").paginate(StreamFilter=filters, MaxResults=1)
        return [[summary["ChannelName"] for summary in page["ChannelSummaries"]] for page in found]

    equal(pages(first["StreamConfigurationList"][0]["StreamCreationTimestamp"]), [["json"], ["raw"]])
    equal(pages(1), [[]])
    refused(NOT_FOUND, fixture.firehose("json").describe)
    refused("ResourceInUseException", kinesis.delete_stream, StreamARN=stream)
    for description in (first, second):
        kinesis.delete_channel(ChannelARN=description["ChannelARN"])
    refused(NOT_FOUND, kinesis.describe_channel, ChannelARN=arn)
    kinesis.delete_stream(StreamARN=stream)


def test_what_a_channel_refuses(fixture):
    stream = fixture.stream("unused")
    valid = channel("no", stream)
    table = {
        "TableBucketARN": f"arn:aws:s3tables:us-east-1:{ACCOUNT}:bucket/lake",
        "Namespace": "n",
        "TableName": "t",
        "CompressionType": "ZSTD",
    }
    queue = {"BucketARN": BUCKET, "ExpectedBucketOwner": ACCOUNT}
    tables = {"DeadLetterQueueS3Configuration": queue, "S3TablesConfigurationList": [table]}
    for cause, request in {
        "one destination": valid | {"S3TablesDestinationConfiguration": tables},
        "EncryptionConfiguration": valid | {"EncryptionConfiguration": {"EncryptionType": "KMS", "KeyId": "k"}},
        "CloudWatchLogs.Enabled": valid | {"LoggingConfiguration": {"CloudWatchLogs": {"Enabled": True}}},
        "GSR_JSON": channel("no", stream, "GSR_JSON"),
        "StorageClass": channel("no", stream, StorageClass="GLACIER_IR"),
        "!{field:x}": channel("no", stream, OutputKeyTemplate="!{field:x}"),
        "without its }": channel("no", stream, OutputKeyTemplate="!{yyyy"),
        "OutputKeyTemplate": channel("no", stream, OutputKeyTemplate="../!{yyyy}"),
    }.items():
        text = refused(INVALID, fixture.kinesis.create_channel, **request)
        assert cause in text, text
    refused(NOT_FOUND, fixture.kinesis.create_channel, **channel("no", f"{stream}-missing"))
