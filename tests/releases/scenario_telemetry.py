"""A device's telemetry buffer, with sent, unacknowledged, waiting and refused messages.

It uses the gateway of scenario_fleet.py, which may write the streams `sales*`.
"""

import json
import signal
from pathlib import Path

from cluster import Cluster
from recording import Step, json_lines, write_files

PORTS: list[str] = []

PROGRAMS = {
    "shelf": """
echo "thing = 'shelf'
gateway = '127.0.0.1:$MQTT_PORT'
state_dir = 'shelf-state'
telemetry.buffer_bytes = '64MiB'" >shelf.toml
exec braid device --config shelf.toml""",
}

PREPARE = """
braid stream create sales-shelf --shards 1
braid thing policy set shelves shelves.json
braid thing create shelf --policy shelves
braid rule create shelf "SELECT * FROM 'shelf/+'" --stream sales-shelf
"""

DEVICE = "braid device --config shelf.toml"
REFUSED = "shelf-state/telemetry-1/refused"

# A later version must print the same JSON keys, after the steps.
OTHERS = ["device --config shelf.toml --status"]

FIRST_TAKEN_MS = 1_577_836_800_000


def publish(topic: str, *numbers: int) -> Step:
    """Each message has a known time, which the buffer must keep beside the payload."""
    requests = [{"topic": topic, "payload": {"n": n}, "taken_ms": FIRST_TAKEN_MS + n} for n in numbers]
    return Step(f"{DEVICE} --publish >/dev/null <<'END'\n{json_lines(requests)}END")


def stored(*numbers: int) -> Step:
    expected = [{"n": n, "taken_ms": FIRST_TAKEN_MS + n} for n in numbers]
    return Step("braid get sales-shelf --lines", expected, waits=True)


def device_is_ready() -> Step:
    return Step(f"if {DEVICE} --status >/dev/null; then echo ready; fi", ["ready"], waits=True)


def prepare(cluster: Cluster, program: Path) -> None:
    statements = [
        {"Effect": "Allow", "Action": "iot:Connect", "Resource": "*"},
        {"Effect": "Allow", "Action": "iot:Publish", "Resource": "arn:aws:iot:*:*:topic/shelf/weight"},
    ]
    write_files(cluster, {"shelves.json": json.dumps({"Version": "2012-10-17", "Statement": statements})})
    cluster.shell(program, PREPARE)


def interrupt(cluster: Cluster, program: Path) -> None:
    for step in [device_is_ready(), publish("shelf/door", 0), publish("shelf/weight", 1, 2, 3), stored(1, 2, 3)]:
        step.take(cluster, program)
    # The gateway reads the next batch after the device has died. Only their QoS 2 session then prevents a duplicate.
    gateway = cluster.services["gateway"]
    gateway.send_signal(signal.SIGSTOP)
    for number in (4, 5, 6):
        publish("shelf/weight", number).take(cluster, program)
    cluster.kill_service("shelf")
    gateway.send_signal(signal.SIGCONT)
    # An archive can't hold it.
    (cluster.directory / "shelf-state/telemetry.sock").unlink()
    assert len(list((cluster.directory / REFUSED).iterdir())) == 1


def steps() -> list[Step]:
    return [
        device_is_ready(),
        publish("shelf/weight", 7),
        stored(*range(1, 8)),
        Step(f"{DEVICE} --status", [{"waiting": 0, "lost": 0}], waits=True),
        # The refused message is still there, and can be sent on an allowed topic.
        Step(f"sed s,shelf/door,shelf/weight,g {REFUSED}/* | {DEVICE} --publish >/dev/null"),
        stored(*range(1, 8), 0),
    ]
