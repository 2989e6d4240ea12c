"""Iceberg tables without a catalog server, as pyiceberg and DuckDB read them."""

import shutil
from datetime import date, datetime, timezone
from decimal import Decimal

import pytest
from cluster import wait_for
from copies import deliver, expect, expect_processed, expect_waiting
from lakes import has_merged_files, history_ids, ids, load, query
from pipelines import put
from servers import Server


@pytest.fixture
def lake(tmp_path):
    return tmp_path / "the lake"


def test_every_type_survives_new_columns_widening_and_merging(cli, stream, lake):
    schema = "id int, price decimal(5,2), born date, tags map<string,int>, extra json"
    deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg", "--partition-by=day(ts)", "--schema", schema)
    same = {"ok": True, "ratio": 0.5, "the näme": "é" * 100, "user": {"n": 1}, "items": [{"sku": ["a", None]}, None]}
    record = {"ts": "2026-02-25T23:30:00-01:00", "price": -1.25, "born": "1969-12-31", "tags": {"a": 1}, "extra": [1]}
    row = {
        "ts": datetime(2026, 2, 26, 0, 30, tzinfo=timezone.utc),
        "price": Decimal("-1.25"),
        "born": date(1969, 12, 31),
        "tags": [("a", 1)],
        "extra": "[1]",
    }
    for number in range(9):
        put(stream, [{"id": number, **record, **same}])
        expect_processed(cli, "lake", number + 1)
    wait_for("files are merged", lambda: has_merged_files(load(lake)))
    wide = {"id": 1 << 40, "price": 10**20, "user": {"n": 2, "name": "b"}, "items": [], "added": 1}
    put(stream, [wide])
    expect(lambda: [failure["errorCode"] for failure in cli("delivery", "errors", "lake")], ["Iceberg.MalformedData"])
    cli("delivery", "update", "lake", "--schema=id bigint, price decimal(30,2)")
    cli("delivery", "replay", "lake")

    rows = [{"id": number, **row, **same, "user": {"n": 1, "name": None}, "added": None} for number in range(9)]
    rows.append(dict.fromkeys(rows[0]) | wide)
    expect(lambda: load(lake).scan().to_arrow().sort_by("id").to_pylist(), rows)
    assert query(lake, "FROM lake ORDER BY id").to_pylist() == rows
    for condition, count in (("id = 8", 1), ("price < 0.00", 9), ("ts IS NULL", 1), ("born < '1970-01-01'", 9)):
        assert load(lake).scan(condition).to_arrow().num_rows == count
        assert query(lake, f"FROM lake WHERE {condition}").num_rows == count


def test_partitions_are_those_that_pyiceberg_computes(cli, stream, lake):
    fields = "hour(t),month(u.t),bucket(5, id),truncate(10, id),bucket(3, name),truncate(2, name),a b"
    deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg", "--partition-by", fields)
    times = ["1969-12-31T23:59:59.999999Z", "1969-12-31T23:00:00Z", "9999-12-31T23:59:59Z", None]
    values = zip([-11, 0, 7, 1 << 62], times, ["../x", "é😀z", "", None])
    put(stream, ({"id": n, "t": t, "u": {"t": t}, "name": name, "a b": name} for n, t, name in values))
    expect_processed(cli, "lake", 4)
    cli("delivery", "update", "lake", "--partition-by=year(t)")
    put(stream, [{"id": 1, "t": times[0]}])
    expect(lambda: ids(lake), [-11, 0, 1, 7, 1 << 62])
    table = load(lake)
    assert sorted(len(spec.fields) for spec in table.specs().values()) == [1, 7]
    for row in table.scan().to_arrow().flatten().to_pylist():
        (task,) = table.scan(f"id = {row['id']}").plan_files()
        for nth, field in enumerate(table.specs()[task.file.spec_id].fields):
            transform = field.transform.transform(table.schema().find_type(field.source_id))
            assert task.file.partition[nth] == transform(row[table.schema().find_column_name(field.source_id)])


def test_no_first_record_blocks_a_partitioned_table(cli, refused, stream, lake):
    deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg", "--partition-by=site")
    put(stream, [{"id": 0}])
    expect_processed(cli, "lake", 1)
    assert "no record has had a value" in cli("delivery", "errors", "lake")[0]["errorMessage"]
    put(stream, ({"id": n, "site": site} for n, site in enumerate([0.5, "x" * 1024, "x" * 1025], 1)))
    expect_processed(cli, "lake", 4)
    assert ids(lake) == [2]
    assert "does not apply" in refused("delivery", "update", "lake", "--unset=partition-by")


def test_a_replaced_table_stops_the_delivery_until_a_reset(cli, stream, lake):
    deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg")
    put(stream, [{"id": 0}])
    expect_processed(cli, "lake", 1)
    shutil.rmtree(lake)
    put(stream, [{"id": 1}])
    expect_waiting(cli, "delivery", "lake", "it was dropped or replaced")
    cli("delivery", "reset", "lake", "--to=trim-horizon", "--yes")
    expect_processed(cli, "lake", 2)
    assert ids(lake) == [0, 1]


def test_a_stream_that_is_created_again_does_not_inherit_positions(cli, stream, lake):
    for number in range(2):
        deliver(cli, "lake", stream, lake.as_uri(), "--format=iceberg")
        put(stream, [{"id": number}])
        expect_processed(cli, "lake", 1)
        cli("delivery", "delete", "lake", "--yes")
        cli("stream", "delete", stream.name, "--yes")
        stream.create(2)
    assert ids(lake) == [0, 1]


def test_snapshots_of_deleted_deliveries_expire_in_order_by_their_own_retention(cli, stream, lake):
    put(stream, [{"id": 0}])
    for name, keep in ("first", "1s"), ("second", "1h"), ("third", "1s"):
        deliver(cli, name, stream, lake.as_uri(), "--format=iceberg", f"--keep-snapshots={keep}")
        expect_processed(cli, name, 1)
        cli("delivery", "delete", name, "--yes")
    deliver(cli, "last", stream, lake.as_uri(), "--format=iceberg", "--keep-snapshots=1s")
    expect_processed(cli, "last", 1)
    # An orphan's deletion shows that a cleanup has run. They are a second apart, so the last finds all snapshots old.
    orphan = lake / "metadata" / load(lake).current_snapshot().manifest_list.rsplit("/", 1)[1]
    orphan = orphan.with_name(f"{orphan.stem}0.avro")
    for _ in range(3):
        orphan.touch()
        wait_for("a cleanup has run", lambda: not orphan.exists())
    assert len(history_ids(load(lake))) == 3
    assert ids(lake) == [0] * 4


@pytest.mark.slow
def test_two_deliveries_on_three_workers_race_on_s3(cli, new_stream, workers, monkeypatch):
    monkeypatch.setenv("S3_KEY", "braid:secret")
    streams = [new_stream(6), new_stream(6)]
    workers.add()
    workers.add()
    with Server("seaweedfs") as server:
        flags = [f"--s3-endpoint=http://{server.address}", "--s3-key-env=S3_KEY", "--keep-snapshots=10s"]
        for stream in streams:
            deliver(cli, stream.name, stream, "s3://lake/clicks", "--format=iceberg", *flags)
        for nth in range(40):
            for parity, stream in enumerate(streams):
                put(
                    stream,
                    ({"id": n, f"c{n // 999}": 1} for n in range(100 * nth + parity, 100 * nth + 100, 2)),
                    key=str,
                )
            for stream in streams:
                expect_processed(cli, stream.name, 50 * nth + 50)
        workers.stop()
        access = {"s3.endpoint": f"http://{server.address}", "s3.region": "us-east-1"}
        table = load("s3://lake/clicks", access | {"s3.access-key-id": "braid", "s3.secret-access-key": "secret"})
        assert sorted(table.scan().to_arrow()["id"].to_pylist()) == list(range(4000))
        assert has_merged_files(table)
