"""Nexmark's queries equal a batch computation, although workers are killed, shards change and records are late."""

import json
from datetime import timedelta

from cluster import UNLIMITED, wait_for
from counting import reshard
from nexmark import QUERIES, SCHEMA, START, event

ROUNDS, EVENTS_PER_ROUND = 20, 500
BY_ARRIVAL = "--tumble=5s"

SESSIONS = """SELECT *, max(ts) FILTER (is_first) OVER (PARTITION BY _key ORDER BY ts) AS window_start FROM (
    SELECT *, coalesce(ts >= lag(ts) OVER (PARTITION BY _key ORDER BY ts) + INTERVAL 10 SECONDS, true) AS is_first
    FROM timely)"""
BATCH_TABLES = {
    "": "FROM events",
    "--lookback=20s": "SELECT *, ts AS _time FROM timely",
    "--window=10s --hop=2s": "SELECT *, time_bucket('2s', ts) - to_seconds(2 * range) AS window_start FROM timely, range(5)",
    "--tumble=10s": "SELECT *, time_bucket('10s', ts) AS window_start FROM timely",
    "--session=10s --session-max=5m": SESSIONS,
    BY_ARRIVAL: "SELECT *, time_bucket('5s', _arrival) AS window_start FROM events",
    "--tumble=1d": "SELECT *, date_trunc('day', ts) AS window_start FROM timely",
}


def canonical(rows):
    return sorted(json.dumps({**row, "_emit_at": None}, sort_keys=True) for row in rows)


def test_results_equal_a_batch_computation(client, cli, replace_worker, tmp_path):
    (tmp_path / "sides.csv").write_text("rest,side\n0,a\n1,b\n")
    cli("reference", "set", "sides", tmp_path / "sides.csv")
    events = client.stream("events")
    events.create(3, limits=UNLIMITED, retention=timedelta(days=2))
    queries = [(name, flags, sql) for flags, named in QUERIES.items() for name, sql in named.items()]
    for name, flags, sql in queries:
        client.stream(name).create(limits=UNLIMITED)
        clock = [] if flags in ("", BY_ARRIVAL) else ["--time-field=ts", "--late=15s", "--idle=1h"]
        cli(
            "query",
            "create",
            name,
            "--stream=events",
            "--into",
            name,
            "--schema",
            SCHEMA,
            "--no-wait",
            *flags.split(),
            *clock,
            sql,
        )

    def put(records):
        with events.producer(exactly_once="nexmark") as producer:
            for key, fields in records:
                producer.put(key, json.dumps(fields))

    def wait_until(name, key, least):
        wait_for(f"{name} has {key} {least}", lambda: (cli("query", "describe", name)[0].get(key) or 0) >= least)

    for nth in range(ROUNDS):
        if nth % 5 == 0:
            replace_worker()
        put(map(event, range(nth * EVENTS_PER_ROUND, (nth + 1) * EVENTS_PER_ROUND)))
        if nth % 7 == 3:
            reshard(events)
        if nth % 5 == 3:
            for name, flags, _ in queries:
                if flags not in ("", BY_ARRIVAL):
                    wait_until(name, "watermark_ms", 1000 * (START.timestamp() + 10 * nth - 20))
        if nth == 8:
            # Bids for closed windows, but within the histories that the next worker restores.
            put((key, {**fields, "is_late": True}) for key, fields in map(event, range(2404, 2450)))
    put((str(key), {"ts": (START + timedelta(days=3)).isoformat()}) for key in range(1000))

    for name, flags, sql in queries:
        tables = f"WITH timely AS (FROM events WHERE is_late IS NULL), events AS ({BATCH_TABLES[flags]})"
        expected = cli("sql", f"{tables} {sql}")
        assert expected, name
        wait_until(name, "results", len(expected))
        found = map(json.loads, client.stream(name).to_arrow()["data"].to_pylist())
        assert canonical(found) == canonical(expected), name
        cli("query", "delete", name, "--yes")
