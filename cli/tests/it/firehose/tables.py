"""Firehose's Iceberg destination, and channels to S3 Tables."""

import json

from channels import channel
from cluster import ACCOUNT, equal, refused
from delivering import raw_data
from fixture import AT_ONCE, BUCKET, INVALID, ROLE, processors, s3


def committed(fixture, table):
    """The number of rows and the partition transforms of the first snapshot."""
    (metadata,) = map(json.loads, fixture.objects(f"{table}/metadata/v2.").values())
    transforms = [field["transform"] for field in metadata["partition-specs"][0]["fields"]]
    return metadata["snapshots"][0]["summary"]["total-records"], transforms


def test_firehose_writes_a_table(fixture):
    table = {"DestinationDatabaseName": "web", "DestinationTableName": "clicks"}
    described = {
        "RoleARN": ROLE,
        "BufferingHints": AT_ONCE,
        "CatalogConfiguration": {"CatalogARN": f"arn:aws:glue:us-east-1:{ACCOUNT}:catalog"},
        "DestinationTableConfigurationList": [table | {"PartitionSpec": {"Identity": [{"SourceName": "N"}]}}],
    }
    others = {"S3Configuration": s3("ice/"), "ProcessingConfiguration": processors(Lambda={"LambdaArn": "shout"})}
    hose = fixture.firehose("iceberg").create(IcebergDestinationConfiguration=described | others)
    equal({name: hose.destination("Iceberg")[name] for name in described}, described)
    hose.put_all(b'{"n":1}', b"broken", b'{"obsolete":1}')
    equal(committed(fixture, "web/clicks"), ("1", ["identity"]))
    equal(sorted(raw_data(fixture.lines("ice/", 2))), [b"broken", b'{"obsolete":1}'])
    for cause, members in {
        "only appends": {"DestinationTableConfigurationList": [table | {"UniqueKeys": ["n"]}]},
        "braid delivery": {"CloudWatchLoggingOptions": {"Enabled": True}},
    }.items():
        text = refused(INVALID, hose.update, kind="Iceberg", **members)
        assert cause in text, text


def test_a_channel_writes_a_table(fixture):
    stream = fixture.stream("readings")
    table = {
        "TableBucketARN": f"arn:aws:s3tables:us-east-1:{ACCOUNT}:bucket/lake",
        "Namespace": "plant",
        "TableName": "readings",
        "CompressionType": "ZSTD",
        "PartitionSpec": {"PartitionFields": [{"Transform": "TIME_HOUR", "SourceName": "t"}]},
    }
    request = channel("table", stream)
    del request["S3DestinationConfiguration"]
    request["S3TablesDestinationConfiguration"] = {
        "DataFreshnessInSeconds": 0,
        "DeadLetterQueueS3Configuration": {"BucketARN": BUCKET, "ExpectedBucketOwner": ACCOUNT},
        "S3TablesConfigurationList": [table],
    }
    described = fixture.kinesis.create_channel(**request)["ChannelDescription"]
    equal(described["S3TablesDestinationConfiguration"]["S3TablesConfigurationList"], [table])
    fixture.kinesis.put_record(StreamARN=stream, PartitionKey="k", Data=b'{"t":"2026-02-25T13:20:00Z"}')
    equal(committed(fixture, "plant/readings"), ("1", ["hour"]))
