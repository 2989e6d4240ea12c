"""Every member of botocore's model is either described as it was sent, or refused by name."""

import functools
import socket

from botocore.exceptions import ClientError
from cluster import equal, refused
from fixture import BUCKET, DESTINATION, INVALID, NOT_FOUND, ROLE, processors, s3, source

# A port that this test holds, and that refuses connections.
CLOSED = socket.socket()
CLOSED.bind(("127.0.0.1", 0))
URL = f"https://127.0.0.1:{CLOSED.getsockname()[1]}/"
SEARCH = {"ClusterEndpoint": URL, "IndexName": "logs"}
# Each request starts from these, which also undo earlier requests that would conflict with it.
BASES = {
    "S3": s3("m/"),
    "ExtendedS3": s3("m/", CompressionFormat="UNCOMPRESSED", DataFormatConversionConfiguration={"Enabled": False}),
    "Amazonopensearchservice": SEARCH,
    "Elasticsearch": SEARCH,
    "HttpEndpoint": {"EndpointConfiguration": {"Url": URL}},
}
SAMPLES = {
    "BucketARN": BUCKET.replace("aws", "aws-cn"),
    "RoleARN": f"{ROLE}2",
    "Url": f"{URL}other",
    "ClusterEndpoint": f"{URL}other",
    "FileExtension": ".x",
    "CustomTimeZone": "Asia/Tokyo",
    "ColumnToJsonKeyMappings": {"a": "b"},
    "TimestampFormats": ["millis"],
    "CommonAttributes": [{"AttributeName": "a", "AttributeValue": "b"}],
    "Processors": processors(Lambda={"LambdaArn": "shout"})["Processors"],
}
DESCRIBED_AS = {"S3Update": "S3DestinationDescription", "S3BackupUpdate": "S3BackupDescription"}
REFUSED = {
    *("CompressionFormat", "KMSEncryptionConfig", "Enabled", "VpcConfiguration", "SecretARN", "RoleARN"),
    *("DomainARN", "TypeName", "DefaultDocumentIdFormat", "OrcSerDe", "TimestampFormats"),
    *("BlockSizeBytes", "PageSizeBytes", "EnableDictionaryCompression", "MaxPaddingBytes", "WriterVersion"),
}


def leaves(shape, path=()):
    """The path of every member, with each of its values that is worth trying."""
    if shape.type_name == "structure":
        for name, member in shape.members.items():
            yield from leaves(member, (*path, name))
        return
    by_type = {"boolean": [True, False], "integer": [shape.metadata.get("min", 0) + 2], "double": [0.5], "list": [[]]}
    values = shape.metadata.get("enum") or by_type.get(shape.type_name, ["text"])
    yield from ((path, value) for value in ([SAMPLES[path[-1]]] if path[-1] in SAMPLES else values))


def with_member(base, path, value):
    return {**base, path[0]: with_member(base.get(path[0], {}), path[1:], value)} if path else value


def refusal(call, path, members):
    """The member on `path` that the call refuses, if any."""
    try:
        call(**members)
    except ClientError as error:
        code, text = error.response["Error"]["Code"], error.response["Error"]["Message"]
        if code != "ResourceInUseException":
            named = tuple(text.split()[0].split(".")[1:])
            assert code == INVALID and named == path[: len(named)], (path, code, text)
            return named[-1]
    return None


def test_every_member_of_a_destination(fixture):
    model, from_stream = fixture.client("firehose").meta.service_model, source(fixture.stream("model"))
    names = set()
    for kind, base in BASES.items():
        member = f"{kind}DestinationConfiguration"
        shape = model.shape_for(member)
        full = base | {name: s3("m/") for name in ("S3Configuration", "S3BackupConfiguration") if name in shape.members}
        hose = fixture.firehose(f"model-{kind}").create(**{member: full}, **from_stream)
        # Spares the worker a restart for each update.
        fixture.shell(f"braid delivery pause {hose.name}")
        # The name is taken, so a valid request changes nothing.
        for path, value in leaves(shape):
            names.add(refusal(hose.create, path, {member: with_member(full, path, value), **from_stream}))
        for path, value in leaves(model.shape_for(f"{kind}DestinationUpdate")):
            if name := refusal(hose.update, path, {"kind": kind, **with_member(base, path, value)}):
                names.add(name)
            elif path[-1] != "AccessKey":
                steps = [DESCRIBED_AS.get(step, step) for step in path]
                described = functools.reduce(lambda parent, step: parent.get(step, {}), steps, hose.destination(kind))
                equal((path, described), (path, value))
        hose.delete_delivery_stream()
    equal(names - {None}, REFUSED)


def test_other_destinations_sources_and_processors(fixture):
    client, hose = fixture.client("firehose"), fixture.firehose("picky").create(s3("picky/"))
    model = client.meta.service_model
    version = {"CurrentDeliveryStreamVersionId": "1", "DestinationId": DESTINATION}
    calls = {"CreateDeliveryStream": hose.create, "UpdateDestination": functools.partial(hose.update_destination, **version)}
    for operation, call in calls.items():
        for name, shape in model.operation_model(operation).input_shape.members.items():
            if shape.type_name == "structure" and not name.startswith((*BASES, "Iceberg", "Direct", "Kinesis", "Delivery")):
                equal(refused(INVALID, call, **{name: {}}), f"{name} is not supported.")

    def with_processors(**kinds):
        return refused(INVALID, hose.update, ProcessingConfiguration=processors(**kinds))

    for name in set(model.shape_for("ProcessorType").enum) - {"AppendDelimiterToRecord"}:
        assert name in with_processors(**{name: {}})
    for name in model.shape_for("ProcessorParameterName").enum:
        assert name in with_processors(AppendDelimiterToRecord={name: "x"})
    assert "alias" in with_processors(Lambda={"LambdaArn": "arn:aws:lambda:us-east-1:000000000000:function:f:prod"})
    assert "RecordDeAggregation" in with_processors(RecordDeAggregation={"SubRecordType": "JSON"})
    for cause, members in {
        "ErrorOutputPrefix is required": {"Prefix": "!{timestamp:yyyy}/"},
        "error-output-type": {"ErrorOutputPrefix": "!{timestamp:yyyy}/"},
        "Prefix: ": {"Prefix": "!{nonsense:x}/", "ErrorOutputPrefix": "e/"},
        "DynamicPartitioningConfiguration": {"Prefix": "!{partitionKeyFromQuery:k}/", "ErrorOutputPrefix": "e/"},
        "CustomTimeZone": {"CustomTimeZone": "Mars/Olympus"},
        "type": {"kind": "HttpEndpoint"},
    }.items():
        text = refused(INVALID, hose.update, **members)
        assert cause in text, text
    assert "BucketARN" in refused("ValidationException", hose.update, BucketARN=f"{BUCKET}/../other")
    assert "MSKAsSource" in refused(INVALID, hose.create, DeliveryStreamType="MSKAsSource")
    assert "one destination" in refused(INVALID, hose.create)
    assert "second" in refused(INVALID, hose.create, extended_s3=s3(""), S3DestinationConfiguration=s3(""))
    equal(hose.describe()["VersionId"], "1")


def test_a_description_has_no_options_that_terraform_would_remove(fixture):
    hose = fixture.firehose("ids")
    hose.create(AmazonopensearchserviceDestinationConfiguration={**SEARCH, "S3Configuration": s3("ids/")})
    assert "DocumentIdOptions" not in hose.destination("Amazonopensearchservice")
    hose.delete_delivery_stream()


def test_defaults_lists_and_tags_in_another_region(fixture):
    region, minimal = "eu-west-1", {"RoleARN": ROLE, "BucketARN": BUCKET}
    hose = fixture.firehose("a", region=region).create(minimal, Tags=[{"Key": "x"}])
    fixture.firehose("b", region=region).create(minimal)
    equal(hose.describe()["DeliveryStreamARN"], f"arn:aws:firehose:{region}:000000000000:deliverystream/a")
    equal(hose.destination("S3")["BufferingHints"], {"SizeInMBs": 5, "IntervalInSeconds": 300})
    refused(NOT_FOUND, fixture.firehose("a").describe)
    refused("ResourceInUseException", hose.create, extended_s3=minimal)

    def listed(**members):
        page = fixture.client("firehose", region=region).list_delivery_streams(**members)
        return page["DeliveryStreamNames"], page["HasMoreDeliveryStreams"]

    equal(listed(Limit=1), (["a"], True))
    equal(listed(ExclusiveStartDeliveryStreamName="a", DeliveryStreamType="DirectPut"), (["b"], False))
    equal(listed(DeliveryStreamType="KinesisStreamAsSource"), ([], False))
    hose.tag_delivery_stream(Tags=[{"Key": "y", "Value": "1"}, {"Key": "z", "Value": "2"}])
    hose.untag_delivery_stream(TagKeys=["y"])
    page = hose.list_tags_for_delivery_stream(Limit=1)
    equal((page["Tags"], page["HasMoreTags"]), ([{"Key": "x", "Value": ""}], True))
    equal(hose.list_tags_for_delivery_stream(ExclusiveStartTagKey="x")["Tags"], [{"Key": "z", "Value": "2"}])
    refused("ValidationException", hose.tag_delivery_stream, Tags=[{"Key": "aws:mine"}])
