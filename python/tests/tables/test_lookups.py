"""Tables that a version column keeps current: the latest row of each key, and the last window's ranking."""

import os
import random
import re
import subprocess

from cluster import BOUND_S
from copies import copy, expect, expect_processed, expect_waiting
from counting import reshard
from manual import ROOT
from pipelines import put

LATEST = ["--upsert=device", "--version-column=ts"]
RANKING = ["--upsert=site,rank", "--version-column=window_start", "--delete-older"]
RANKING_COLUMNS = "window_start bigint, site text, rank int, PRIMARY KEY (site, rank)"
# Counts the table's windows after each statement that changes it.
OBSERVER = """
    CREATE TABLE seen (windows bigint);
    CREATE FUNCTION observe() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN INSERT INTO seen SELECT count(DISTINCT window_start) FROM top; RETURN NULL; END';
    CREATE TRIGGER observe AFTER INSERT OR UPDATE OR DELETE ON top FOR EACH STATEMENT EXECUTE FUNCTION observe()"""


def ranking(start, **sizes):
    return [
        {"window_start": start, "site": site, "rank": rank}
        for site, size in sizes.items()
        for rank in range(1, size + 1)
    ]


def rows(records):
    return sorted(f"({','.join(map(str, record.values()))})" for record in records)


def test_the_guide(cluster, cli, warehouse):
    subprocess.run([ROOT / "scripts/duckdb"], check=True, stdout=subprocess.DEVNULL)
    page = (ROOT / "docs/use/bi.md").read_text()
    script = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL))
    script = script.replace("postgres://braid@localhost:5432/postgres", warehouse.url)
    environment = {**os.environ, "BRAID_ENDPOINT": ",".join(cluster.endpoints)}
    subprocess.run(["bash", "-ec", script], env=environment, check=True, timeout=3 * BOUND_S)
    expect_processed(cli, "latest", 6)
    expect_processed(cli, "hottest", 5)
    cli("query", "delete", "hottest", "--yes")
    warehouse(page.split("```sql")[1].split("```")[0])
    assert warehouse.rows("(SELECT device, temp FROM latest)") == ["(a,35)", "(b,22)", "(c,25)"]
    assert warehouse.rows("(SELECT rank, device, temp FROM hottest)") == ["(1,a,35)", "(2,b,22)"]


def test_the_highest_version_wins_in_any_order_across_shards_kills_and_a_reset(cli, stream, warehouse, workers):
    readings = [{"device": device, "ts": ts} for device in range(20) for ts in range(-5, 25)]
    random.Random(1).shuffle(readings)
    put(stream, readings[:200], key=str)
    copy(cli, stream, warehouse, "latest", *LATEST, "--create-table=device int, ts bigint")
    reshard(stream)
    put(stream, readings[200:], key=str)
    workers.kill()
    workers.add()
    for _ in range(2):
        expect_processed(cli, "latest", len(readings))
        assert warehouse.rows("latest") == rows({"device": device, "ts": 24} for device in range(20))
        warehouse("TRUNCATE latest")
        cli("delivery", "reset", "latest", "--to=trim-horizon", "--yes")


def test_ties_deletes_earlier_rows_and_records_without_a_version(cli, stream, warehouse):
    def reading(device, time, temp):
        return {"device": device, "ts": f"2026-02-25T{time}", "temp": temp}

    def delete(device, time):
        return {"op": "d", "before": {"device": device, "ts": f"2026-02-25T{time}"}}

    warehouse("""CREATE TABLE states (device text PRIMARY KEY, ts timestamptz, temp int);
        INSERT INTO states VALUES ('earlier', '2026-02-25T13:00Z', 1), ('kept', '2026-02-25T13:00Z', 1)""")
    copy(cli, stream, warehouse, "states", *LATEST)
    first = [reading(device, "13:00:00Z", 1) for device in ("tie", "zone", "deleted", "alive")]
    put(stream, [*first, delete("deleted", "13:30:00Z")])
    expect_processed(cli, "states", 5)
    late = [
        reading("zone", "14:00:00+02:00", 2),
        reading("deleted", "13:10:00Z", 2),
        reading("earlier", "12:00:00Z", 2),
    ]
    bad = [{"device": "tie", "temp": 3}, {"device": "tie", "ts": "infinity"}, {"op": "d", "before": {"device": "tie"}}]
    put(
        stream, [reading("tie", "13:00:00Z", 2), *late, delete("alive", "12:00:00Z"), delete("kept", "12:00:00Z"), *bad]
    )
    expect_processed(cli, "states", 14)
    expected = ["(alive,1)", "(earlier,1)", "(kept,1)", "(tie,2)", "(zone,1)"]
    assert warehouse.rows("(SELECT device, temp FROM states)") == expected
    assert ["is the version" in str(failure) for failure in cli("delivery", "errors", "states")] == [True] * 3


def test_a_version_column_must_exist_and_have_an_order(cli, stream, warehouse):
    warehouse("CREATE TABLE texts (device text PRIMARY KEY)")
    copy(cli, stream, warehouse, "texts", *LATEST, "--no-wait")
    expect_waiting(cli, "delivery", "texts", "has no column")
    warehouse("ALTER TABLE texts ADD ts text")
    expect_waiting(cli, "delivery", "texts", "must be a number, date or timestamp, not text")


def test_a_ranking_never_has_two_windows(cli, stream, warehouse, workers):
    warehouse(f"CREATE TABLE top ({RANKING_COLUMNS}); {OBSERVER}")
    copy(cli, stream, warehouse, "top", *RANKING)
    first, second, third = ranking(9, north=10, south=10), ranking(10, north=4), ranking(11, south=2)
    count = 0
    for records, expected in (
        (first[:15], first[:15]),
        # Batches end inside the second window, and a shard that lags brings the rest of the first.
        (second[:2], second[:2]),
        (first[15:] + second[2:], second),
        (third + second, third),
    ):
        put(stream, records, key=str)
        count += len(records)
        expect_processed(cli, "top", count)
        assert warehouse.rows("top") == rows(expected)
        workers.stop()
        workers.add()
    cli("delivery", "reset", "top", "--to=trim-horizon", "--yes")
    expect_processed(cli, "top", count)
    assert warehouse.rows("top") == rows(third)
    assert warehouse("SELECT max(windows) FROM seen") == "1"


def test_a_refused_row_deletes_nothing(cli, stream, warehouse):
    warehouse(f"CREATE TABLE guarded ({RANKING_COLUMNS}, CHECK (window_start < 100))")
    copy(cli, stream, warehouse, "guarded", *RANKING)
    count = 0
    for records, start in (
        (ranking(1, north=2), 1),
        (ranking(999, north=1), 1),
        (ranking(998, north=1) + ranking(2, north=2), 2),
    ):
        put(stream, records)
        count += len(records)
        expect_processed(cli, "guarded", count)
        assert warehouse.rows("guarded") == rows(ranking(start, north=2))


def test_a_replay_completes_the_last_window_and_revives_no_older_one(cli, stream, warehouse):
    warehouse(f"CREATE TABLE replayed ({RANKING_COLUMNS}, CONSTRAINT few CHECK (rank < 2))")
    copy(cli, stream, warehouse, "replayed", *RANKING)
    put(stream, ranking(1, north=4))
    expect_processed(cli, "replayed", 4)
    put(stream, ranking(2, north=2))
    expect_processed(cli, "replayed", 6)
    assert warehouse.rows("replayed") == rows(ranking(2, north=1))
    warehouse("ALTER TABLE replayed DROP CONSTRAINT few")
    cli("delivery", "replay", "replayed")
    expect(lambda: cli("delivery", "describe", "replayed")[0]["replayed"]["delivered"], 4)
    assert warehouse.rows("replayed") == rows(ranking(2, north=2))
