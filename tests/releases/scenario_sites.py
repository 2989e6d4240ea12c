"""Work with a second cluster: mirrors of it, a delivery to it, a Kinesis source, and an agent's checkpoint."""

import json
from pathlib import Path

from cluster import PORTS as ALL_PORTS
from cluster import Cluster, wait_for
from record_node import create_lease_table
from recording import Step, recording_time, write_files
from scenario import count, wait_for_leases_to_expire

# Specs hold the other site's address. So the tests start it on this port, too.
SITE = f"127.0.0.1:{ALL_PORTS[-4]}"
AT_SITE = f"BRAID_ENDPOINT={SITE} "

PORTS = ["SITE_PEER_PORT"]

PROGRAMS = {
    "site": f"""
echo "node_id = 1
zone = 'z1'
data_dir = 'site-data'
cluster = 'id=1,zone=z1,peer=127.0.0.1:$SITE_PEER_PORT,client={SITE}'
peer_listen = '127.0.0.1:$SITE_PEER_PORT'
client_listen = '{SITE}'
metrics_listen = '127.0.0.1:0'
credentials = 'keys.toml'
cluster_key = 'cluster.key'
data_groups = 1
segment_bytes = '32MiB'
disk_reserve_bytes = 0" >site.toml
exec env -u BRAID_ENDPOINT -u BRAID_KEY braid node --config site.toml""",
    "worker": """
echo "hosts = ['127.0.0.1']
metrics_listen = '$METRICS'" >worker.toml
exec braid worker --config worker.toml --key-file worker.key --name only""",
}

PREPARE = """
mkdir site-data
echo $BRAID_KEY >site.key
seq 1 10 >first-orders
echo note >notes.log
for stream in outgoing imported notes; do braid stream create $stream --shards 1; done
braid access user set worker --policy worker-policy.json
braid access key create worker >worker.key
"""

PREPARE_SITE = f"""
export {AT_SITE}
for stream in orders prices centre legacy notes; do braid stream create $stream --shards 1; done
braid put orders --file first-orders --key one --producer nightly --header site=north
braid tail orders --group readers --from trim-horizon -n 4
"""

# `standby` is never promoted, so the worker goes on exporting a mirror's metrics.
RESOURCES = f"""
braid mirror create dr --from {SITE} --remote-key-file site.key --stream orders --kcl billing
braid mirror create standby --from {SITE} --remote-key-file site.key --stream 'price*' --prefix eu-
braid delivery create centre --stream outgoing --to braid+http://{SITE}/centre --remote-key-file site.key --origin plant
braid source create aws --stream imported --from kinesis+http://{SITE}/legacy --remote-key-file site.key
"""

# A later version must print the same JSON keys, after the steps.
OTHERS = ["mirror list", "mirror status standby", "delivery describe centre", "source describe aws"]

FLOW = {
    "filePattern": "notes.log",
    "kinesisStream": "notes",
    "initialPosition": "START_OF_FILE",
    "maxBufferAgeMillis": 10,
}

# A throttled stream that has taken so many records refuses more for minutes.
BATCH = 300


def put_numbers(stream: str, first: int, last: int, where: str = "") -> str:
    return f"seq {first} {last} | {where}braid put {stream} --key one >/dev/null"


def has_numbers(stream: str, last: int, where: str = "") -> Step:
    """Each once, and in order."""
    return Step(f"diff <(seq 1 {last}) <({where}braid get {stream} --lines) 2>&1 | head || true", waits=True)


def limit_targets(records_per_s: int) -> str:
    update = f"braid stream update --write-records {records_per_s} >/dev/null"
    return f"{AT_SITE}{update} centre\n{update} imported"


def put_transfers(first: int, last: int) -> str:
    return put_numbers("outgoing", first, last) + "\n" + put_numbers("legacy", first, last, AT_SITE)


def site_is_ready() -> Step:
    return Step(f"if {AT_SITE}braid node ready >/dev/null; then echo ready; fi", ["ready"], waits=True)


def prepare(cluster: Cluster, program: Path) -> None:
    write_files(cluster, {"notes.json": json.dumps({"flows": [FLOW]})})
    cluster.shell(program, PREPARE)


def interrupt(cluster: Cluster, program: Path) -> None:
    site_is_ready().take(cluster, program)
    cluster.shell(program, PREPARE_SITE)
    with recording_time():
        create_lease_table(cluster.aws_at(SITE, "dynamodb"))
    cluster.shell(program, RESOURCES)
    use_agent(cluster, program)
    use_mirror(cluster, program)
    interrupt_transfers(cluster, program)
    cluster.stop_service("site")
    wait_for_leases_to_expire(cluster, program)


def use_agent(cluster: Cluster, program: Path) -> None:
    """It never runs again, so only the recorded checkpoint can tell which cluster has its line."""
    cluster.start_service("notes", program, "exec braid agent --config notes.json")
    wait_for("the agent's line", lambda: count(cluster, program, "notes"))
    cluster.stop_service("notes")


def use_mirror(cluster: Cluster, program: Path) -> None:
    for step in [
        has_numbers("orders", 10),
        Step(f"{AT_SITE}braid shard split orders 0 >/dev/null"),
        Step(put_numbers("orders", 11, 20, AT_SITE)),
        Step(put_numbers("prices", 1, 5, AT_SITE)),
        has_numbers("orders", 20),
        has_numbers("eu-prices", 5),
        *followed_positions(),
    ]:
        step.take(cluster, program)


def followed_positions() -> list[Step]:
    leases = [{"checkpoint": "TRIM_HORIZON"}]
    return [
        Step("braid group describe orders readers -o json || true", [{"group": "readers"}], waits=True),
        Step("braid kcl describe orders billing -o json || true", [{"leases": leases}], waits=True),
    ]


def interrupt_transfers(cluster: Cluster, program: Path) -> None:
    """Both targets take one call and then throttle, so the delivery and the source are killed within a batch."""
    cluster.shell(program, limit_targets(1) + "\n" + put_transfers(1, BATCH))
    wait_for("a part of the import", lambda: count(cluster, program, "imported"))
    wait_for("a part of the delivery", lambda: cluster.shell(program, f"{AT_SITE}braid get centre --lines"))
    cluster.shell(program, put_transfers(BATCH + 1, 2 * BATCH))
    cluster.kill_service("worker")
    cluster.shell(program, limit_targets(1000))
    assert count(cluster, program, "imported") < 2 * BATCH
    assert len(cluster.shell(program, f"{AT_SITE}braid get centre --lines")) < 2 * BATCH


def steps() -> list[Step]:
    last = 2 * BATCH + 10
    headers = [{"name": "braid-origin", "value": "plant"}, {"name": "braid-via"}]
    return [
        site_is_ready(),
        Step(put_transfers(2 * BATCH + 1, last)),
        *mirror_steps(),
        *promotion_steps(),
        has_numbers("centre", last, AT_SITE),
        Step(f"{AT_SITE}braid get centre -o json | tail -1", [{"headers": headers}]),
        has_numbers("imported", last),
        *agent_steps(),
    ]


def mirror_steps() -> list[Step]:
    return [
        *followed_positions(),
        Step(f"{AT_SITE}braid kcl reset orders billing --from latest --force >/dev/null"),
        Step(put_numbers("orders", 21, 30, AT_SITE)),
        Step(put_numbers("prices", 6, 10, AT_SITE)),
        has_numbers("orders", 30),
        has_numbers("eu-prices", 10),
        # With their sequence numbers, arrival times and headers.
        Step(f"diff <({AT_SITE}braid get orders -o json) <(braid get orders -o json)"),
        Step(put_numbers("orders", 0, 0) + " || echo refused", ["refused"]),
    ]


def promotion_steps() -> list[Step]:
    return [
        Step("braid mirror promote dr >/dev/null"),
        Step("braid kcl describe orders billing -o json", [{"leases": [{"checkpoint": "SHARD_END"}, {}, {}]}]),
        # The copy knows this producer, and stores nothing.
        Step("braid put orders --file first-orders --key one --producer nightly --header site=north >/dev/null"),
        Step(put_numbers("orders", 31, 31)),
        has_numbers("orders", 31),
        Step("braid tail orders --group readers -n 1 -o json", [{"data": "5"}]),
    ]


def agent_steps() -> list[Step]:
    """An unpacked file has a new inode, so it may count as unsent at either site. Only the other site has a gap."""
    status = "braid agent status --config notes.json -o json"
    return [
        Step(f"""grep -q '"state":"gap"' <({status}) || echo no gap""", ["no gap"]),
        Step(f"""grep -q '"state":"gap"' <({AT_SITE}{status}) && echo gap""", ["gap"]),
    ]
