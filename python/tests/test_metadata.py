"""Records' headers and their producer's time, and the compression of streams."""

import asyncio
import os
import pickle
from datetime import datetime, timedelta, timezone

import braid
import pytest
from cluster import BOUND_S, PROGRAM

TIME = datetime(2026, 1, 31, 13, 0, 0, 250_000, timezone(timedelta(hours=1)))
HEADERS = [("b", b"1"), ("é", b"\xff\0"), ("b", b"")]


def read(stream, count):
    records = []
    with stream.reader() as reader:
        while len(records) < count:
            records += reader.poll(BOUND_S).records
    return records


@pytest.mark.parametrize("missing", [[], ["AppendSlices", "FetchRecords"]], ids=str)
def test_every_way_of_putting_stores_headers_and_the_time(cluster, stream, without_calls, missing):
    without_calls(*missing)
    with stream.producer(max_buffered_bytes=20) as producer:
        producer.put("key", "0")
        producer.put("key", "1", headers=HEADERS, producer_time=TIME)
        producer.put("key", "2", headers={"a": "text"})
        producer.put("key", "3", headers={}, producer_time=datetime.fromtimestamp(0, timezone.utc))
    stream.import_records([("key", "4"), ("key", "5", HEADERS)], producer="blocking")

    async def put():
        async with braid.AsyncClient(cluster.endpoints) as client:
            async with client.stream(stream.name).producer(exactly_once="once", max_buffered_bytes=20) as producer:
                for data in "67":
                    await producer.put("key", data, headers=iter(HEADERS), producer_time=TIME)
            await client.stream(stream.name).import_records([("key", "8", None, TIME)], producer="asyncio")

    asyncio.run(put())
    both = (HEADERS, TIME)
    epoch = datetime.fromtimestamp(0, timezone.utc)
    expected = [([], None), both, ([("a", b"text")], None), ([], epoch), ([], None), (HEADERS, None), both, both]
    records = read(stream, 9)
    assert [record.json() for record in records] == list(range(9))
    assert [(record.headers, record.producer_time) for record in records] == [*expected, ([], TIME)]


def test_a_record_with_headers_is_still_a_tuple_of_five(stream, cli):
    cli("put", stream.name, "data", "--key=key", "--header=a=1", "--header=a=b=2", "--producer-time=2026-01-31")
    (record,) = read(stream, 1)
    key, data, _shard, _number, _arrival = record
    assert (key, data, record) == ("key", b"data", braid.Record(*record))
    for copy in (record, pickle.loads(pickle.dumps(record)), record._replace(data=b"")):
        assert (copy.header("a"), copy.header("b"), copy.producer_time_ms) == (b"b=2", None, 1769817600000)
    assert repr(record).endswith("headers=[('a', b'1'), ('a', b'b=2')], producer_time_ms=1769817600000)")


def test_tables_have_the_columns_only_on_request(stream, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(PROGRAM), prepend=os.pathsep)
    with stream.producer() as producer:
        producer.put("key", '{"n": 1}', headers=HEADERS, producer_time=TIME)
        producer.put("key", '{"n": 2}')
    columns = ["partition_key", "data", "shard_id", "sequence_number", "arrival_time"]
    assert stream.to_arrow().column_names == columns
    assert list(stream.to_pandas(metadata=True)) == [*columns, "headers", "producer_time"]
    table = stream.to_arrow(metadata=True).to_pydict()
    assert table["headers"] == [[{"key": name, "value": value} for name, value in HEADERS], []]
    assert table["producer_time"] == [TIME, None]
    table = stream.to_arrow(fields=True, metadata=True).to_pydict()
    assert list(table) == ["n", "_key", "_shard", "_sequence_number", "_arrival", "_headers", "_producer_time"]
    assert table["_headers"] == [[("b", ""), ("é", "\ufffd\0")], []]
    assert table["_producer_time"] == [TIME, None]


def test_bad_headers_and_times_are_refused_alone(stream):
    largest = [("n" * 255, bytes((16 << 10) - 1 - 255 - 3 * 64)), *[("", b"")] * 63]
    bad = [
        ({"headers": [*largest, ("", b"")]}, ValueError, "at most 64 headers"),
        ({"headers": largest, "producer_time": TIME}, ValueError, "at most 16,384"),
        ({"headers": {"a": bytes(1 << 16)}}, ValueError, "at most 16,384"),
        ({"headers": {"é" * 128: ""}}, ValueError, "at most 255 bytes"),
        ({"headers": {"a": 1}}, TypeError, "must be bytes or a str"),
        ({"headers": ["ab"]}, TypeError, "pairs"),
        ({"producer_time": TIME.replace(tzinfo=None)}, ValueError, "needs a time zone"),
        ({"producer_time": TIME.replace(year=1969)}, ValueError, "between the years"),
        ({"producer_time": 1.5}, TypeError, "must be a datetime"),
    ]
    with stream.producer() as producer:
        for options, kind, message in bad:
            with pytest.raises(kind, match=message):
                producer.put("key", b"", **options)
        with pytest.raises(ValueError, match="with its key and headers"):
            producer.put("k", bytes(producer._inner.max_record_bytes - 1), headers={"a": ""})
        producer.put("key", b"", headers=largest)
    assert read(stream, 1)[0].headers == largest


def test_a_cluster_below_feature_level_21_gets_no_headers(stream, monkeypatch):
    describe = braid.AsyncStream._describe

    async def as_an_older_node(self, timeout=None):
        description = await describe(self, timeout)
        description.takes_metadata = False
        return description

    monkeypatch.setattr(braid.AsyncStream, "_describe", as_an_older_node)
    with stream.producer() as producer:
        refusals = [
            lambda: producer.put("key", "", headers={"a": "1"}),
            lambda: stream.import_records([("key", "", None, TIME)], producer="import"),
            lambda: stream.update(compression=True),
        ]
        for refused in refusals:
            with pytest.raises(braid.BraidError, match="feature level 21") as raised:
                refused()
            assert raised.value.reason == "UNSUPPORTED"
        producer.put("key", "plain", headers={})
    stream.update(compression=False)
    assert stream.to_arrow()["data"].to_pylist() == [b"plain"]


def test_compression_can_be_switched_and_readers_see_no_difference(client):
    stream = client.stream("compressed")
    stream.create(compression=False)
    assert (stream.describe().compressed, stream.describe().takes_metadata) == (False, True)
    stream.update(compression=True)
    assert stream.describe().compressed
    stream.import_records([("key", "text " * 100, HEADERS)] * 50, producer="import")
    assert [(record.data, record.headers) for record in read(stream, 50)] == [(b"text " * 100, HEADERS)] * 50
