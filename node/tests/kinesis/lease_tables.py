"""The tables in which consumer libraries keep their leases: the same calls to Braid and to moto's DynamoDB, and the same
answers."""

import itertools
import logging
import zlib

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError
from moto.server import ThreadedMotoServer

from cluster import REGION, equal
from table_settings import table_settings

KEY = {"leaseKey": {"S": "shardId-000000000000"}}
OTHER = {"leaseKey": {"S": "shardId-000000000001"}}
COUNTER_IS_1 = {"leaseCounter": {"Value": {"N": "1"}}}
BY_OWNER = {
    "IndexName": "by-owner",
    "KeySchema": [{"AttributeName": "leaseOwner", "KeyType": "HASH"}, {"AttributeName": "leaseKey", "KeyType": "RANGE"}],
    "Projection": {"ProjectionType": "KEYS_ONLY"},
}
IS_OWNER = {"KeyConditionExpression": "leaseOwner = :o", "ExpressionAttributeValues": {":o": {"S": "w1"}}}
LOCK = {"key": {"S": "Leader"}, "ownerName": {"S": "w1"}, "recordVersionNumber": {"S": "1"}}
RENEW = {
    "ConditionExpression": "attribute_exists(#pk) AND #rvn = :old AND #on = :on",
    "UpdateExpression": "SET #rvn = :new",
    "ExpressionAttributeNames": {"#pk": "key", "#rvn": "recordVersionNumber", "#on": "ownerName"},
}


def renew(old, new):
    values = {":old": {"S": old}, ":new": {"S": new}, ":on": {"S": "w1"}}
    return {"Key": {"key": {"S": "Leader"}}, **RENEW, "ExpressionAttributeValues": values}


def put(item, **more):
    return "put_item", {"TableName": "leases", "Item": item, **more}


def update(key, **more):
    return "update_item", {"TableName": "leases", "Key": key, **more}


def transact(*items):
    return "transact_write_items", {"TransactItems": list(items)}


# Mostly what KCL 2 and 3 and the lock client of DynamoDB send.
CALLS = [
    ("describe_table", {"TableName": "leases"}),
    ("scan", {"TableName": "leases"}),
    (
        "create_table",
        {
            "TableName": "leases",
            "AttributeDefinitions": [{"AttributeName": "leaseKey", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "leaseKey", "KeyType": "HASH"}],
            "BillingMode": "PAY_PER_REQUEST",
        },
    ),
    (
        "create_table",
        {
            "TableName": "leases",
            "AttributeDefinitions": [{"AttributeName": "leaseKey", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "leaseKey", "KeyType": "HASH"}],
            "BillingMode": "PAY_PER_REQUEST",
        },
    ),
    ("scan", {"TableName": "leases", "Limit": 1}),
    put({**KEY, "leaseCounter": {"N": "0"}, "checkpoint": {"S": "TRIM_HORIZON"}}, Expected={"leaseKey": {"Exists": False}}),
    put({**KEY, "leaseCounter": {"N": "9"}}, Expected={"leaseKey": {"Exists": False}}),
    put({**OTHER, "leaseCounter": {"N": "0"}}, ConditionExpression="attribute_not_exists(leaseKey)"),
    ("get_item", {"TableName": "leases", "Key": KEY, "ConsistentRead": True}),
    ("get_item", {"TableName": "leases", "Key": {"leaseKey": {"S": "none"}}}),
    ("get_item", {"TableName": "leases", "Key": {"other": {"S": "none"}}}),
    # A worker takes a lease, renews it, and another one comes too late.
    update(
        KEY,
        AttributeUpdates={
            "leaseCounter": {"Value": {"N": "1"}, "Action": "ADD"},
            "leaseOwner": {"Value": {"S": "w1"}, "Action": "PUT"},
            "checkpointOwner": {"Action": "DELETE"},
        },
        Expected={"leaseOwner": {"Exists": False}, "leaseKey": {"Value": KEY["leaseKey"], "Exists": True}},
        ReturnValues="ALL_NEW",
    ),
    update(KEY, AttributeUpdates={"leaseCounter": {"Value": {"N": "2"}}}, Expected=COUNTER_IS_1),
    update(
        KEY,
        UpdateExpression="SET leaseCounter = :two",
        ConditionExpression="leaseCounter = :one",
        ExpressionAttributeValues={":one": {"N": "1"}, ":two": {"N": "2"}},
        ReturnValuesOnConditionCheckFailure="ALL_OLD",
    ),
    update(KEY, AttributeUpdates={"childShardIds": {"Value": {"SS": ["b", "a"]}}}, ReturnValues="UPDATED_NEW"),
    update(OTHER, AttributeUpdates={"leaseOwner": {"Value": {"S": "w2"}}}, ReturnValues="ALL_OLD"),
    # The index that KCL 3 adds to an older table.
    (
        "update_table",
        {
            "TableName": "leases",
            "AttributeDefinitions": [
                {"AttributeName": "leaseOwner", "AttributeType": "S"},
                {"AttributeName": "leaseKey", "AttributeType": "S"},
            ],
            "GlobalSecondaryIndexUpdates": [{"Create": BY_OWNER}],
        },
    ),
    ("query", {"TableName": "leases", "IndexName": "by-owner", **IS_OWNER}),
    ("scan", {"TableName": "leases", "FilterExpression": "leaseOwner = :o", "ExpressionAttributeValues": {":o": {"S": "w2"}}}),
    ("scan", {"TableName": "leases", "Select": "COUNT"}),
    ("scan", {"TableName": "leases", "Limit": 1}),
    ("scan", {"TableName": "leases", "Limit": 2, "ExclusiveStartKey": KEY}),
    # The lock by which KCL 3 elects its leader.
    (
        "create_table",
        {
            "TableName": "locks",
            "AttributeDefinitions": [{"AttributeName": "key", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "key", "KeyType": "HASH"}],
            "BillingMode": "PAY_PER_REQUEST",
        },
    ),
    (
        "put_item",
        {
            "TableName": "locks",
            "Item": LOCK,
            "ConditionExpression": "attribute_not_exists(#pk)",
            "ExpressionAttributeNames": {"#pk": "key"},
        },
    ),
    ("update_item", {"TableName": "locks", **renew("1", "2")}),
    ("update_item", {"TableName": "locks", **renew("1", "3")}),
    # As KCL 3.5 moves its state from one table to another.
    transact(
        {
            "ConditionCheck": {
                "TableName": "locks",
                "Key": {"key": {"S": "Leader"}},
                "ConditionExpression": "ownerName = :o",
                "ExpressionAttributeValues": {":o": {"S": "w2"}},
            }
        },
        {"Put": {"TableName": "leases", "Item": {"leaseKey": {"S": "moved"}}}},
    ),
    transact(
        {"Put": {"TableName": "leases", "Item": {"leaseKey": {"S": "moved"}}}},
        {"Delete": {"TableName": "locks", "Key": {"key": {"S": "Leader"}}}},
    ),
    ("get_item", {"TableName": "leases", "Key": {"leaseKey": {"S": "moved"}}, "ProjectionExpression": "leaseKey"}),
    ("batch_get_item", {"RequestItems": {"leases": {"Keys": [KEY]}, "locks": {"Keys": [{"key": {"S": "Leader"}}]}}}),
    ("batch_write_item", {"RequestItems": {"leases": [{"DeleteRequest": {"Key": OTHER}}, {"PutRequest": {"Item": KEY}}]}}),
    ("delete_item", {"TableName": "leases", "Key": KEY, "ReturnValues": "ALL_OLD"}),
    ("delete_item", {"TableName": "leases", "Key": KEY, "ConditionExpression": "attribute_exists(leaseKey)"}),
    update(KEY, UpdateExpression="SET a = b"),
    update(KEY, UpdateExpression="SET leaseKey = :a", ExpressionAttributeValues={":a": {"S": "x"}}),
    ("scan", {"TableName": "leases"}),
    ("list_tables", {}),
    ("list_tables", {"Limit": 1}),
    ("delete_table", {"TableName": "locks"}),
    ("list_tables", {}),
    ("describe_table", {"TableName": "locks"}),
]

# What a description is compared by. table_settings.py tests the rest.
NOT_COMPARED = ("ResponseMetadata", "ConsumedCapacity", "ItemCollectionMetrics")
DESCRIBED = ["TableName", "KeySchema", "ItemCount", "BillingModeSummary"]


def clients(endpoints):
    for endpoint in endpoints:
        yield boto3.client(
            "dynamodb",
            endpoint_url=endpoint,
            region_name=REGION,
            aws_access_key_id="test",
            aws_secret_access_key="secret",
            config=Config(retries={"max_attempts": 3, "mode": "standard"}),
        )


def answer(client, operation, arguments):
    try:
        found = getattr(client, operation)(**arguments)
    except ClientError as error:
        more = {name: error.response[name] for name in ("Item", "CancellationReasons") if name in error.response}
        for reason in more.get("CancellationReasons", []):
            reason.pop("Item", None)
        return error.response["Error"]["Code"], more
    found = sorted_sets({name: value for name, value in found.items() if name not in NOT_COMPARED})
    for name in ("Table", "TableDescription"):
        if name in found:
            found[name] = {key: found[name].get(key) for key in DESCRIBED}
            found[name]["indexes"] = [it["IndexName"] for it in found[name].get("GlobalSecondaryIndexes", [])]
    return found


def sorted_sets(value):
    """Sets have no order."""
    if isinstance(value, dict):
        return {key: sorted(it) if key == "SS" else sorted_sets(it) for key, it in value.items()}
    return [sorted_sets(it) for it in value] if isinstance(value, list) else value


def verify_checksum(http_response, **_):
    equal(http_response.headers.get("x-amz-crc32"), str(zlib.crc32(http_response.content)))


def lease_tables(endpoints):
    logging.getLogger("werkzeug").setLevel(logging.CRITICAL)
    moto = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    moto.start()
    try:
        host, port = moto.get_host_and_port()
        (theirs,) = clients([f"http://{host}:{port}"])
        nodes = list(clients(endpoints))
        for node in nodes:
            node.meta.events.register("after-call", verify_checksum)
        ours = itertools.cycle(nodes)
        differ = []
        for operation, arguments in CALLS:
            expected, found = answer(theirs, operation, arguments), answer(next(ours), operation, arguments)
            if found != expected:
                differ.append(f"{operation} {arguments}:\n  Braid {found}\n  moto  {expected}")
        equal("\n".join(differ), "")
    finally:
        moto.stop()
    # What is not served is refused by name, and SDKs do not try again.
    client = next(clients(endpoints))
    try:
        client.describe_limits()
        raise AssertionError("DescribeLimits is served")
    except ClientError as error:
        equal(error.response["Error"]["Code"], "UnknownOperationException")
        assert "DescribeLimits is not served here" in error.response["Error"]["Message"], error
    table_settings(*clients(endpoints))
