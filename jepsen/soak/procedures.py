"""Operators' procedures from docs/operate. A fault may be in effect during any of them."""

import json
import shutil
import ssl
from functools import partial

from .cli import describe
from .cluster import Node
from .deployment import NODES, Deployment
from .faults import pick_node_with_replicas
from .history import Violation
from .processes import BOUND_S, ROOT, log, wait_for
from .scene import Scene

# Splits and merges keep a stream's open shards between these.
SHARDS_MIN = 2
SHARDS_MAX = 6


def restart_nodes(scene: Scene) -> None:
    for node in scene.mortal_nodes():
        _restart(scene, node)


def upgrade(scene: Scene) -> None:
    """Follows upgrade.md, and then turns on what the release lacks."""
    deployment = scene.deployment
    cluster = scene.cluster
    program = deployment.plan.programs / "braid"
    cluster.install(deployment.plan.programs)
    for node in cluster.nodes:
        node.process.program = program
        _restart(scene, node)
        log(f"    node {node.id} is upgraded")
    for processes in deployment.services.values():
        for process in processes:
            with process.turn:
                process.stop()
                process.program = program
                process.start()
    compare_replicas(deployment)
    cluster.cli.run("cluster", "upgrade", "--finalize")
    log(f"    the cluster has feature level {cluster.cli.ask('cluster', 'upgrade')['feature_level']}")
    for stream in deployment.streams:
        if deployment.compresses(stream.is_encrypted):
            stream.owner.run("stream", "update", stream.name, "--compression=on")
    scene.destinations.create_new_kinds()
    deployment.is_upgraded = True


def replace_node(scene: Scene) -> None:
    cluster = scene.cluster
    old = pick_node_with_replicas(scene)
    # Otherwise healing might take the replicas first.
    cluster.cli.run("cluster", "maintenance", "--for=1h")
    new = cluster.join(old.machine.zone)
    cluster.destroy(old)
    log(f"    node {new.id} replaces node {old.id}")
    cluster.cli.run("cluster", "replace-node", "--from", old.id, "--to", new.id, is_done=lambda: cluster.has_left(old))
    cluster.cli.run("cluster", "maintenance", "--end")


def drain_node(scene: Scene) -> None:
    cluster = scene.cluster
    old = pick_node_with_replicas(scene)
    new = cluster.join(old.machine.zone)
    log(f"    node {new.id} has joined, and node {old.id} is drained")
    cluster.cli.run("node", "drain", old.id)
    old.process.stop()
    cluster.destroy(old)
    cluster.remove(old)
    cluster.cli.run("cluster", "rebalance")


def begin_key_rotation(scene: Scene) -> None:
    """Makes a new cluster key the active one. The old one stays, for the access keys and secrets that need it."""
    cluster = scene.cluster
    key_file = cluster.files / "cluster.key"
    cluster.cli.once("cluster", "rotate-key", key_file, "--begin")
    for node in cluster.nodes:
        shutil.copy(key_file, node.folder)
    for node in cluster.nodes:
        _restart(scene, node)
    wait_for("the new key is active", lambda: "still needed by" in cluster.cli.run("cluster", "rotate-key", key_file))


def renew_certificates(scene: Scene) -> None:
    """The initial members run from the folders that this rewrites, and reload their files."""
    cluster = scene.cluster
    cluster.cli.once("cluster", "certify", cluster.files)
    for node in cluster.nodes:
        if node.id <= NODES:
            wait_for(f"node {node.id} presents its new certificate", partial(_presents_its_file, node))


def rotate_stream_key(scene: Scene) -> None:
    stream = scene.rng.choice([stream for stream in scene.deployment.streams if stream.is_encrypted])
    stream.owner.run("stream", "update", stream.name, "--encrypt=on")


def split_shard(scene: Scene) -> None:
    stream = scene.any_stream()
    shards = scene.cluster.open_shards(stream.name)
    if len(shards) >= SHARDS_MAX:
        stream.owner.run("scale", stream.name, f"--shards={SHARDS_MIN}")
        shards = scene.cluster.open_shards(stream.name)
    shard = scene.rng.choice(shards)["shard"]
    stream.owner.run("shard", "split", stream.name, shard, is_done=lambda: _is_closed(scene, stream.name, shard))


def merge_shards(scene: Scene) -> None:
    stream = scene.any_stream()
    shards = scene.cluster.open_shards(stream.name)
    if len(shards) <= SHARDS_MIN:
        stream.owner.run("scale", stream.name, f"--shards={SHARDS_MIN + 1}")
        shards = scene.cluster.open_shards(stream.name)
    nth = scene.rng.randrange(len(shards) - 1)
    lower = shards[nth]["shard"]
    upper = shards[nth + 1]["shard"]
    stream.owner.run("shard", "merge", stream.name, lower, upper, is_done=lambda: _is_closed(scene, stream.name, lower))


def move_shard(scene: Scene) -> None:
    stream = scene.any_stream()
    shard = scene.rng.choice(scene.cluster.open_shards(stream.name))
    target = scene.rng.choice([group for group in scene.cluster.working_groups() if group != shard["group"]])

    def has_moved_or_retired() -> bool:
        homes = {open_shard["shard"]: open_shard["group"] for open_shard in scene.cluster.open_shards(stream.name)}
        return homes[shard["shard"]] == target or target not in scene.cluster.working_groups()

    scene.cluster.cli.run(
        "shard", "move", stream.name, shard["shard"], "--to-group", target, is_done=has_moved_or_retired
    )


def move_state(scene: Scene) -> None:
    """Moves consumer groups, with the positions of all resources, and the devices' state."""
    cluster = scene.cluster
    source, target = scene.rng.sample(cluster.working_groups(), 2)

    def is_impossible() -> bool:
        slots = {entry["group"]: entry["slots"] for entry in cluster.cli.ask("cluster", "state")}
        return not slots.get(source) or target not in cluster.working_groups()

    cluster.cli.run("cluster", "move-state", "--from-group", source, "--to-group", target, is_done=is_impossible)


def back_up(scene: Scene) -> None:
    deployment = scene.deployment
    directory = deployment.work / "backup"
    scene.cluster.cli.run("backup", "create", directory, "--keep=1")
    outcome = scene.cluster.cli.attempt("backup", "verify", directory, "-o", "json")
    report = json.loads(outcome.stdout or "{}")
    # Release 0.2.0 has neither key.
    if outcome.returncode != 0 or report.get("erased_streams") or report.get("streams_with_lost_objects"):
        deployment.violations.append(Violation("corrupt", "a backup", describe(outcome)))


def verify_replicas(scene: Scene) -> None:
    """Runs once: a comparison can last longer than the pauses between faults, so it may never reach all replicas."""
    _has_compared_all(scene.deployment)


def compare_replicas(deployment: Deployment) -> None:
    """Repeats `cluster verify` until it has reached all replicas. The nemesis must leave the nodes alone meanwhile."""
    wait_for("all replicas are compared", partial(_has_compared_all, deployment), every_s=5)


def rotate_worker_key(scene: Scene) -> None:
    """Gives the workers a new access key, restarts each, and revokes the old key."""
    cluster = scene.cluster
    old_id = (cluster.directory / "worker.key").read_text().partition(":")[0]
    cluster.create_key("worker", (ROOT / "packaging/worker-policy.json").read_text())
    for worker in scene.deployment.services["worker"]:
        with worker.turn:
            worker.stop()
            worker.start()
    cluster.cli.run(
        "access", "key", "delete", old_id, is_done=lambda: old_id not in cluster.cli.run("access", "user", "list")
    )


def _has_compared_all(deployment: Deployment) -> bool:
    """A replica that differs is a violation, since no fault of the soak corrupts one."""
    outcome = deployment.main.cli.attempt("cluster", "verify", "-o", "json")
    if not outcome.stdout:
        return False
    results = {finding["result"] for finding in json.loads(outcome.stdout)["findings"]}
    if results - {"unchecked"}:
        deployment.violations.append(Violation("corrupt", "the replicas", describe(outcome)))
        return True
    return outcome.returncode == 0


def _restart(scene: Scene, node: Node) -> None:
    cli = scene.cluster.cli
    node.process.stop_with(lambda: cli.run("node", "stop", node.id, "--when-safe"))
    node.process.start()
    scene.cluster.wait_until_healthy()


def _presents_its_file(node: Node) -> bool:
    presented = ssl.get_server_certificate(("127.0.0.1", node.machine.port), timeout=BOUND_S)
    return "".join(presented.split()) in "".join((node.folder / "node.pem").read_text().split())


def _is_closed(scene: Scene, stream: str, shard: str) -> bool:
    return all(open_shard["shard"] != shard for open_shard in scene.cluster.open_shards(stream))
