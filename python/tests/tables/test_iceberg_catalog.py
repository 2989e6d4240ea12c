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
from rest_catalog import TOKEN, RestCatalog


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
