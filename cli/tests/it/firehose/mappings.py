"""Lambda's event source mappings."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import equal, refused
from fixture import NOT_FOUND, eventually

INVALID = "InvalidParameterValueException"


def test_the_life_of_a_mapping(fixture):
    client, stream = fixture.client("lambda"), fixture.stream("mapped")
    request = {
        "EventSourceArn": stream,
        "StartingPosition": "TRIM_HORIZON",
        "BatchSize": 7,
        "FilterCriteria": {"Filters": [{"Pattern": '{"data": {"n": [2]}}'}]},
        "FunctionResponseTypes": ["ReportBatchItemFailures"],
        "DestinationConfig": {"OnFailure": {"Destination": fixture.stream("dead-letters")}},
    }
    created = client.create_event_source_mapping(FunctionName="shout", Enabled=False, Tags={"a": "1"}, **request)
    equal(({name: created[name] for name in request}, created["State"]), (request, "Disabled"))
    refused("ResourceConflictException", client.create_event_source_mapping, FunctionName="shout", **request)
    uuid, arn = created["UUID"], created["EventSourceMappingArn"]
    for data in (b'{"n":1}', b'{"n":2}'):
        fixture.kinesis.put_record(StreamARN=stream, PartitionKey="k", Data=data)
    client.update_event_source_mapping(UUID=uuid, Enabled=True, MaximumRetryAttempts=3)
    equal(eventually("the call", lambda: Path("mapped").exists() and Path("mapped").read_bytes()), b'{"n":2}')

    (listed,) = client.list_event_source_mappings(EventSourceArn=stream)["EventSourceMappings"]
    equal((listed["State"], listed["BatchSize"], listed["MaximumRetryAttempts"]), ("Enabled", 7, 3))
    client.tag_resource(Resource=arn, Tags={"b": "2"})
    client.untag_resource(Resource=arn, TagKeys=["a"])
    equal(client.list_tags(Resource=arn)["Tags"], {"b": "2"})
    for key, code in (("PRODUCER:secret", "AccessDeniedException"), ("STRANGER:secret", NOT_FOUND)):
        refused(code, fixture.client("lambda", key).delete_event_source_mapping, UUID=uuid)
    assert uuid in fixture.shell("braid trigger list")
    client.delete_event_source_mapping(UUID=uuid)
    refused(NOT_FOUND, client.get_event_source_mapping, UUID=uuid)


def test_simultaneous_calls_make_one_mapping(fixture):
    client, stream = fixture.client("lambda"), fixture.stream("raced")
    request = {"FunctionName": "shout", "EventSourceArn": stream, "StartingPosition": "LATEST", "Enabled": False}
    with ThreadPoolExecutor(6) as pool:
        calls = [pool.submit(client.create_event_source_mapping, **request) for _ in range(6)]
    codes = [call.exception().response["Error"]["Code"] for call in calls if call.exception()]
    equal(codes, ["ResourceConflictException"] * 5)
    (listed,) = client.list_event_source_mappings(EventSourceArn=stream)["EventSourceMappings"]
    equal([call.result()["UUID"] for call in calls if not call.exception()], [listed["UUID"]])
    client.delete_event_source_mapping(UUID=listed["UUID"])


def test_what_a_mapping_refuses(fixture):
    client, queue = fixture.client("lambda"), "arn:aws:sqs:us-east-1:000000000000:queue"
    valid = {"FunctionName": "shout", "EventSourceArn": fixture.stream("unmapped"), "StartingPosition": "LATEST"}
    for cause, members in {
        "not of a queue": {"EventSourceArn": queue},
        "braid trigger errors": {"DestinationConfig": {"OnFailure": {"Destination": queue}}},
        "braid query create": {"TumblingWindowInSeconds": 5},
        "StartingPositionTimestamp": {"StartingPosition": "AT_TIMESTAMP"},
        "alias": {"FunctionName": "shout:prod"},
        "Topics": {"Topics": ["t"]},
    }.items():
        text = refused(INVALID, client.create_event_source_mapping, **valid | members)
        assert cause in text, text
    refused("UnsupportedOperationException", client.get_account_settings)
