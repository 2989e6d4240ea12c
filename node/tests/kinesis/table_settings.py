"""What is set on a lease table through one node is read back through another, or refused."""

import time
import uuid

from cluster import equal, refused, wait

INVALID = "ValidationException"
HASH = {"AttributeName": "key", "KeyType": "HASH"}
KEYS = {"KeySchema": [HASH], "AttributeDefinitions": [{"AttributeName": "key", "AttributeType": "S"}]}


def table_settings(writer, reader, third):
    capacity_and_tags(writer, reader)
    unsupported_parameters(writer)
    tokens(writer, reader, third)
    time_to_live(writer, reader)


def units(read, write):
    return {"ReadCapacityUnits": read, "WriteCapacityUnits": write}


def capacity_and_tags(writer, reader):
    def describe():
        return reader.describe_table(TableName="set")["Table"]

    def capacity():
        table = describe()
        parts = [part["ProvisionedThroughput"] for part in (table, *table["GlobalSecondaryIndexes"])]
        return table["BillingModeSummary"]["BillingMode"], [part[name] for part in parts for name in units(0, 0)]

    def tags():
        return {tag["Key"]: tag["Value"] for tag in reader.list_tags_of_resource(ResourceArn=arn)["Tags"]}

    index = {"KeySchema": [HASH], "Projection": {"ProjectionType": "ALL"}}
    created = writer.create_table(
        TableName="set",
        **KEYS,
        ProvisionedThroughput=units(9, 4),
        GlobalSecondaryIndexes=[{"IndexName": "global", "ProvisionedThroughput": units(2, 1), **index}],
        LocalSecondaryIndexes=[{"IndexName": "local", **index}],
        TableClass="STANDARD_INFREQUENT_ACCESS",
        Tags=[{"Key": "owner", "Value": "Zoë"}, {"Key": "stage", "Value": ""}],
    )["TableDescription"]
    arn = created["TableArn"]
    equal(describe(), created)
    equal(capacity(), ("PROVISIONED", [9, 4, 2, 1]))
    equal([local["IndexName"] for local in created["LocalSecondaryIndexes"]], ["local"])
    equal(created["TableClassSummary"], {"TableClass": "STANDARD_INFREQUENT_ACCESS"})

    update = {"Update": {"IndexName": "global", "ProvisionedThroughput": units(6, 5)}}
    writer.update_table(TableName="set", GlobalSecondaryIndexUpdates=[update])
    equal(capacity(), ("PROVISIONED", [9, 4, 6, 5]))
    limit, warm = {"MaxReadRequestUnits": 50}, {"ReadUnitsPerSecond": 13_000}
    writer.update_table(TableName="set", BillingMode="PAY_PER_REQUEST", OnDemandThroughput=limit, WarmThroughput=warm)
    equal(capacity(), ("PAY_PER_REQUEST", [0, 0, 0, 0]))
    equal((describe()["OnDemandThroughput"], describe()["WarmThroughput"]), (limit, {**warm, "Status": "ACTIVE"}))

    equal(tags(), {"owner": "Zoë", "stage": ""})
    writer.tag_resource(ResourceArn=arn, Tags=[{"Key": "stage", "Value": "live"}])
    writer.untag_resource(ResourceArn=arn, TagKeys=["owner"])
    too_many = [{"Key": str(number), "Value": ""} for number in range(50)]
    assert "51 tags" in refused(INVALID, writer.tag_resource, ResourceArn=arn, Tags=too_many)
    equal(tags(), {"stage": "live"})

    writer.delete_table(TableName="set")
    refused("ResourceNotFoundException", tags)
    writer.create_table(TableName="set", **KEYS, SSESpecification={"Enabled": False})
    equal(tags(), {})
    assert uuid.UUID(describe()["TableId"]) != uuid.UUID(created["TableId"])


def unsupported_parameters(client):
    for name, value in {
        "SSESpecification": {"Enabled": True},
        "StreamSpecification": {"StreamEnabled": True},
        "BillingMode": "PROVISIONED",
        "TableClass": "COLD",
    }.items():
        assert name in refused(INVALID, client.create_table, TableName="never", **KEYS, **{name: value})
        assert name in refused(INVALID, client.update_table, TableName="set", **{name: value})
    assert "ResourcePolicy" in refused(INVALID, client.create_table, TableName="never", **KEYS, ResourcePolicy="{}")
    refused("ResourceNotFoundException", client.describe_table, TableName="never")
    recovery = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
    assert "braid backup" in refused(INVALID, client.update_continuous_backups, TableName="set", **recovery)


def tokens(*clients):
    counter = {"TableName": "set", "Key": {"key": {"S": "counter"}}}

    def add(client, amount, token="once", **more):
        update = {"UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": {"N": amount}}, **counter, **more}
        client.transact_write_items(TransactItems=[{"Update": update}], ClientRequestToken=token)

    for client in clients:
        add(client, "5")
    refused("IdempotentParameterMismatchException", add, client=client, amount="6")
    refused(INVALID, add, client=client, amount="6", token="x" * 37)
    equal(client.get_item(**counter)["Item"]["n"], {"N": "5"})
    try:
        add(client, "1", "other", ConditionExpression="n = :n", ReturnValuesOnConditionCheckFailure="ALL_OLD")
        raise AssertionError("the condition held")
    except client.exceptions.TransactionCanceledException as error:
        equal(error.response["CancellationReasons"][0]["Item"]["n"], {"N": "5"})


def time_to_live(writer, reader):
    def switch(enabled):
        writer.update_time_to_live(
            TableName="set", TimeToLiveSpecification={"Enabled": enabled, "AttributeName": "end"}
        )
        return reader.describe_time_to_live(TableName="set")["TimeToLiveDescription"]

    def keys():
        return [item["key"]["S"] for item in reader.scan(TableName="set")["Items"]]

    for key, seconds in (("expired", -60), ("valid", 3600)):
        writer.put_item(TableName="set", Item={"key": {"S": key}, "end": {"N": str(int(time.time()) + seconds)}})
    equal(switch(True), {"TimeToLiveStatus": "ENABLED", "AttributeName": "end"})
    wait("only the expired item is deleted", lambda: keys() == ["counter", "valid"])
    equal(switch(False), {"TimeToLiveStatus": "DISABLED"})
