"""From the Firehose API to objects and HTTP requests."""

import base64
import gzip
import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import duckdb
from cluster import equal, refused
from deployment import recipe
from fixture import AT_ONCE, BUCKET, HOUR, INVALID, NOT_FOUND, ROLE, eventually, processors, s3, source


def assert_keys(objects, pattern):
    assert all(re.fullmatch(pattern, key) for key in objects), list(objects)


def raw_data(lines):
    return [base64.b64decode(json.loads(line)["rawData"]) for line in lines]


def test_the_manuals_commands(fixture):
    fixture.shell(recipe("use/firehose.md", "sh", {"http://localhost:7070": fixture.endpoints[2]}))
    ((key, data),) = fixture.objects("clicks/").items()
    assert_keys([key], rf"clicks/{HOUR}clicks-1-\d{{4}}(-\d\d){{5}}-[0-9a-f-]+")
    # Version 1 of the AWS CLI does not take data as base64.
    equal(data, b"aGVsbG8K")


def test_direct_put_keeps_order_and_follows_an_update(fixture):
    hose = fixture.firehose("plain").create(S3DestinationConfiguration=s3("plain/a/", CompressionFormat="GZIP"))
    records = [b"%03d," % number for number in range(20)]
    hose.put_all(*records)
    objects = fixture.objects("plain/a/", lambda data: len(data) >= 80)
    assert_keys(objects, rf"plain/a/{HOUR}plain-1-.*\.gz")
    equal(sorted(re.findall(rb"\d+,", b"".join(objects.values()))), records)
    assert all(data.split(b",")[:-1] == sorted(data.split(b",")[:-1]) for data in objects.values()), objects

    prefixes = {"Prefix": "plain/b/y=!{timestamp:yyyy}/", "ErrorOutputPrefix": "plain/errors/"}
    hose.update(**prefixes, FileExtension=".txt.gz", ProcessingConfiguration=processors(AppendDelimiterToRecord={}))
    refused("ConcurrentModificationException", hose.update, version="1", Prefix="late/")

    def follows():
        hose.put_all(b"new")
        return "Contents" in fixture.s3.list_objects_v2(Bucket="lake", Prefix="plain/b/")

    eventually("the new prefix", follows)
    assert_keys(fixture.objects("plain/b/"), r"plain/b/y=\d{4}/plain-2-.*\.txt\.gz")
    equal(set(fixture.lines("plain/b/", 1)), {b"new"})
    hose.delete_delivery_stream(AllowForceDelete=True)
    refused(NOT_FOUND, hose.describe)
    refused(NOT_FOUND, fixture.firehose("never").put_record, Record={"Data": b"x"})


def test_a_batch_spills_over_shards_and_reports_what_is_throttled(fixture):
    hose = fixture.firehose("busy").create(s3("busy/"))
    text = refused("ValidationException", hose.put_record, Record={"Data": bytes(1_024_001)})
    assert "1024000" in text, text
    refused(INVALID, hose.put_record_batch, Records=[{"Data": bytes(900_000)}] * 5)
    refused("ValidationException", hose.put_record_batch, Records=[{"Data": b""}] * 501)
    fixture.shell("braid stream update busy.delivery.source --write-records 5")
    stored, numbers = [], iter(range(10**9))

    def is_throttled():
        records = [b"%d\n" % next(numbers) for _ in range(500)]
        failed = hose.put(*records)
        stored.extend(data.strip() for data in records if data not in failed)
        # A shard takes 5 at once.
        return 5 < 500 - len(failed) < 500

    eventually("a partial failure", is_throttled)
    equal(fixture.lines("busy/", len(stored)), sorted(stored))


def test_a_stream_through_a_function_with_backup_and_errors(fixture):
    arn = fixture.stream("words")
    function = {"LambdaArn": "arn:aws:lambda:us-east-1:000000000000:function:shout:$LATEST", "RoleArn": ROLE}
    steps = processors(AppendDelimiterToRecord={}, Lambda=function)
    backup = {"S3BackupMode": "Enabled", "S3BackupConfiguration": s3("words/backup/")}
    hose = fixture.firehose("words").create(s3("words/out/", ProcessingConfiguration=steps, **backup), **source(arn))
    equal(hose.destination()["ProcessingConfiguration"], steps)
    equal(hose.describe()["Source"]["KinesisStreamSourceDescription"]["KinesisStreamARN"], arn)
    for word in ("keep", "drop", "fail"):
        fixture.kinesis.put_record(StreamARN=arn, PartitionKey="k", Data=word)
    equal(fixture.lines("words/out/2", 1), [b"KEEP"])
    equal(raw_data(fixture.lines("words/out/processing-failed/2", 1)), [b"fail"])
    copies = fixture.objects("words/backup/", lambda data: len(data) >= 12)
    equal(sorted(re.findall(b"....", b"".join(copies.values()))), [b"drop", b"fail", b"keep"])
    refused(INVALID, hose.put_record, Record={"Data": b"x"})
    refused(INVALID, hose.start_delivery_stream_encryption)


def test_partitioned_parquet(fixture):
    query = {"MetadataExtractionQuery": "{shop: .shop}", "JsonParsingEngine": "JQ-1.6"}
    conversion = {
        "SchemaConfiguration": {"RoleARN": ROLE, "DatabaseName": "shops", "TableName": "sales"},
        "InputFormatConfiguration": {"Deserializer": {"OpenXJsonSerDe": {}}},
        "OutputFormatConfiguration": {"Serializer": {"ParquetSerDe": {"Compression": "GZIP"}}},
    }
    destination = s3(
        "sales/shop=!{partitionKeyFromQuery:shop}/",
        ErrorOutputPrefix="sales/errors/!{firehose:error-output-type}/",
        DynamicPartitioningConfiguration={"Enabled": True},
        ProcessingConfiguration=processors(RecordDeAggregation={"SubRecordType": "JSON"}, MetadataExtraction=query),
        DataFormatConversionConfiguration=conversion,
    )
    fixture.firehose("sales").create(destination).put_all(b'{"shop":"a","n":1}{"shop":"b","n":2}', b'{"n":3}')
    for shop, number in (("a", 1), ("b", 2)):
        ((key, data),) = fixture.objects(f"sales/shop={shop}/").items()
        assert_keys([key], r"sales/shop=./sales-1-[^/]*\.parquet")
        Path("sales.parquet").write_bytes(data)
        database = duckdb.connect(config={"autoinstall_known_extensions": False})
        equal(database.sql("select shop, n from 'sales.parquet'").fetchall(), [(shop, number)])
        equal(database.sql("select distinct compression from parquet_metadata('sales.parquet')").fetchall(), [("GZIP",)])
    equal(raw_data(fixture.lines("sales/errors/", 1)), [b'{"n":3}'])


def open_x(**options):
    return {"InputFormatConfiguration": {"Deserializer": {"OpenXJsonSerDe": options}}}


def parquet_rows(fixture, prefix):
    """The column names and the sorted rows of the objects."""
    names = []
    for key, data in fixture.objects(prefix).items():
        names.append(key.replace("/", "-"))
        Path(names[-1]).write_bytes(data)
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    rows = database.read_parquet(names, union_by_name=True)
    return rows.columns, sorted(rows.fetchall())


def test_a_functions_documents_become_rows_once_also_after_a_replay(fixture):
    # Terraform sends the first two for an empty block.
    options = {"CaseInsensitive": True, "ConvertDotsInJsonKeysToUnderscores": False, "ColumnToJsonKeyMappings": {"n": "id"}}
    steps = processors(Lambda={"LambdaArn": "shout"})
    destination = s3("docs/out/", ErrorOutputPrefix="docs/errors/", ProcessingConfiguration=steps)
    hose = fixture.firehose("docs").create({**destination, "DataFormatConversionConfiguration": open_x(**options)})
    described = hose.destination()["DataFormatConversionConfiguration"]
    equal(described["InputFormatConfiguration"], open_x(**options)["InputFormatConfiguration"])
    hose.put_all(b'{"id":1,"v":1}\n{"id":2}{"id":3}\n')
    equal(parquet_rows(fixture, "docs/out/"), (["n", "v"], [(1, 1), (2, None), (3, None)]))
    mixed = b'{"id":4}{"id":5,"v":0.5}'
    hose.put_all(mixed)
    equal(raw_data(fixture.lines("docs/errors/", 1)), [mixed])
    fixture.shell("braid delivery update docs --schema 'v double'; braid delivery replay docs")
    equal(parquet_rows(fixture, "docs/out/")[1], [(1, 1), (2, None), (3, None), (4, None), (5, 0.5)])
    twice = open_x(ColumnToJsonKeyMappings={"a": "k", "b": "K"})
    assert "ColumnToJsonKeyMappings: two" in refused(INVALID, hose.update, DataFormatConversionConfiguration=twice)


def test_a_partition_key_is_a_path_and_keys_are_lowercase_by_default(fixture):
    query = {"MetadataExtractionQuery": '{day: (.Time | strftime("%Y/%m/%d"))}', "JsonParsingEngine": "JQ-1.6"}
    destination = s3(
        "days/!{partitionKeyFromQuery:day}/",
        ErrorOutputPrefix="days-errors/",
        DynamicPartitioningConfiguration={"Enabled": True},
        ProcessingConfiguration=processors(MetadataExtraction=query),
        DataFormatConversionConfiguration=open_x(),
    )
    fixture.firehose("days").create(destination).put_all(b'{"Time":1772025600}')
    equal(parquet_rows(fixture, "days/2026/02/25/days-1-"), (["time"], [(1772025600,)]))


def test_a_bucket_with_object_lock_takes_a_delivery_and_a_backup(fixture):
    def retained(prefix):
        listed = eventually(prefix, lambda: fixture.s3.list_objects_v2(Bucket="locked", Prefix=prefix).get("Contents"))
        found = fixture.s3.get_object(Bucket="locked", Key=listed[0]["Key"])
        equal(found["ObjectLockMode"], "COMPLIANCE")
        return found["Body"].read()

    fixture.firehose("locked").create(s3("records/", BucketARN="arn:aws:s3:::locked")).put_all(b"kept")
    equal(retained("records/"), b"kept")
    location = f"s3://locked/backups --s3-endpoint {fixture.s3_endpoint} --s3-key-file lake.key"
    fixture.shell(f"braid backup create {location}; braid backup verify {location}")
    assert retained("backups/")


class Endpoint(BaseHTTPRequestHandler):
    """Follows Firehose's HTTP contract, and wants the access key `right-key`."""

    def do_POST(self):
        request = json.loads(gzip.decompress(self.rfile.read(int(self.headers["Content-Length"]))))
        is_allowed = self.headers["X-Amz-Firehose-Access-Key"] == "right-key"
        if is_allowed:
            self.server.received += [(self.headers, base64.b64decode(record["data"])) for record in request["records"]]
        body = json.dumps({"requestId": request["requestId"], "timestamp": request["timestamp"]}).encode()
        self.send_response(200 if is_allowed else 401)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def test_an_http_endpoint_waits_for_the_right_key(fixture):
    server = ThreadingHTTPServer(("127.0.0.1", 0), Endpoint)
    server.received = []
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}/"
    attributes = [{"AttributeName": name, "AttributeValue": "1"} for name in "ba"]
    destination = {
        "EndpointConfiguration": {"Url": url, "AccessKey": "wrong-key"},
        "RequestConfiguration": {"ContentEncoding": "GZIP", "CommonAttributes": attributes},
        "BufferingHints": AT_ONCE,
        "S3Configuration": s3("web/"),
    }
    hose = fixture.firehose("web").create(HttpEndpointDestinationConfiguration=destination)
    equal(hose.destination("HttpEndpoint")["RequestConfiguration"], destination["RequestConfiguration"])
    hose.put_all(b"event")
    eventually("the reason", lambda: "401" in hose.describe().get("FailureDescription", {}).get("Details", ""))
    hose.update("HttpEndpoint", EndpointConfiguration={"Url": url, "AccessKey": "right-key"})
    headers, data = eventually("the request", lambda: server.received)[0]
    equal((data, headers["X-Amz-Firehose-Source-Arn"]), (b"event", hose.describe()["DeliveryStreamARN"]))
    equal(json.loads(headers["X-Amz-Firehose-Common-Attributes"]), {"commonAttributes": {"a": "1", "b": "1"}})
    eventually("no failure", lambda: "FailureDescription" not in hose.describe())
    shown = fixture.shell("braid delivery describe web -o json; braid audit export") + str(hose.describe())
    assert "right-key" not in shown and "wrong-key" not in shown

    hasty = {**destination, "RetryOptions": {"DurationInSeconds": 0}}
    fixture.firehose("hasty").create(HttpEndpointDestinationConfiguration=hasty).put_all(b"given up")
    equal(raw_data(fixture.lines("web/http-endpoint-failed/", 1)), [b"given up"])


def test_encryption(fixture):
    key = {"KeyType": "CUSTOMER_MANAGED_CMK", "KeyARN": "arn:aws:kms:us-east-1:000000000000:key/k"}
    hose = fixture.firehose("vault").create(s3("vault/"), DeliveryStreamEncryptionConfigurationInput=key)

    def check(expected, data):
        # Asks every node, which brings its catalog up to date.
        for _ in fixture.endpoints:
            equal(hose.describe()["DeliveryStreamEncryptionConfiguration"], expected)
        is_on = expected["Status"] == "ENABLED"
        equal(hose.put_record(Record={"Data": data})["Encrypted"], is_on)
        for stream in ("vault.delivery.source", json.loads(fixture.shell("braid delivery describe vault -o json"))["error_stream"]):
            summary = fixture.kinesis.describe_stream_summary(StreamName=stream)["StreamDescriptionSummary"]
            equal(summary["EncryptionType"], "KMS" if is_on else "NONE")

    check({"Status": "ENABLED", **key}, b"1\n")
    hose.stop_delivery_stream_encryption()
    check({"Status": "DISABLED"}, b"2\n")
    hose.start_delivery_stream_encryption()
    check({"Status": "ENABLED", "KeyType": "AWS_OWNED_CMK"}, b"3\n")
    equal(fixture.lines("vault/", 3), [b"1", b"2", b"3"])


def test_the_cli_and_the_api_share_a_delivery(fixture):
    arn = fixture.stream("shared")
    fixture.shell("braid delivery create shared --no-wait --stream shared --to s3://lake/shared/ --every 7s --jq .inner")
    hose = fixture.firehose("shared")
    described = hose.destination()
    equal((described["BucketARN"], described["Prefix"]), (BUCKET, "shared/!{timestamp:yyyy/MM/dd/HH}/"))
    equal(described["BufferingHints"]["IntervalInSeconds"], 7)
    hose.update(**{**described, "BufferingHints": AT_ONCE})
    fixture.kinesis.put_record(StreamARN=arn, PartitionKey="k", Data='{"inner": {"n": 1}}')
    equal(fixture.lines("shared/2", 1), [b'{"n":1}'])
    assert_keys(fixture.objects("shared/2"), r".*\.jsonl")
    fixture.shell("braid delivery update shared --format raw --prefix '!{timestamp:yyyy}/'; braid delivery pause shared")
    described = hose.destination()
    equal((described["Prefix"], described["ProcessingConfiguration"]["Processors"]), ("shared/!{timestamp:yyyy}/", []))
    equal(hose.describe()["FailureDescription"]["Details"], "The delivery is paused.")
