"""The device store through boto3: the same responses as from a table of moto's DynamoDB, and its own refusals."""

import itertools

import boto3
from botocore.exceptions import ClientError
from cluster import REGION, equal, refused
from lease_tables import clients
from moto.server import ThreadedMotoServer

STORE = "braid-devices/store"


def key(partition, name="shadow"):
    return {"p": {"S": partition}, "n": {"S": name}}


def device_store(endpoints):
    nodes = itertools.cycle(clients(endpoints))
    found = exercise(lambda: next(nodes), STORE)
    refusals(next(nodes))
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    try:
        endpoint = f"http://127.0.0.1:{server.get_host_and_port()[1]}"
        original = boto3.client("dynamodb", REGION, endpoint_url=endpoint, aws_access_key_id="a", aws_secret_access_key="b")
        original.create_table(
            TableName="store",
            KeySchema=[{"AttributeName": "p", "KeyType": "HASH"}, {"AttributeName": "n", "KeyType": "RANGE"}],
            AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in "pn"],
            BillingMode="PAY_PER_REQUEST",
        )
        for own, expected in zip(found, exercise(lambda: original, "store"), strict=True):
            equal(own, expected)
    finally:
        server.stop()


def exercise(client, table):
    def pages(operation, **arguments):
        return list(client().get_paginator(operation).paginate(TableName=table, Limit=2, **arguments).search("Items[]"))

    def ordered(items):
        return sorted(items, key=lambda item: (item["p"]["S"], item["n"]["S"]))

    keys = [key(f"hub-{hub}", name) for hub in range(5) for name in ("shadow", "topic/a", "topic/b", "topic/é", "z")]
    puts = [{"PutRequest": {"Item": {**item, "d": {"B": bytes(range(256))}}}} for item in keys]
    results = [client().batch_write_item(RequestItems={table: puts})["UnprocessedItems"]]
    client().put_item(TableName=table, Item={**key("camera"), "d": {"B": b"\xff" * (128 << 10)}})
    count = {"TableName": table, "Key": keys[0], "UpdateExpression": "ADD v :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}
    results.append(client().update_item(**count, ReturnValues="ALL_NEW")["Attributes"])
    for _ in range(2):
        delete = {"TableName": table, "Key": keys[4], "ConditionExpression": "attribute_exists(d)"}
        try:
            client().transact_write_items(TransactItems=[{"Update": count}, {"Delete": delete}])
        except ClientError as error:
            results.append([reason["Code"] for reason in error.response["CancellationReasons"]])
    results.append(client().delete_item(TableName=table, Key=keys[5], ReturnValues="ALL_OLD")["Attributes"])
    results += [client().get_item(TableName=table, Key=item).get("Item") for item in keys[:6]]
    results.append(ordered(client().batch_get_item(RequestItems={table: {"Keys": keys}})["Responses"][table]))
    values = {":p": {"S": "hub-2"}, ":n": {"S": "topic/"}}
    for condition in ("begins_with(n, :n)", "n > :n", "n <= :n"):
        query = {"KeyConditionExpression": f"p = :p AND {condition}", "ExpressionAttributeValues": values}
        results += [pages("query", **query, ScanIndexForward=forward) for forward in (True, False)]
    return [*results, ordered(pages("scan"))]


def refusals(client):
    def put(item, table=STORE):
        return {"Put": {"TableName": table, "Item": item}}

    def batch(item):
        return {"RequestItems": {STORE: [{"PutRequest": {"Item": part}} for part in (key("new"), item)]}}

    by_name = {"TableName": STORE, "KeyConditionExpression": "n = :n", "ExpressionAttributeValues": {":n": {"S": "z"}}}
    for call, arguments, words in [
        (client.transact_write_items, {"TransactItems": [put(key("new")), put(key("other"))]}, "same table and partition key"),
        (client.transact_write_items, {"TransactItems": [put(key("new"), "leases"), put(key("new"))]}, "same table"),
        (client.batch_write_item, batch(key("new")), "duplicates"),
        (client.batch_write_item, batch(key("x" * 1025)), "the limit is 1024"),
        (client.batch_write_item, batch({"p": {"N": "1"}}), "partition key p and the sort key n"),
        (client.batch_write_item, batch({**key("large"), "d": {"B": bytes(160 << 10)}}), "163840 bytes"),
        (client.query, by_name, "missed key schema element: p"),
        (client.scan, {"TableName": STORE, "IndexName": "by-name"}, "specified index"),
        (client.delete_table, {"TableName": STORE}, "is built in"),
    ]:
        message = refused("ValidationException", call, **arguments)
        assert words in message, message
    assert "Item" not in client.get_item(TableName=STORE, Key=key("new"))
    equal(client.scan(TableName=f"arn:aws:dynamodb:eu-west-3:000000000000:table/{STORE}")["Items"], [])
    missing = {"missing": [{"DeleteRequest": {"Key": key("new")}}]}
    equal(client.batch_write_item(RequestItems={**missing, **batch(key("other"))["RequestItems"]})["UnprocessedItems"], missing)
