"""Faults. Each function causes one, and repairs it."""

import time

from . import firewall
from .cluster import Node
from .deployment import workers_group
from .health import DOCTOR_DELAY_S
from .processes import log, wait_for
from .scene import Scene

# By then, each writer has begun a write that the fault holds up.
WRITES_STALL_S = 10


def kill_node(scene: Scene) -> None:
    _kill(scene, [scene.rng.choice(scene.mortal_nodes())])


def kill_zone(scene: Scene) -> None:
    mortal = scene.mortal_nodes()
    zone = scene.rng.choice(mortal).machine.zone
    _kill(scene, [node for node in mortal if node.machine.zone == zone])


def kill_cluster(scene: Scene) -> None:
    _kill(scene, scene.cluster.nodes)


def pause_node(scene: Scene) -> None:
    node = scene.any_node()
    node.process.pause()
    scene.hold(f"node {node.id} is paused")
    node.process.resume()


def isolate_node(scene: Scene) -> None:
    """Clients still reach the node."""
    node = scene.any_node()
    others = [other for other in scene.cluster.nodes if other is not node]
    with firewall.dropping(*_links([node], others)):
        scene.hold(f"node {node.id} is isolated")


def cut_link(scene: Scene) -> None:
    first, second = scene.rng.sample(scene.cluster.nodes, 2)
    with firewall.dropping(*_links([first], [second])):
        scene.hold(f"nodes {first.id} and {second.id} can't reach each other")


def split_zones(scene: Scene) -> None:
    """No Raft group has a quorum, until the doctor has given a verdict on writes that have waited for long."""
    nodes = scene.cluster.nodes
    matches = []
    for node in nodes:
        matches += _links([node], [other for other in nodes if other.machine.zone != node.machine.zone])
    with firewall.dropping(*matches):
        due = time.monotonic() + WRITES_STALL_S + DOCTOR_DELAY_S
        wait_for("the doctor has been asked", lambda: any(due < when.start for when, _ in scene.monitor.verdicts))


def lose_disk(scene: Scene) -> None:
    """Healing alone must rebuild the node's replicas. Then the operator removes it, and adds another."""
    cluster = scene.cluster
    node = pick_node_with_replicas(scene)
    groups = data_groups(scene, node)
    log(f"    node {node.id} loses its disk, with replicas of the Raft groups {groups}")
    cluster.destroy(node)
    wait_for(f"healing has evacuated node {node.id}", lambda: not data_groups(scene, node), every_s=3)
    cluster.wait_until_replicated(groups)
    log(f"    healing has rebuilt the replicas of node {node.id}")
    scene.deployment.healed_replicas += len(groups)
    cluster.remove(node)
    cluster.join(node.machine.zone)
    cluster.cli.run("cluster", "rebalance")


def cut_bucket(scene: Scene) -> None:
    with firewall.dropping(firewall.to_ports([scene.deployment.s3.port])):
        scene.hold("the bucket is unreachable")


def cut_second_site(scene: Scene) -> None:
    ports = [machine.port for machine in scene.cluster.machines]
    with firewall.dropping(firewall.to_ports(ports, workers_group(scene.deployment.second))):
        scene.hold("the second site is cut off")


def crash_postgres(scene: Scene) -> None:
    with scene.deployment.postgres_turn:
        scene.deployment.postgres.command("stop")
        scene.hold("PostgreSQL is down")
        scene.deployment.postgres.command("start")


def kill_service(kind: str, scene: Scene) -> None:
    process = scene.mortal_service(kind)
    with process.turn:
        process.kill()
        scene.hold(f"{process.name} is dead")
        process.start()


def pause_service(kind: str, scene: Scene) -> None:
    process = scene.rng.choice(scene.deployment.services[kind])
    with process.turn:
        process.pause()
        scene.hold(f"{process.name} is paused")
        process.resume()


def pick_node_with_replicas(scene: Scene) -> Node:
    candidates = list(scene.mortal_nodes())
    scene.rng.shuffle(candidates)
    return next(node for node in candidates if data_groups(scene, node))


def data_groups(scene: Scene, node: Node) -> list[int]:
    return [group for group in scene.cluster.members()[node.id]["groups"] if group != 0]


def _kill(scene: Scene, nodes: list[Node]) -> None:
    for node in nodes:
        node.process.kill()
    scene.hold(f"the nodes {[node.id for node in nodes]} are dead")
    for node in nodes:
        node.process.start()


def _links(side: list[Node], other_side: list[Node]) -> list[str]:
    """Matches the connections between the two sides' peer ports, whichever side opens them."""
    return [
        firewall.to_ports([target.machine.peer_port for target in targets], source.process.group_id)
        for sources, targets in ((side, other_side), (other_side, side))
        for source in sources
    ]
