"""A running alert, with transitions before and after its snapshot. The worker of scenario.py runs it."""

from pathlib import Path

from cluster import Cluster
from recording import Step
from scenario import put

PORTS: list[str] = []
PROGRAMS: dict[str, str] = {}

# A later version must print the same JSON keys, after the steps.
OTHERS = ["alert list", "alert describe hot", "alert test hot"]

TRANSITIONS = [("firing", "a"), ("firing", "b"), ("firing", "c"), ("resolved", "a"), ("firing", "d")]


def put_temps(**temps: int) -> Step:
    return Step(put("boilers", [{"device": device, "temp": temp} for device, temp in temps.items()]))


def transitions(count: int) -> Step:
    expected = [{"alert": "hot", "state": state, "key": {"device": device}} for state, device in TRANSITIONS[:count]]
    return Step("braid get alarms --lines", expected, waits=True)


def prepare(cluster: Cluster, program: Path) -> None:
    cluster.shell(program, "for stream in boilers alarms; do braid stream create $stream --shards 1; done")


def interrupt(cluster: Cluster, program: Path) -> None:
    """A pause writes the snapshot, which otherwise takes a minute."""
    snapshot = {"transitions": [{"key": {"device": "a"}}, {"key": {"device": "b"}}]}
    for step in [
        Step("braid alert create hot --stream boilers --into alarms --by device --when 'temp > 30' >/dev/null"),
        put_temps(a=31),
        transitions(1),
        put_temps(b=32),
        transitions(2),
        Step("braid alert pause hot >/dev/null"),
        Step("braid get boilers.hot.errors --lines | tail -1", [snapshot], waits=True),
        Step("braid alert resume hot >/dev/null"),
        put_temps(c=33),
        transitions(3),
    ]:
        step.take(cluster, program)


def steps() -> list[Step]:
    """A worker that has forgotten a key fires for it again, or does not resolve it."""
    healthy = {"state": "running", "reason": None, "alert": {"firing": 3}}
    return [
        put_temps(b=34, c=35, a=20),
        transitions(4),
        put_temps(d=36),
        transitions(5),
        Step("braid alert describe hot -o json", [healthy], waits=True),
    ]
