"""The work of a recording's worker, gateway and agent: how it is interrupted, and what its end must look like.

The expected output follows from the input, not from what a release printed. Each check comes after newer records have
passed the same shard, so no duplicate can arrive later.
"""

import json
from collections.abc import Iterable
from pathlib import Path

from cluster import Cluster, wait_for
from mosquitto import publish, shadow, subscribe
from recording import Step, compact, json_lines, write_files

PORTS = ["MQTT_PORT"]

# Scripts that get METRICS and the PORTS. The worker and the gateway have the rights that the release's manual gives them.
PROGRAMS = {
    "worker": """
echo "directories = ['lake']
metrics_listen = '$METRICS'" >worker.toml
exec braid worker --config worker.toml --key-file worker.key --name only""",
    "gateway": """
echo "mqtt_listen = '127.0.0.1:$MQTT_PORT'
metrics_listen = '$METRICS'" >gateway.toml
exec braid gateway --config gateway.toml --key-file gateway.key""",
    "agent": """
echo '{"metrics.listen": "'$METRICS'", "flows": [{"filePattern": "logs/app.log", "kinesisStream": "logs",
  "initialPosition": "START_OF_FILE", "maxBufferAgeMillis": 10, "maxBufferSizeRecords": 20}]}' >agent.json
exec braid agent --config agent.json""",
}

PREPARE = """
mkdir logs restored
for stream in clicks sensors counts logs farm-hot farm-errors; do braid stream create $stream --shards 1; done
sed -i 's/stream.STREAM/stream\\/farm-*/' gateway-policy.json
for user in worker gateway; do
  braid access user set $user --policy $user-policy.json
  braid access key create $user >$user.key
done
braid access key limit --allow 'kinesis:*' --stream clicks --valid 12h >limited.key
"""

RESOURCES = """
braid delivery create pages --stream clicks --to "file://$PWD/lake/pages" --partition-by page --every 200ms \
  --jq 'select(.id % 10 != 9)' --backup-to "file://$PWD/lake/raw"
braid delivery create table --stream clicks --to "file://$PWD/lake/table" --prefix '!{field:id}/' --every 200ms --format parquet
braid query create counts --stream sensors --into counts --tumble 1m --time-field at --late 0s --idle 1h \
  'SELECT minute, device, count(*) AS readings FROM sensors GROUP BY ALL ORDER BY device'
"""

DEVICES = """
braid thing policy set valves valves.json
braid thing create pump --attribute site=north --silent-after 24h
braid thing create valve --policy valves
braid thing create app --policy all-topics
braid thing create stolen
braid thing revoke stolen
braid rule create hot "SELECT temp, topic(2) AS id FROM 'farm/+/temp' WHERE temp > 30" \
  --stream farm-hot --error-stream farm-errors
"""

# A later version must print the same JSON keys, after the steps.
OTHERS = [
    "delivery describe pages",
    "delivery errors pages",
    "delivery replay pages",
    "query describe counts",
    "query errors counts",
    "thing describe pump",
    "thing list",
    "agent status --config agent.json",
    "sql 'FROM clicks' --out clicks.csv",
    "backup create backup",
    "restore backup --config restored.toml",
    "node salvage --data-dir restored --to salvaged",
]

# This node never runs.
RESTORED_NODE = """
node_id = 1
zone = "z1"
data_dir = "restored"
cluster = "id=1,zone=z1,peer=127.0.0.1:23998,client=127.0.0.1:23997"
peer_listen = "127.0.0.1:23998"
client_listen = "127.0.0.1:23997"
cluster_key = "cluster.key"
disk_reserve_bytes = 0
"""

SESSION = "-i pump -c -x 3600"
SHOWN = "-F '%t retain=%r %P %C %p'"
# More results than one call takes.
DEVICES_PER_WINDOW = 600
# It has no page, so the delivery `pages` fails it.
BAD_CLICK = 20


def clicks(ids: Iterable[int]) -> list[dict[str, object]]:
    return [{"id": n} if n == BAD_CLICK else {"id": n, "page": "home" if n < 15 else "cart"} for n in ids]


def readings(minute: int, devices: int) -> list[dict[str, object]]:
    return [{"at": f"2020-01-01T00:{minute:02}:00Z", "minute": minute, "device": device} for device in range(devices)]


def log_lines(numbers: Iterable[int]) -> list[str]:
    return [f"line {number}" for number in numbers]


def put(stream: str, records: Iterable[object]) -> str:
    """With one key, so in order."""
    return f"braid put {stream} --key one >/dev/null <<'END'\n{json_lines(records)}END"


def append_lines(first: int, last: int) -> str:
    return f"seq --format 'line %g' {first} {last} >>logs/app.log"


def prepare(cluster: Cluster, program: Path) -> None:
    def may_publish(topic: str, common_name: str) -> dict[str, object]:
        condition = {"StringEquals": {"iot:Certificate.Subject.CommonName": common_name}}
        resource = f"arn:aws:iot:*:*:topic/{topic}"
        return {"Effect": "Allow", "Action": "iot:Publish", "Resource": resource, "Condition": condition}

    statements = [
        {"Effect": "Allow", "Action": "iot:Connect", "Resource": "*"},
        may_publish("farm/valve-*", common_name="valve"),
        may_publish("farm/*", common_name="main-valve"),
    ]
    # The window of minute 1 will be open, with half of its records.
    windows = [(0, DEVICES_PER_WINDOW, 1), (1, 2, 2), (2, 1, 1)]
    counts = [
        {"minute": minute, "device": device, "readings": each}
        for minute, devices, each in windows
        for device in range(devices)
    ]
    policy = {"Version": "2012-10-17", "Statement": statements}
    write_files(cluster, {"valves.json": json.dumps(policy), "expected-counts": json_lines(counts)})
    write_files(cluster, {"restored.toml": RESTORED_NODE})
    cluster.shell(program, PREPARE + DEVICES)


def interrupt(cluster: Cluster, program: Path) -> None:
    """Leaves all three programs killed, and nothing in their successors' way."""
    use_gateway(cluster, program)
    cluster.shell(program, RESOURCES)
    interrupt_agent(cluster, program)
    interrupt_worker(cluster, program)


def use_gateway(cluster: Cluster, program: Path) -> None:
    gateway_is_ready().take(cluster, program)
    properties = "-D publish user-property from app -D publish content-type text/plain"
    for script in [
        subscribe("pump", "farm/pump/commands", f"{SESSION} -E"),
        publish("app", "farm/pump/commands", f"-m open {properties}"),
        publish("app", "farm/pump/settings", f"-m hourly -r {properties}"),
        publish("pump", "$aws/rules/hot/farm/pump/temp", """-m '{"temp": 31}'"""),
        shadow("pump", "update", '{"state": {"desired": {"on": true}, "reported": {"on": false}}}'),
        publish("app", "farm/pump/commands", f"-m close {properties}"),
    ]:
        cluster.shell(program, script)
    cluster.kill_service("gateway")


def count(cluster: Cluster, program: Path, stream: str) -> int:
    return len(cluster.braid(program, f"get {stream}"))


def interrupt_agent(cluster: Cluster, program: Path) -> None:
    """The stream takes one call and then throttles, so the journal has lines that the stream has, and others."""
    cluster.shell(program, append_lines(0, 9))
    wait_for("the first lines", lambda: count(cluster, program, "logs") == 10)
    cluster.shell(program, "braid stream update logs --write-records 1\n" + append_lines(10, 59))
    wait_for("a part of the batch", lambda: count(cluster, program, "logs") > 10)
    cluster.kill_service("agent")
    cluster.shell(program, "braid stream update logs --write-records 1000\n" + append_lines(60, 69))
    assert count(cluster, program, "logs") < 60


def interrupt_worker(cluster: Cluster, program: Path) -> None:
    """Each delivery has published a part of a batch, and the query has written a part of a window's results."""
    cluster.shell(program, put("clicks", clicks(range(10))))
    for name, delivered in [("pages", 9), ("table", 10)]:
        totals(name, delivered=delivered).take(cluster, program)
    lake = cluster.directory / "lake"
    # A file has the name of a partition's directory. The batch of `table` has so many files that it needs a manifest.
    obstacles = [lake / "pages/page=cart", lake / "table/39"]
    for obstacle in obstacles:
        obstacle.touch()
    cluster.shell(program, put("clicks", clicks(range(10, 40))))
    wait_for("a part of pages", lambda: len(list(lake.glob("pages/page=home/*"))) == 2)
    wait_for("a part of table", lambda: list(lake.glob("table/10/*")))

    cluster.braid(program, "stream update counts --write-records 1")
    cluster.shell(program, put("sensors", [*readings(0, DEVICES_PER_WINDOW), *readings(1, devices=2)]))
    wait_for("a part of the results", lambda: count(cluster, program, "counts"))
    cluster.kill_service("worker")
    cluster.braid(program, "stream update counts --write-records 1000")
    assert count(cluster, program, "counts") < DEVICES_PER_WINDOW
    assert all(list(lake.glob(f"{name}/_braid/*/*")) for name in ("pages", "raw", "table"))
    for obstacle in obstacles:
        obstacle.unlink()
    wait_for_leases_to_expire(cluster, program)


def wait_for_leases_to_expire(cluster: Cluster, program: Path) -> None:
    """Or every test would wait for that."""
    streams = {stream["stream"] for stream in cluster.braid(program, "stream list")[0]} - {"braid/audit"}

    def leases_have_expired() -> bool:
        listed = [group for stream in streams for group in cluster.braid(program, f"group list {stream}")[0]]
        return not any(group["members"] for group in listed)

    wait_for("the worker's leases to expire", leases_have_expired)


def totals(delivery: str, **counts: int) -> Step:
    return Step(f"braid delivery describe {delivery} -o json", [{"totals": counts}], waits=True)


def gateway_is_ready() -> Step:
    return Step(f"if {publish('app', 'ready', '-n')}; then echo ready; fi", ["ready"], waits=True)


def steps() -> list[Step]:
    """What a later version does with the recording, after it has started PROGRAMS."""
    return [
        Step(put("clicks", clicks(range(40, 50)))),
        Step(put("sensors", [*readings(1, devices=2), *readings(2, devices=1), *readings(3, devices=1)])),
        Step(append_lines(70, 79)),
        *configuration_steps(),
        *limited_key_steps(),
        *operator_steps(),
        *device_steps(),
        *delivery_steps(),
        *query_steps(),
        Step("braid get logs --raw", log_lines(range(80)), waits=True),
        *finalized_steps(),
    ]


def configuration_steps() -> list[Step]:
    files = {"worker": "worker.toml", "gateway": "gateway.toml", "agent": "agent.json", "device": "device.toml"}
    checks = [f"braid {name} --config configurations/{file} --check -o json" for name, file in files.items()]
    # The flags of the programs that `braid` starts.
    flags = """
braid-worker --config configurations/worker.toml --check --dev --allow-directory . --name w --exit-with-stdin >/dev/null
braid-device --config configurations/device.toml --check >/dev/null
braid-gateway --config configurations/gateway.toml --check --exit-with-stdin >/dev/null"""
    return [*(Step(check, [{"valid": True}]) for check in checks), Step(flags)]


def limited_key_steps() -> list[Step]:
    describe = "BRAID_KEY=$(cat limited.key) braid stream describe -o json"
    return [Step(f"{describe} clicks", [{"stream": "clicks"}]), Step(f"{describe} logs || echo refused", ["refused"])]


def operator_steps() -> list[Step]:
    """Commands that never end, print no JSON, or need another one's output."""
    first_change = [{"eventName": "kinesis:CreateStream", "node": 1, "userIdentity": {"accessKeyId": "TESTKEY"}}]
    new_key = "$(braid access key create worker | cut -d: -f1)"
    return [
        Step("grep -m 1 CreateStream <(braid audit export)", first_change),
        Step("grep -m 1 CreateStream <(exec braid audit tail --since 1d -o json)\nkill $! || true", first_change),
        Step(f"braid access key delete {new_key} -o json | grep -o deleted_key", ["deleted_key"]),
        Step("source <(braid completions bash)\ncomplete -p braid >/dev/null"),
        Step("braid man manual >/dev/null\nls manual/braid.1", ["manual/braid.1"]),
    ]


def device_steps() -> list[Step]:
    queued = [f"farm/pump/commands retain=0 from:app text/plain {command}" for command in ("open", "close")]
    state = {"desired": {"on": True}, "reported": {"on": False}, "delta": {"on": True}}
    return [
        gateway_is_ready(),
        # It subscribes to another topic, so these messages can only come from its session.
        Step(subscribe("pump", "farm/pump/other", f"{SESSION} -C 2 {SHOWN}"), queued),
        retained_message(),
        Step(shadow("pump", "get", "{}"), [{"state": state, "version": 1}]),
        Step(publish("pump", "farm/pump/temp", """-m '{"temp": 32}'""")),
        Step(publish("pump", "farm/pump/temp", "-m unreadable")),
        # Its policy allows only the second one. mosquitto_pub exits with 0 either way.
        Step(publish("valve", "farm/valve/temp", """-m '{"temp": 33}'""")),
        Step(publish("valve", "farm/valve-1/temp", """-m '{"temp": 34}'""")),
        Step(publish("stolen", "farm/stolen/temp", """-m '{"temp": 35}' || echo refused"""), ["refused"]),
        Step(
            "braid get farm-hot --lines",
            [{"id": "pump", "temp": 31}, {"id": "pump", "temp": 32}, {"id": "valve-1", "temp": 34}],
        ),
        Step("braid get farm-errors --lines", [{"ruleName": "hot", "topic": "farm/pump/temp"}]),
    ]


def retained_message() -> Step:
    script = subscribe("pump", "farm/pump/settings", f"-C 1 {SHOWN}")
    return Step(script, ["farm/pump/settings retain=1 from:app text/plain hourly"])


def delivery_steps() -> list[Step]:
    every = clicks(range(50))
    kept = clicks(n for n in range(50) if n % 10 != 9 and n != BAD_CLICK)
    parquet = "SELECT id, page FROM read_parquet('lake/table/*/*.parquet', union_by_name = true) ORDER BY id"
    return [
        totals("pages", delivered=len(kept), failed=1, filtered=5, expired=0),
        totals("table", delivered=len(every), failed=0, filtered=0, expired=0),
        Step("cat lake/pages/page=*/* | LC_ALL=C sort", sorted(kept, key=compact)),
        Step("cat lake/raw/[0-9]*/*/*/*/* | LC_ALL=C sort", sorted(every, key=compact)),
        Step(f'braid sql "{parquet}" -o json', every),
        Step("braid get clicks.pages.errors --lines", [{"errorCode": "DynamicPartitioning.InvalidPartitionKey"}]),
        Step("find lake -path '*/_braid/*' -type f", waits=True),
    ]


def query_steps() -> list[Step]:
    return [
        Step("diff expected-counts <(braid get counts --lines) 2>&1 | head || true", waits=True),
        Step(put("sensors", readings(0, devices=1))),
        Step("braid get sensors.counts.errors --lines", [{"errorCode": "Late"}], waits=True),
    ]


def finalized_steps() -> list[Step]:
    """The stored CA still certifies things: `new` trusts the old devices-ca.pem."""
    return [
        Step("braid cluster upgrade --finalize >/dev/null"),
        Step("braid thing create new --dir later >/dev/null\nmv later/new.* ."),
        Step(publish("new", "farm/new/temp", """-m '{"temp": 36}'""")),
        Step("braid get farm-hot --lines | tail -n +4", [{"id": "new", "temp": 36}]),
        retained_message(),
    ]
