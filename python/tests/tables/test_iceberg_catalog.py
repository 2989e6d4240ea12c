"""A table in a REST catalog, which pyiceberg changes too."""

import itertools
import re

import pyarrow as pa
import pytest
from cluster import wait_for
from copies import deliver, expect, expect_processed, expect_waiting
from lakes import has_merged_files, history_ids, ids
from pipelines import put
from pyiceberg.exceptions import CommitFailedException, CommitStateUnknownException
from pyiceberg.table.update import RemoveSnapshotRefUpdate
from pyiceberg.transforms import IdentityTransform
from pyiceberg.types import FloatType, UUIDType
from rest_catalog import CLIENT, TOKEN, RestCatalog


@pytest.fixture
def catalog(cli, stream, tmp_path, monkeypatch):
    monkeypatch.setenv("TOKEN", TOKEN)
    with RestCatalog(tmp_path) as server:
        flags = ["--catalog", server.url, "--warehouse=main", "--table=web.clicks", "--token-env=TOKEN"]
        deliver(cli, "lake", stream, (tmp_path / "lake").as_uri(), "--format=iceberg", *flags)
        yield server


@pytest.fixture
def append(cli, stream, catalog):
    """Delivers the next id, and returns the table."""
    numbers = itertools.count()

    def run(**fields):
        put(stream, [{"id": (number := next(numbers)), **fields}])
        expect_processed(cli, "lake", number + 1)
        return catalog.tables.load_table("web.clicks")

    return run


def test_no_outcome_of_a_commit_loses_or_repeats_a_row(catalog, append):
    table, delayed = append(), []

    def lose_response(commit):
        commit()
        raise CommitStateUnknownException

    def repeat_in_a_proxy(commit):
        commit()
        commit()

    def delay(commit):
        delayed.append(commit)
        raise CommitStateUnknownException

    def overtake(commit):
        delayed.pop()()
        commit()

    def let_another_writer_win(commit):
        table.refresh().append(pa.table({"id": [-1]}))
        commit()

    for interceptors in ([lose_response], [repeat_in_a_proxy], [delay, overtake], [let_another_writer_win], [delay]):
        catalog.interceptors += interceptors
        append()
        assert catalog.interceptors == []
    with pytest.raises(CommitFailedException):
        delayed.pop()()
    assert ids(table.refresh().metadata_location) == list(range(-1, 6))


def test_maintenance_keeps_what_others_have_written_deleted_and_tagged(cli, append, tmp_path):
    append(old="a")
    table = append()
    tagged = table.current_snapshot().snapshot_id
    table.manage_snapshots().create_tag(tagged, "audit").commit()
    table.append(pa.table({"id": [-1]}))
    table.delete("id = 1")
    table.refresh().update_schema().rename_column("old", "new").commit()
    (tmp_path / "lake/data/uncommitted.parquet").touch()
    for _ in range(10):
        append(new="b")
    wait_for("files are merged", lambda: has_merged_files(table.refresh()))
    files = len(list(tmp_path.rglob("*.parquet")))
    cli("delivery", "update", "lake", "--keep-snapshots=1s")
    history = history_ids(table.refresh())
    kept = history[history.index(tagged) :]
    expect(lambda: history_ids(table.refresh())[: len(kept)], kept)
    assert [table.scan(snapshot_id=old).to_arrow().num_rows for old in kept[:3]] == [2, 3, 2]
    table.manage_snapshots().remove_tag("audit").commit()
    expect(lambda: history_ids(table.refresh())[: len(kept) - 1], kept[1:])
    # The next two are pyiceberg's.
    table.maintenance.expire_snapshots().by_ids(kept[1:3]).commit()
    expect(lambda: len(history_ids(table.refresh())), 1)
    wait_for("merged files are deleted", lambda: len(list(tmp_path.rglob("*.parquet"))) <= files - 8)
    assert ids(table.metadata_location) == [-1, 0, *range(2, 12)]
    assert table.scan().to_arrow().sort_by("id")["new"].to_pylist() == [None, "a", *"b" * 10]
    assert (tmp_path / "lake/data/uncommitted.parquet").exists()


def test_snapshots_behind_a_hole_are_expired_or_named(cli, append, workers, capfd):
    table = append()
    table.append(pa.table({"id": [-1]}))
    append()
    _, foreign, hole, current = history_ids(append())
    table.refresh().maintenance.expire_snapshots().by_id(hole).commit()
    # `capfd` sees only the output of new processes.
    workers.stop()
    workers.add()
    cli("delivery", "update", "lake", "--keep-snapshots=1s")
    expect(lambda: {snapshot.snapshot_id for snapshot in table.refresh().snapshots()}, {foreign, current})
    wait_for("the worker warns", lambda: f"history, such as [{foreign}]" in "".join(capfd.readouterr()))
    table.maintenance.expire_snapshots().by_ids([foreign]).commit()
    assert history_ids(table.refresh()) == [current]
    assert ids(table.metadata_location) == [-1, 0, 1, 2]


def test_a_rollback_stops_the_delivery_until_a_reset(cli, stream, append):
    first = append().current_snapshot().snapshot_id
    append()
    table = append()
    table.manage_snapshots().rollback_to_snapshot(first).commit()
    expect_waiting(cli, "delivery", "lake", "it was rolled back")
    oldest = re.search("arrived at (.*?Z)", str(cli("delivery", "describe", "lake")))[1]
    cli("delivery", "reset", "lake", "--to", oldest, "--yes")
    put(stream, [{"id": 3}])
    expect(lambda: ids(table.refresh().metadata_location), [0, 1, 2, 3])


def wait_for_cleanups(table, directory):
    """Until a whole one has found all snapshots older than a second."""
    name = table.refresh().current_snapshot().manifest_list.rsplit("/", 1)[1]
    orphan = directory / name.replace(".avro", "0.avro")
    for _ in range(3):
        orphan.touch()
        wait_for("a cleanup has run", lambda: not orphan.exists())


def test_another_engines_partitions_stay_until_the_option_changes(cli, append):
    def partitions():
        return [field.name for field in append(ts="2026-02-25T13:20:00Z", site="a").spec().fields]

    for transform in "day", "hour", "day":
        cli("delivery", "update", "lake", f"--partition-by={transform}(ts)")
        expect(partitions, [f"ts_{transform}"])
    append().update_spec().add_field("site", IdentityTransform()).commit()
    assert [partitions(), partitions()] == [["ts_day", "site"]] * 2
    assert append(site="b").scan("site = 'b'").plan_files()[0].file.partition[1] == "b"
    cli("delivery", "update", "lake", "--partition-by=hour(ts)")
    expect(partitions, ["ts_hour"])


def test_comments_and_columns_that_braid_cannot_write_fail_only_records_that_use_them(cli, append):
    with append(extra={}, name="a", user={"n": 1}).update_schema() as update:
        update.update_column("extra", doc="Anything").update_column("name", doc="JSON")
        update.add_column("ratio", FloatType()).move_first("ratio")
        update.add_column(("user", "token"), UUIDType()).move_first("user.token")
    append(extra={"a": [1]}, name="b", user={"n": 2, "new": True}, ratio=None, added=3)
    append(ratio=0.5)
    table = append(user={"token": "x"})
    assert table.scan("id = 1").to_arrow().to_pylist() == [
        {"ratio": None, "id": 1, "extra": '{"a": [1]}', "name": "b", "added": 3}
        | {"user": {"token": None, "n": 2, "new": True}}
    ]
    assert table.schema().find_field("extra").doc == "Anything"
    first, second = (failure["errorMessage"] for failure in cli("delivery", "errors", "lake"))
    assert "whose type is float" in first
    assert "whose type is uuid" in second


@pytest.mark.parametrize("rows", [[], [-1]])
def test_a_table_that_is_replaced_in_place_stops_the_delivery_until_a_reset(cli, catalog, append, rows):
    table = append()
    # `CREATE OR REPLACE` keeps the UUID, the properties and the snapshots.
    catalog.tables.commit_table(table, (), (RemoveSnapshotRefUpdate(ref_name="main"),))
    for number in rows:
        table.refresh().append(pa.table({"id": [number]}))
    expect_waiting(cli, "delivery", "lake", "it was replaced")
    cli("delivery", "reset", "lake", "--to=trim-horizon", "--yes")
    expect(lambda: sorted(table.refresh().scan().to_arrow()["id"].to_pylist()), [*rows, 0])


def test_another_engines_expiry_is_no_replacement(cli, append):
    table = append()
    own = table.current_snapshot().snapshot_id
    table.append(pa.table({"id": [-1]}))
    table.maintenance.expire_snapshots().by_id(own).commit()
    assert ids(append().metadata_location) == [-1, 0, 1]


def test_the_tables_own_retention_and_directories_apply(cli, append, tmp_path):
    def set_properties(**changed):
        properties = {key.replace("_", "-"): value for key, value in changed.items()}
        table.refresh().transaction().set_properties(properties).commit_transaction()

    table, lake = append(), tmp_path / "lake"
    set_properties(**{"write.data.path": (lake / "files").as_uri(), "history.expire.max_snapshot_age_ms": "3600000"})
    for _ in range(4):
        append()
    # A batch is staged by the metadata of the previous commit, so the change may apply one batch late.
    assert [len(list((lake / name).glob("*.parquet"))) for name in ("data", "files")] in ([1, 4], [2, 3])
    cli("delivery", "update", "lake", "--keep-snapshots=1s")
    wait_for_cleanups(table, lake / "files")
    history = history_ids(table.refresh())
    assert len(history) == 5
    set_properties(**{"history.expire.max_snapshot_age_ms": "1", "history.expire.min_snapshots_to_keep": "3"})
    wait_for_cleanups(table, lake / "metadata")
    assert history_ids(table.refresh()) == history[2:]
    set_properties(**{"write.data.path": (tmp_path / "outside").as_uri()})
    append()
    assert ids(append().metadata_location) == list(range(7))
    assert not (tmp_path / "outside").exists()


def test_oauth_tokens_are_renewed_before_they_expire_and_when_they_are_refused(cli, stream, tmp_path, monkeypatch):
    monkeypatch.setenv("WRONG", "braid:wrong")
    monkeypatch.setenv("CLIENT", "{client_id}:{client_secret}".format(**CLIENT))
    with RestCatalog(tmp_path) as catalog:
        catalog.token_lifetime_s = 1
        flags = ["--catalog", catalog.url, "--warehouse=main", "--table=a.b.c.clicks", "--oauth-env=WRONG"]
        deliver(cli, "lake", stream, (tmp_path / "lake").as_uri(), "--format=iceberg", *flags)
        expect_waiting(cli, "delivery", "lake", "401 Unauthorized: invalid_client")
        cli("delivery", "update", "lake", "--oauth-env=CLIENT")
        put(stream, [{"id": 0}])
        expect_processed(cli, "lake", 1)
        # The catalog still takes the old ones.
        wait_for("tokens are renewed", lambda: len(catalog.grants) >= 3)
        assert set(catalog.grants) == {("/v1/oauth/tokens", "catalog")}

        catalog.token_lifetime_s = 3600
        cli(
            "delivery",
            "update",
            "lake",
            f"--oauth-url={catalog.url}/realm/token",
            "--oauth-scope=ROLE:ALL",
            "--oauth-env=CLIENT",
        )
        expect(lambda: catalog.grants[-1], ("/realm/token", "ROLE:ALL"))
        catalog.tokens = set()
        put(stream, [{"id": 1}])
        expect_processed(cli, "lake", 2)
        assert catalog.grants.count(("/realm/token", "ROLE:ALL")) == 2
        assert ids(catalog.tables.load_table("a.b.c.clicks").metadata_location) == [0, 1]


def test_a_location_that_the_catalog_chooses_must_be_within_the_url(cli, stream, catalog, tmp_path):
    catalog.chooses_locations = True
    put(stream, [{"id": 0}])
    expect_waiting(cli, "delivery", "lake", "with a --to that contains the table's location")
    cli("delivery", "delete", "lake", "--yes")
    flags = ["--catalog", catalog.url, "--warehouse=main", "--table=web.clicks", "--token-env=TOKEN"]
    deliver(cli, "lake", stream, tmp_path.as_uri(), "--format=iceberg", *flags)
    expect_processed(cli, "lake", 1)
    assert ids(catalog.tables.load_table("web.clicks").metadata_location) == [0]
