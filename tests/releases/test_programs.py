"""Workers, gateways and agents of two versions work side by side, and replace each other. Run it with scripts/test-upgrade."""

import base64
import itertools
import json
import os
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from cluster import TIMEOUT_S, Cluster, has_command, wait_for
from database import SCRIPTS, postgres
from mosquitto import publish, shadow, subscribe

OLD, NEW = Path(os.environ["OLD_PROGRAM"]), Path(os.environ["NEW_PROGRAM"])
NAMES = {OLD: "old", NEW: "new"}
HAS_SOURCES = has_command(OLD, "source")
HAS_DEVICE_STORE = has_command(OLD, "thing", "migrate")
SESSION = "-i pump -c -x 3600"
MESSAGES = 10
# Each tick has this many records, and is a window of the query.
TICK_RECORDS = 8

RESOURCES = """
braid stream create clicks --shards 4
braid stream create logs --shards 1
psql $DATABASE -c 'create table clicks (id bigint, tick bigint, at bigint)'
braid delivery create lake --stream clicks --to "file://$PWD/lake" --prefix data/ --every 200ms --jq '{id}'
braid delivery create warehouse --stream clicks --to $DATABASE --table clicks --password-env PGPASSWORD --every 200ms
braid query create counts --stream clicks --into counts --tumble 1s --time-field at --late 10s --idle 1h \
  'SELECT tick, count(*) AS clicks FROM clicks GROUP BY ALL'
"""
# The source reads the table that `warehouse` writes. A serial key lets duplicates show.
TABLES = """
psql $DATABASE -c 'alter table clicks add row_id bigserial primary key'
braid source create changes --from $DATABASE --table public.clicks --stream changes --password-env PGPASSWORD
braid delivery create copy --stream changes --to $DATABASE --table copy --upsert row_id --create-table \
  --password-env PGPASSWORD --every 200ms
braid delivery create iceberg --stream clicks --to "file://$PWD/lake/iceberg" --format iceberg --every 2s
"""
READ_ICEBERG = """
from pyiceberg.table import StaticTable
print(StaticTable.from_metadata("lake/iceberg").scan().to_arrow()["id"].to_pylist())
"""
RULE = """braid rule create hot "SELECT * FROM 'farm/+/commands'" --stream hot"""
DEVICES = f"""
braid stream create hot --shards 1
braid thing create pump
braid thing create app --policy all-topics
{RULE}
"""
# Today's CLI stores these again. It uses no new option, so the old programs must still read them.
REWRITES = f"""
braid thing encrypt-ca
braid thing update pump --attribute site=north
braid rule delete hot
{RULE}
braid delivery update lake --every 300ms
braid delivery update warehouse --every 300ms
"""


class Site:
    """A node, two workers, two gateways and an agent. The workers and gateways are in the slots `a` and `b`."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.ports = {slot: str(next(cluster.ports)) for slot in "ab"}
        self.workers, self.starts, self.messages = {}, itertools.count(), []
        flow = {"filePattern": "lines", "kinesisStream": "logs", "initialPosition": "START_OF_FILE"}
        (cluster.directory / "agent.json").write_text(json.dumps({"flows": [flow | {"maxBufferAgeMillis": 10}]}))
        (cluster.directory / "worker.toml").write_text('directories = ["lake"]\nhosts = ["127.0.0.1"]\n')
        for slot, port in self.ports.items():
            (cluster.directory / f"gateway-{slot}.toml").write_text(f'mqtt_listen = "127.0.0.1:{port}"\n')

    def shell(self, script):
        return self.cluster.shell(NEW, script)

    def run(self, name, program, script, kill):
        print(f"{name} runs the {NAMES[program]} program{', after a kill' if kill else ''}")
        if name in self.cluster.services:
            (self.cluster.kill_service if kill else self.cluster.stop_service)(name)
        self.cluster.start_service(name, program, f"exec braid {script}")

    def run_slot(self, slot, program, kill=False):
        self.workers[slot] = f"{NAMES[program]}-{next(self.starts)}"
        self.run(f"worker-{slot}", program, f"worker --config worker.toml --name {self.workers[slot]}", kill)
        self.run(f"gateway-{slot}", program, f"gateway --config gateway-{slot}.toml", kill)

    def run_agent(self, program, kill=False):
        self.run("agent", program, "agent --config agent.json", kill)

    def describe(self, resource):
        kind, name = resource.split()
        return self.cluster.braid(NEW, f"{kind} describe {name}")[0]

    def check_progress(self):
        """Both workers hold shards of both deliveries, and then everything advances."""

        def is_shared(delivery):
            shards = {worker["name"]: worker["shards"] for worker in self.describe(delivery)["workers"]}
            return all(shards.get(name, 0) >= 2 for name in self.workers.values())

        def counts():
            delivered = [self.describe(delivery)["totals"]["delivered"] for delivery in deliveries]
            results = self.describe("query counts").get("results", 0)
            return [*delivered, results, self.describe("stream logs")["records"]]

        deliveries = ["delivery lake", "delivery warehouse"]
        wait_for("the workers to share the shards", lambda: all(map(is_shared, deliveries)))
        before = counts()
        wait_for("progress", lambda: all(now > then + TICK_RECORDS for now, then in zip(counts(), before)))

    def migrate_devices(self):
        """An old gateway has saved the session last, and has queued a message for it."""
        old, new = self.ports["b"], self.ports["a"]
        self.shell(subscribe("pump", "farm/pump/commands", f"{SESSION} -E", old))
        self.shell(publish("app", "farm/pump/commands", "-m queued", old))
        assert "runs an old version" in self.shell("braid thing migrate 2>&1 || true")[0]
        self.run_slot("b", NEW)
        wait_for("the migration", lambda: self.shell("braid thing migrate || true"))
        # The old command writes to the lease table.
        self.cluster.shell(OLD, "braid thing create late")
        wait_for("the thing", lambda: self.shell(f"if {publish('late', 'a/late', '-n', new)}; then echo ready; fi"))
        assert self.shell(subscribe("pump", "farm/pump/other", f"{SESSION} -C 1", new)) == ["queued"]
        assert self.shell(subscribe("pump", "farm/pump/settings", "-C 1", new)) == [self.messages[-MESSAGES]]

    def check_gateways(self):
        """What one gateway stores, the other one serves: queued messages, a retained message and a shadow."""
        for port in self.ports.values():
            ready = f"if {publish('app', 'ready', '-n', port)}; then echo ready; fi"
            wait_for("the gateway", lambda ready=ready: self.shell(ready))
        if not self.messages:
            self.shell(subscribe("pump", "farm/pump/commands", f"{SESSION} -E", self.ports["a"]))
        for writer, reader in itertools.permutations(self.ports.values()):
            sent = [f"message {len(self.messages) + number}" for number in range(MESSAGES)]
            self.messages += sent
            self.shell("\n".join(publish("app", "farm/pump/commands", f"-m '{text}'", writer) for text in sent))
            self.shell(publish("app", "farm/pump/settings", f"-r -m '{sent[0]}'", writer))
            self.shell(shadow("pump", "update", json.dumps({"state": {"reported": {"last": sent[0]}}}), writer))
            # Another topic, so the messages can only come from the session.
            assert self.shell(subscribe("pump", "farm/pump/other", f"{SESSION} -C {MESSAGES}", reader)) == sent
            assert self.shell(subscribe("pump", "farm/pump/settings", "-C 1", reader)) == sent[:1]
            [document] = map(json.loads, self.shell(shadow("pump", "get", "{}", reader)))
            assert document["state"] == {"reported": {"last": sent[0]}}
            assert document["version"] == len(self.messages) // MESSAGES

    def stored(self, stream):
        return [record["data"].rstrip("\n") for record in self.cluster.braid(NEW, f"get {stream}")]


class Writer:
    """Puts a tick's records to `clicks`, and appends their ids to the agent's file, until it is closed."""

    def __init__(self, cluster):
        self.cluster, self.ticks, self.stopping = cluster, 0, threading.Event()
        self.result = ThreadPoolExecutor(1).submit(self._write)

    def _write(self):
        command = [NEW, "put", "clicks", "--key-field", "id", "--producer", "writer", "-o", "json"]
        pipe = subprocess.PIPE
        with (
            subprocess.Popen(command, env=self.cluster.environment(), stdin=pipe, stdout=pipe, text=True) as put,
            (self.cluster.directory / "lines").open("a") as lines,
        ):
            while not self.stopping.wait(0.1):
                for number in range(self.ticks * TICK_RECORDS, (self.ticks + 1) * TICK_RECORDS):
                    print(json.dumps({"id": number, "tick": self.ticks, "at": self.ticks}), file=put.stdin, flush=True)
                    print(number, file=lines, flush=True)
                self.ticks += 1
            summary, _ = put.communicate(timeout=TIMEOUT_S)
        assert put.returncode == 0 and json.loads(summary)["acked"] == self.ticks * TICK_RECORDS, summary

    def close(self):
        self.stopping.set()
        self.result.result()


@pytest.fixture
def database():
    with postgres() as variables:
        yield variables


@pytest.fixture
def site(tmp_path, database):
    print(f"\nthe logs are in {tmp_path}")
    with closing(Cluster(tmp_path, 1, database)) as cluster:
        (tmp_path / "cluster.key").write_text("A" * 43 + "=\n")
        cluster.configure(1, {"data_groups": 1, "cluster_key": "cluster.key"})
        cluster.start(1, OLD)
        cluster.wait_ready(1)
        yield Site(cluster)


def test_workers_gateways_and_agents_of_two_versions(site):
    cluster = site.cluster
    cluster.shell(OLD, DEVICES)
    for slot in "ab":
        site.run_slot(slot, OLD)
    site.run_agent(OLD)
    cluster.shell(OLD, RESOURCES)
    if HAS_SOURCES:
        cluster.shell(OLD, TABLES)

    def upgrade_node():
        cluster.stop(1)
        cluster.start(1, NEW)
        cluster.wait_ready(1)

    # One worker runs the query. Replacing both slots moves it to the other version.
    phases = [
        [],
        [lambda: site.run_slot("a", NEW), lambda: site.run_agent(NEW)],
        [upgrade_node, lambda: site.run_slot("b", NEW, kill=True), lambda: site.run_agent(OLD)],
        [lambda: site.run_slot("a", OLD, kill=True), lambda: site.run_agent(NEW, kill=True)],
        [lambda: site.run_slot("b", OLD), lambda: site.run_agent(OLD, kill=True)],
        [lambda: site.shell("braid cluster upgrade --finalize"), lambda: site.run_slot("a", NEW)],
        [lambda: site.shell(REWRITES), lambda: site.run_slot("b", OLD)],
        [lambda: site.run_slot("b", NEW)] if HAS_DEVICE_STORE else [site.migrate_devices],
    ]
    with closing(Writer(cluster)) as writer:
        for changes in phases:
            started = time.monotonic()
            for change in changes:
                change()
            site.check_progress()
            site.check_gateways()
            print(f"all of them work, after {time.monotonic() - started:.0f} s")
    verify(site, writer.ticks)


def verify_tables(site, ids):
    for delivery in ("delivery copy", "delivery iceberg"):
        wait_for(delivery, lambda delivery=delivery: site.describe(delivery)["totals"]["delivered"] >= len(ids))
    assert sorted(json.loads(event)["after"]["id"] for event in site.stored("changes")) == ids
    assert site.shell("psql $DATABASE -Atc 'select id from copy order by id'") == list(map(str, ids))
    tools = subprocess.check_output([SCRIPTS / "pipeline-tools", "iceberg"], text=True).strip()
    read = f"'{tools}/python' -c '{READ_ICEBERG}'"
    wait_for("each row once in Iceberg", lambda: sorted(json.loads(site.shell(read)[0])) == ids)


def verify(site, ticks):
    ids = list(range(ticks * TICK_RECORDS))
    for delivery in ("delivery lake", "delivery warehouse"):
        wait_for(delivery, lambda delivery=delivery: site.describe(delivery)["totals"]["delivered"] >= len(ids))
        assert site.describe(delivery)["totals"]["delivered"] == len(ids)
    assert sorted(json.loads(line)["id"] for line in site.shell("cat lake/data/*")) == ids
    assert site.shell("psql $DATABASE -Atc 'select id from clicks order by id'") == list(map(str, ids))
    if HAS_SOURCES:
        verify_tables(site, ids)

    wait_for("the agent", lambda: site.stored("logs")[-1] == str(ids[-1]))
    assert site.stored("logs") == list(map(str, ids))
    assert [text for text in site.stored("hot") if text != "queued"] == site.messages

    # Far later records, of more keys than a shard's time needs, close all other windows.
    later = "".join(json.dumps({"id": -key, "tick": -1, "at": ticks + 3600}) + "\n" for key in range(1, 201))
    site.shell(f"braid put clicks --key-field id <<'END'\n{later}END")
    wait_for("the last window", lambda: any(json.loads(row)["tick"] == ticks - 1 for row in site.stored("counts")))
    rows = [json.loads(row) for row in site.stored("counts")]
    counted = Counter({row["tick"]: row["clicks"] for row in rows})
    assert [row["tick"] for row in rows] == sorted(counted), "each window once, and in order"
    # After the node's restart, one shard may get its records long before another.
    failures = [json.loads(line) for line in site.stored("clicks.counts.errors")]
    assert {failure["errorCode"] for failure in failures} <= {"Late"}
    counted.update(json.loads(base64.b64decode(failure["rawData"]))["tick"] for failure in failures)
    assert counted == dict.fromkeys(range(ticks), TICK_RECORDS)
    print(f"exactly once: {len(ids)} records, {len(failures)} of them late, and {len(site.messages)} messages")
