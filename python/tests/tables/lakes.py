"""Reads an Iceberg table with pyiceberg and with DuckDB. As a program, it prints the ids that both find."""

import functools
import sys
from importlib.resources import files

import duckdb
from pyiceberg.table import StaticTable
from pyiceberg.table.snapshots import ancestors_of


def load(location, properties=None):
    return StaticTable.from_metadata(str(location), properties or {})


@functools.cache
def _database():
    """Checking the extensions' signatures is slow."""
    database = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
    for name in "avro", "iceberg":
        database.load_extension(str(next(files(f"duckdb_extension_{name}").rglob("*.duckdb_extension"))))
    return database.execute("SET enable_external_file_cache = false")


def connect():
    return _database().cursor().execute("SET enable_progress_bar = false; SET TimeZone = UTC")


def query(location, sql):
    """The table's name is `lake`."""
    return connect().execute(f"WITH lake AS (FROM iceberg_scan(?)) {sql}", [str(location)]).to_arrow_table()


def ids(location):
    table = load(location)
    found = sorted(table.scan(selected_fields=["id"]).to_arrow()["id"].to_pylist())
    assert found == query(table.metadata_location, "SELECT id FROM lake ORDER BY id")["id"].to_pylist()
    return found


def history_ids(table):
    """The ids of all snapshots, oldest first. Checks that none is cut off from the current one."""
    ancestors = list(ancestors_of(table.current_snapshot(), table.metadata))
    assert len(ancestors) == len(table.snapshots()), "the history has a hole"
    return [snapshot.snapshot_id for snapshot in reversed(ancestors)]


def has_merged_files(table):
    return any("_compaction-" in task.file.file_path for task in table.scan().plan_files())


if __name__ == "__main__":
    assert len(load(sys.argv[1]).schemas()) > 1, "no column was added"
    assert has_merged_files(load(sys.argv[1])), "no file was merged"
    print(*ids(sys.argv[1]))
