"""A worker with an Iceberg table in mid-commit, a source with its copy, open lookbacks and sessions, and failed records.

A data directory of PostgreSQL is large, and only its own major version opens it. So the recording has a dump, which has no
replication slot: the source must notice that, and go on with higher numbers. test_programs.py hands over a live slot.
"""

from pathlib import Path

from cluster import Cluster, wait_for
from recording import Step, compact, write_files
from scenario import put, totals, wait_for_leases_to_expire

PORTS: list[str] = []

PROGRAMS = {
    "worker": """
[ ! -e database.sql ] || psql $DATABASE --quiet -v ON_ERROR_STOP=1 --single-transaction --file database.sql
[ ! -e origin.sql ] || psql $DATABASE --quiet -v ON_ERROR_STOP=1 --file origin.sql
echo "directories = ['lake']
hosts = ['127.0.0.1']
metrics_listen = '$METRICS'" >worker.toml
exec braid worker --config worker.toml --key-file worker.key --name only""",
}

PREPARE = """
for stream in calls orders baskets sensors doors rises visits drafts weeks; do braid stream create $stream --shards 1; done
braid stream create tanks --shards 1 --retention 30d
braid access user set worker --policy worker-policy.json
braid access key create worker >worker.key
braid schema set calls --format csv 'id int, site string, cost decimal(6,2)'
braid schema set sensors 'device string, ts timestamp, temp int'
braid schema set doors 'device string, opened timestamp'
braid reference set rooms rooms.csv
psql $DATABASE -c 'create table orders (id int primary key, total int)' -c 'insert into orders values (1, 10), (2, 20), (3, 30)'
psql $DATABASE -c 'create database origin' -c '\\connect origin' -c 'create table users (id int primary key, age int, pin int)' \
  -c 'insert into users values (1, 30, 1234)'
"""

RESOURCES = """
braid source create shop --from $DATABASE --table public.orders --stream orders --password-env PGPASSWORD
braid delivery create copy --stream orders --to $DATABASE --table copy --upsert id --create-table \
  --password-env PGPASSWORD --every 200ms
braid source create origin --from ${DATABASE%/*}/origin --table 'public.*' --stream origin --password-env PGPASSWORD \
  --whole-rows --exclude-column users.pin --copy-to $DATABASE
braid delivery create changes --stream origin --copy-of origin --to "file://$PWD/lake/origin" --every 1s
braid delivery create calls --stream calls --to "file://$PWD/lake/calls" --format iceberg --partition-by site --every 1s
psql $DATABASE -c 'create table items (name text, price int constraint cheap check (price < 10))'
braid delivery create items --stream baskets --to $DATABASE --table items --jq '.items[]' --password-env PGPASSWORD --every 200ms
by_event_time='--stream sensors --time-field ts --late 0s --idle 1h'
braid query create rises $by_event_time --into rises --lookback 10m \
  'SELECT temp, temp - lag(temp) OVER (PARTITION BY device ORDER BY _time) AS rise FROM sensors'
braid query create visits $by_event_time --into visits --session 5m --session-key device \
  'SELECT device, count(*) AS readings FROM sensors GROUP BY ALL'
braid query create drafts $by_event_time --into drafts --tumble 1h --time-zone Asia/Kolkata --join-time-field opened \
  'SELECT room, sum(temp) AS total FROM sensors JOIN doors USING (device) JOIN rooms USING (device) GROUP BY ALL'
braid delivery create tanks --stream tanks --to $DATABASE --table tanks --password-env PGPASSWORD --every 200ms \
  --create-table='tank string, ts timestamp, litres int' --upsert tank --version-column ts --delete-older
braid query create weeks --stream tanks --into weeks --tumble week --time-field ts --late 0s --idle 1h \
  "SELECT _headers['site'] AS site, sum(litres) AS litres FROM tanks GROUP BY ALL"
"""

READ_ICEBERG = """"$ICEBERG_PYTHON" - <<'END'
from pyiceberg.table import StaticTable
for row in StaticTable.from_metadata("lake/calls").scan().to_arrow().sort_by("id").to_pylist():
    print(*row.values(), sep=",")
END"""

# A line for each row of each snapshot, without the copy's own columns.
READ_CHANGES = """"$ICEBERG_PYTHON" - <<'END' || true
from pyiceberg.table import StaticTable
for row in StaticTable.from_metadata("lake/origin/public/users").scan().to_arrow().sort_by("_generation").to_pylist():
    if row["_op"] == "r":
        print(*(value for name, value in row.items() if not name.startswith("_")), sep=",")
END"""

CALLS = [f"{number},site-{number % 2},0.{number}5" for number in range(9)]

# A later version must print the same JSON keys, after the steps.
OTHERS = [
    "source describe shop",
    "source list",
    "source verify origin",
    "source errors shop",
    "source tag shop team=web",
    "source update shop --warn-wal 2GiB --no-wait",
    "source pause shop --no-wait",
    "source resume shop --no-wait",
    "source delete shop --yes",
    "delivery describe calls",
    "delivery describe copy",
    "delivery reset calls --to trim-horizon --dry-run",
    "query describe drafts",
]


def sql(statement: str) -> str:
    return f"psql $DATABASE --quiet -Atc '{statement}'"


def put_calls(lines: list[str]) -> str:
    return f"printf '%s\\n' {' '.join(lines)} | braid put calls --key one >/dev/null"


def put_readings(temps_by_time: dict[str, int]) -> str:
    readings = [{"device": "a", "ts": f"2020-01-01T{time}:00Z", "temp": temp} for time, temp in temps_by_time.items()]
    return put("sensors", readings)


def put_door(time: str) -> str:
    return put("doors", [{"device": "a", "opened": f"2020-01-01T{time}:00Z"}])


def put_tank(tank: str, day: int, litres: int) -> Step:
    reading = compact({"tank": tank, "ts": f"2020-01-{day:02}T00:00:00Z", "litres": litres})
    return Step(f"braid put tanks '{reading}' --key one --header site=north >/dev/null")


def tanks_are(*rows: str) -> Step:
    return Step(sql("select tank, litres from tanks order by tank") + " || true", rows, waits=True)


def copy_has(*rows: str) -> Step:
    return Step(sql("select id, total from copy order by id") + " || true", rows, waits=True)


def prepare(cluster: Cluster, program: Path) -> None:
    write_files(cluster, {"rooms.csv": "device,room\na,cellar\n"})
    cluster.shell(program, PREPARE)


def interrupt(cluster: Cluster, program: Path) -> None:
    cluster.shell(program, RESOURCES)
    for step in [
        Step(put_readings({"00:00": 20, "00:01": 21, "00:02": 23})),
        Step(put_door("00:00")),
        put_tank("a", day=2, litres=1),
        Step(put_calls(CALLS[:3])),
        Step(put("baskets", [{"items": [{"name": "tea", "price": 3}, {"name": "pot", "price": 30}]}])),
        copy_has("1|10", "2|20", "3|30"),
        Step(sql("update orders set total = 11 where id = 1; delete from orders where id = 2")),
        copy_has("1|11", "3|30"),
        Step("braid delivery reset copy --to trim-horizon --yes >/dev/null"),
        totals("copy", delivered=5),
        totals("calls", delivered=3),
        totals("items", delivered=1, failed=1),
        Step("braid source verify origin -o json", [{"equal": True, "rows": 1}], waits=True),
        Step(READ_CHANGES, ["1,30"], waits=True),
        Step("braid get rises --lines", [{"temp": 20}, {"temp": 21}], waits=True),
        tanks_are("a|1"),
    ]:
        step.take(cluster, program)
    interrupt_iceberg(cluster, program)
    # Newer versions of pg_dump write commands that older ones of psql don't know.
    cluster.shell(program, r"pg_dump $DATABASE | grep -vE '^\\(un)?restrict ' >database.sql")
    cluster.shell(program, r"pg_dump --create ${DATABASE%/*}/origin | grep -vE '^\\(un)?restrict ' >origin.sql")
    wait_for_leases_to_expire(cluster, program)


def interrupt_iceberg(cluster: Cluster, program: Path) -> None:
    """A directory takes the place of the version hint, so a batch is decided but can't be committed."""
    table = cluster.directory / "lake/calls"
    hint = table / "metadata/version-hint.text"
    Step(READ_ICEBERG, CALLS[:3], waits=True).take(cluster, program)
    committed_files = set(table.rglob("*.parquet"))
    saved_hint = hint.rename(cluster.directory / "saved-hint")
    hint.mkdir()
    cluster.shell(program, put_calls(CALLS[3:6]))
    wait_for("a failed commit", lambda: cluster.braid(program, "delivery describe calls")[0]["state"] == "waiting")
    cluster.kill_service("worker")
    hint.rmdir()
    saved_hint.rename(hint)
    assert set(table.rglob("*.parquet")) > committed_files
    Step(READ_ICEBERG, CALLS[:3]).take(cluster, program)


def steps() -> list[Step]:
    rises = [{"temp": temp, "rise": rise} for temp, rise in [(20, None), (21, 1), (23, 2), (26, 3)]]
    return [
        Step(put_calls(CALLS[6:])),
        # The hours of Asia/Kolkata end at half past, in UTC.
        Step(put_readings({"00:03": 26, "00:45": 0})),
        Step(put_door("00:45")),
        # Before the database loses its positions.
        *tank_steps(),
        *database_steps(),
        *copy_steps(),
        totals("calls", delivered=len(CALLS), failed=0),
        Step(READ_ICEBERG, CALLS, waits=True),
        Step("braid get rises --lines", rises, waits=True),
        Step("braid get visits --lines", [{"device": "a", "readings": 4}], waits=True),
        Step("braid get drafts --lines", [{"room": "cellar", "total": 90}], waits=True),
        Step("braid cluster upgrade --finalize >/dev/null"),
    ]


def tank_steps() -> list[Step]:
    """The older version of `a` loses. 6 January is a Monday, so it closes the week, and deletes the older rows."""
    return [
        put_tank("a", day=1, litres=2),
        put_tank("b", day=2, litres=4),
        tanks_are("a|1", "b|4"),
        put_tank("c", day=6, litres=8),
        tanks_are("c|8"),
        Step("braid get weeks --lines", [{"site": "north", "litres": 7}], waits=True),
    ]


def database_steps() -> list[Step]:
    """`resolve` is refused until the worker has noticed the loss."""
    return [
        Step("braid source resolve shop --accept-loss --no-wait -o json || true", [{"name": "shop"}], waits=True),
        Step("braid source describe shop -o json", [{"state": "running"}], waits=True),
        # The copy takes these only if their numbers are above those that it has stored.
        Step(sql("update orders set total = 12 where id = 1; insert into orders values (2, 22)")),
        copy_has("1|12", "2|22", "3|30"),
        Step("braid get orders --lines", [{"op": operation} for operation in "rrruduc"]),
        Step(sql("alter table items drop constraint cheap") + "\nbraid delivery replay items >/dev/null"),
        Step(sql("select name from items order by name"), ["pot", "tea"]),
        Step(sql("delete from braid_positions") + "\n" + put("baskets", [{"items": [{"name": "urn", "price": 9}]}])),
        Step("braid delivery resolve items --accept-loss --no-wait -o json || true", [{"name": "items"}], waits=True),
        Step(sql("select name from items order by name"), ["pot", "tea", "urn"], waits=True),
    ]


def copy_steps() -> list[Step]:
    """The copy must know its table from the stored state: it would leave another table with rows alone."""
    return [
        Step("psql ${DATABASE%/*}/origin -qc 'alter table users add height int default 170'"),
        Step("braid source resolve origin --reload >/dev/null"),
        Step("braid source verify origin -o json || true", [{"equal": True, "rows": 1}], waits=True),
        Step(sql("table users"), ["1|30|170"]),
        Step(READ_CHANGES, ["1,30,None", "1,30,170"], waits=True),
    ]
