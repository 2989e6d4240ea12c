"""Declaring a schema, and what becomes of records that don't fit it."""

import gzip
import json
from datetime import datetime, timedelta, timezone
from decimal import Decimal

import pytest
from cluster import wait_for
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2
from pipelines import create, put, results

TRIP = """name: "trip.proto" package: "city" syntax: "proto3" dependency: "google/protobuf/timestamp.proto"
enum_type { name: "Mode" value { name: "BUS" number: 0 } value { name: "TRAM" number: 1 } }
message_type {
  name: "Trip"
  nested_type {
    name: "StopsEntry" options { map_entry: true }
    field { name: "key" number: 1 type: TYPE_INT32 } field { name: "value" number: 2 type: TYPE_STRING }
  }
  field { name: "trip_id" number: 1 type: TYPE_UINT64 }
  field { name: "mode" number: 2 type: TYPE_ENUM type_name: ".city.Mode" }
  field { name: "began" number: 3 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
  field { name: "fares" number: 4 type: TYPE_FLOAT label: LABEL_REPEATED }
  field { name: "stops" number: 5 type: TYPE_MESSAGE type_name: ".city.Trip.StopsEntry" label: LABEL_REPEATED }
  field { name: "next" number: 6 type: TYPE_MESSAGE type_name: ".city.Trip" }
}"""


def test_protobuf_of_googles_encoder(cli, refused, stream, tmp_path):
    file, path = text_format.Parse(TRIP, descriptor_pb2.FileDescriptorProto()), tmp_path / "trip.pb"
    descriptor_pool.Default().Add(file)
    trip = message_factory.GetMessageClass(descriptor_pool.Default().FindMessageTypeByName("city.Trip"))
    began = timestamp_pb2.Timestamp(seconds=60, nanos=1_999)
    whole = trip(
        trip_id=2**64 - 1, mode=1, began=began, fares=[0.1, float("nan")], stops={7: "Zoo"}, next=trip(trip_id=2)
    )
    put(stream, [whole.SerializeToString(), trip(mode=9).SerializeToString()])
    path.write_bytes(descriptor_pb2.FileDescriptorSet(file=[file]).SerializeToString())
    cli("schema", "set", stream.name, "--descriptor", path)
    put(stream, [b"\x0a\xff"])

    with pytest.warns(UserWarning, match="left out 1 of 3 records: the record is no city.Trip|NULL for NaN"):
        table = stream.to_arrow(fields=True).to_pydict()
    assert json.loads(table["next"][0])["trip_id"] == 2
    assert {name: table[name] for name in ("trip_id", "mode", "began", "fares", "stops")} == {
        "trip_id": [2**64 - 1, 0],
        "mode": ["TRAM", "9"],
        "began": [datetime(1970, 1, 1, 0, 1, 0, 1, timezone.utc), None],
        "fares": [[0.1, None], []],
        "stops": [[("7", "Zoo")], []],
    }
    file.message_type[0].field[0].number = 9
    path.write_bytes(descriptor_pb2.FileDescriptorSet(file=[file]).SerializeToString())
    assert "city.Trip.trip_id = 1 changes" in refused("schema", "set", stream.name, "--descriptor", path)


def test_versions_are_checked_and_go_with_the_stream(cli, refused, stream):
    put(stream, ["1,007", "x,008"])
    assert '"x" is not of type int' in refused("schema", "set", stream.name, "--format=csv", "n int, code string")
    cli("schema", "set", stream.name, "--format=csv", "n int, code string", "--null=x")
    assert "changes from string to int" in refused("schema", "set", stream.name, "n int, code int")
    assert cli("schema", "set", stream.name, "n bigint, code string, new date")[0]["version"] == 2
    assert cli("schema", "show", stream.name, "--version=1")[0]["columns"] == "n int, code string"
    assert stream.to_arrow(timedelta(hours=1), fields=True)["code"].to_pylist() == ["007", "008"]
    assert stream.to_arrow(until=timedelta(hours=1), fields=True)["code"].to_pylist() == []
    assert stream.to_arrow("latest", fields=True)["code"].to_pylist() == []
    assert "cdoe" in refused(
        "query", "create", "q", "--stream", stream.name, "--into=q", f'SELECT cdoe FROM "{stream.name}"'
    )
    stream.delete()
    stream.create()
    assert "has no schema" in refused("schema", "show", stream.name)


def test_put_types_only_the_named_columns(cli, refused, stream, tmp_path):
    (tmp_path / "wind.csv").write_text("id,wind\n007,9.2\n008,37.9\n009,NA\n")
    command = ["put", stream.name, "--file", tmp_path / "wind.csv", "--format=csv"]
    assert "no column" in refused(*command, "--schema=wnd double")
    cli(*command, "--schema=wind double", "--null=NA")
    assert cli("sql", f'SELECT min(id) AS id, max(wind) AS wind FROM "{stream.name}"') == [{"id": "007", "wind": 37.9}]
    assert 'line 4: field "wind"' in refused(*command, "--schema=wind double")


def test_a_log_event_fails_alone_and_is_replayed_once(client, cli, refused, stream, replace_worker, tmp_path):
    def logs(message_type, *messages):
        events = [{"id": message, "timestamp": 0, "message": message} for message in messages]
        return gzip.compress(
            json.dumps({"messageType": message_type, "logGroup": "g", "logStream": "s", "logEvents": events}).encode()
        )

    cli("schema", "set", stream.name, "--envelope=cloudwatch-logs", "n int")
    put(
        stream,
        [
            logs("DATA_MESSAGE", '{"n":1}', '{"n":2.5}', "END"),
            logs("CONTROL_MESSAGE", "probe"),
            logs("DATA_MESSAGE", '{"n":NaN}'),
        ],
    )
    create(cli, "query", stream.name, f'SELECT n FROM "{stream.name}"')
    cli(
        "delivery",
        "create",
        "delivery",
        "--stream",
        stream.name,
        f"--to=file://{tmp_path}/out",
        "--every=1s",
        "--no-wait",
    )
    replace_worker()
    cli("schema", "set", stream.name, "n decimal(12,1)")
    for kind in ("query", "delivery"):
        totals = {"delivered": 2, "failed": 2, "filtered": 0, "expired": 0}
        wait_for(kind, lambda kind=kind, totals=totals: cli(kind, "describe", kind)[0]["totals"] == totals)
        assert "other rows" in refused(kind, "update", kind, "--schema-version=none")
        cli(kind, "update", kind, "--schema-version=latest")
        for _ in range(2):
            assert "1 record failed again" in refused(kind, "replay", kind)
        assert len(cli(kind, "errors", kind)) == 1
    assert [row["n"] for row in results(client, "query", 3)] == [1, None, Decimal("2.5")]
    assert cli("sql", f"SELECT list(n ORDER BY n) AS n FROM read_json('{tmp_path}/out/**/*.jsonl')") == [
        {"n": [1, 2.5, None]}
    ]
