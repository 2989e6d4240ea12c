"""Seeded properties: SQL, queries, Parquet files and Arrow agree on what records hold."""

import csv
import gzip
import io
import json
import random
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal

import pyarrow.parquet as pq
import pytest
from cluster import wait_for
from pipelines import create, put, results

ROWS = 60
ATTRIBUTES = ["_key", "_shard", "_sequence_number", "_arrival"]
START = datetime(2026, 3, 28, tzinfo=timezone.utc)


def instant(draw):
    time = START + timedelta(microseconds=draw.randrange(10**12))
    return time.astimezone(timezone(timedelta(hours=draw.randint(-8, 8))))


def text(draw):
    return "".join(draw.choices(["007", "é", '"', ",", "\n", "\\", "NaN", "😀"], k=draw.randint(1, 3)))


# Each column's type, its values, and SQL that needs the type. Inference finds the first six.
COLUMNS = {
    "flag": ("boolean", lambda draw: draw.random() < 0.5, "NOT flag"),
    "big": ("bigint", lambda draw: draw.randrange(-(2**62), 2**62), "big + 1"),
    "ratio": ("double", lambda draw: draw.uniform(-1, 1) * 10.0 ** draw.randint(-30, 9), "ratio * 2"),
    "note": ("string", text, "upper(note)"),
    "seen": ("timestamp", instant, "hour(seen)"),
    "spot": (
        "struct<x: bigint, y: array<string>>",
        lambda draw: {"x": draw.randrange(9), "y": [text(draw)]},
        "spot.y[1]",
    ),
    "born": ("date", lambda draw: instant(draw).date(), "born + 1"),
    "price": ("decimal(9,2)", lambda draw: Decimal(f"{draw.randrange(1 - 10**9, 10**9)}e-2"), "price * 3"),
    "wide": ("decimal(38,6)", lambda draw: Decimal(f"{draw.randrange(1 - 10**38, 10**38)}e-6"), "-wide"),
    "tags": (
        "map<string, array<int>>",
        lambda draw: {key: [1, None] for key in "ab"[: draw.randrange(3)]},
        "tags['a']",
    ),
}


def draw_rows(draw, names):
    def value(name):
        return None if draw.random() < 0.15 else COLUMNS[name][1](draw)

    return [{"id": number, **{name: value(name) for name in names}} for number in range(ROWS)]


def as_json(row):
    def value(found):
        return (
            str(found)
            if isinstance(found, Decimal)
            else json.dumps(found.isoformat() if isinstance(found, date) else found)
        )

    return "{" + ",".join(f'"{name}": {value(found)}' for name, found in row.items()) + "}"


def as_csv(row):
    line = io.StringIO()
    csv.writer(line).writerow(
        "NA" if value is None else json.dumps(value) if isinstance(value, dict) else value for value in row.values()
    )
    return line.getvalue()


def typed(table):
    """Its rows with the types that Python gives the values."""
    rows = sorted(table.to_pylist(maps_as_pydicts="strict"), key=lambda row: row["id"])
    return [{name: (type(value), value) for name, value in row.items() if name not in ATTRIBUTES} for row in rows]


@pytest.mark.parametrize(("seed", "form"), list(enumerate(["json", "csv", "gzip", "inferred", "inferred"])))
def test_all_readers_give_the_same_rows(client, cli, stream, replace_worker, tmp_path, seed, form):
    draw, source = random.Random(seed), stream.name
    names = list(COLUMNS)[: 6 if form == "inferred" else None]
    draw.shuffle(names)
    rows = draw_rows(draw, names)
    lines = list(map(as_csv if form == "csv" else as_json, rows))
    if form == "gzip":
        lines = [gzip.compress("\n".join(lines[start : start + 7]).encode()) for start in range(0, ROWS, 7)]
    put(stream, lines, key=lambda _: str(draw.random()))
    if form != "inferred":
        flags = {"json": [], "csv": ["--format=csv", "--null=NA"], "gzip": ["--envelope=gzip"]}[form]
        cli("schema", "set", source, *flags, ", ".join(["id int", *(f"{name} {COLUMNS[name][0]}" for name in names)]))
        cli(
            "delivery",
            "create",
            "lake",
            "--stream",
            source,
            f"--to=file://{tmp_path}/lake",
            "--format=parquet",
            "--every=1s",
            "--no-wait",
        )
    expected = [{name: (type(value), value) for name, value in row.items()} for row in rows]
    assert typed(stream.to_arrow(fields=True)) == expected

    computed = ", ".join(f"{name}, {COLUMNS[name][2]} AS of_{name}" for name in names)
    extremes = ", ".join(f"{draw.choice(['min', 'max'])}({name}) AS {name}" for name in names)
    queries = {
        f"rows{seed}": (f'SELECT id, {computed} FROM "{source}" WHERE {draw.choice(names)} IS NOT NULL', []),
        f"groups{seed}": (
            f'SELECT id % 4 AS id, {extremes} FROM "{source}" GROUP BY 1',
            ["--tumble=1h", "--time-field=id", "--backfill"],
        ),
    }
    for name, (sql, flags) in queries.items():
        create(cli, name, source, sql, *flags)
    replace_worker()
    for name, (sql, _) in queries.items():
        cli("sql", sql, "--out", tmp_path / "batch.parquet")
        batch = pq.read_table(tmp_path / "batch.parquet")
        results(client, name, batch.num_rows)
        written = client.stream(name).to_arrow(fields=True).drop_columns(ATTRIBUTES)
        assert typed(written) == typed(batch), sql
        assert form == "inferred" or written.schema == batch.schema

    if form != "inferred":
        wait_for("the files", lambda: cli("delivery", "describe", "lake")[0]["totals"]["delivered"] == ROWS)
        assert typed(pq.read_table(tmp_path / "lake")) == expected
        cli("sql", f"FROM read_parquet('{tmp_path}/lake/**/*.parquet')", "--out", tmp_path / "again.parquet")
        assert pq.read_table(tmp_path / "again.parquet").sort_by("id") == stream.to_arrow(fields=True).drop_columns(
            ATTRIBUTES
        ).sort_by("id")
