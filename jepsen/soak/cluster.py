"""A secured cluster on loopback, which is set up as in docs/operate/production.md."""

import json
import secrets
import shutil
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from .cli import Cli
from .processes import Journal, Process, wait_for

WORKER_THREADS = 4

# A machine has a port for clients, the next for its peers, and the next for metrics.
PORTS_PER_MACHINE = 10


@dataclass(frozen=True)
class Machine:
    zone: str
    port: int

    @property
    def peer_port(self) -> int:
        return self.port + 1

    @property
    def endpoint(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    @property
    def place(self) -> str:
        return f"{self.zone}=127.0.0.1:{self.port}"


@dataclass(frozen=True)
class Node:
    id: int
    machine: Machine
    # It has the node's files, and its data directory.
    folder: Path
    process: Process

    @property
    def data(self) -> Path:
        return self.folder / "data"

    def configure(self, settings: dict[str, object]) -> None:
        """Takes effect at the next start."""
        file = self.folder / "node.toml"
        kept = [line for line in file.read_text().splitlines() if line.partition(" = ")[0] not in settings]
        added = [f"{name} = {json.dumps(value)}" for name, value in settings.items()]
        file.write_text("\n".join([*added, *kept, ""]))


class Cluster:
    """Clients get the addresses of all machines, also of the spare ones on which later nodes run."""

    def __init__(self, directory: Path, journal: Journal, programs: Path, zones: str, first_port: int) -> None:
        self.name = directory.name
        self.directory = directory
        self.files = directory / "files"
        self.machines = [Machine(zone, first_port + nth * PORTS_PER_MACHINE) for nth, zone in enumerate(zones)]
        self.nodes: list[Node] = []
        self.settings: dict[str, object] = {}
        self._journal = journal
        self.cli = Cli(
            program=directory / "braid",
            endpoints=[machine.endpoint for machine in self.machines],
            ca=self.files / "ca.pem",
            key_file=self.files / "admin.key",
            log_file=journal.logs / f"{self.name}-commands.log",
        )
        self._last_id = 0
        directory.mkdir()
        self.install(programs)

    def install(self, programs: Path) -> None:
        """Replaces the operator's command. Nodes keep their program."""
        link = self.directory / "braid.new"
        link.symlink_to(programs / "braid")
        link.replace(self.cli.program)

    def init(self, count: int, environment: dict[str, str]) -> None:
        members = [f"--node={machine.place}" for machine in self.machines[:count]]
        self.cli.once("cluster", "init", self.files, f"--name={self.name}", *members, environment=environment)
        for machine in self.machines[:count]:
            self._add(machine)

    def join(self, zone: str) -> Node:
        """Starts a new node on a spare machine."""
        taken = [node.machine for node in self.nodes]
        machine = next(machine for machine in self.machines if machine.zone == zone and machine not in taken)
        folder = self.files / f"node-{self._last_id + 1}"
        invitation = self.cli.run("cluster", "invite").split()[0]
        self.cli.run("node", "join", invitation, machine.place, "--installed-in", folder, "--data-dir", folder / "data")
        node = self._add(machine)
        node.process.start()
        self.wait_until_ready(node)
        return node

    def destroy(self, node: Node) -> None:
        """Kills the node, and erases its disk."""
        node.process.kill()
        self.nodes = [other for other in self.nodes if other is not node]
        shutil.rmtree(node.data)

    def remove(self, node: Node) -> None:
        self.cli.run("node", "remove", node.id, is_done=lambda: self.has_left(node))

    def has_left(self, node: Node) -> bool:
        member = self.members().get(node.id)
        return member is None or member["standing"] == "removed"

    def configure(self, settings: dict[str, object]) -> None:
        self.settings |= settings
        for node in self.nodes:
            node.configure(settings)

    def start(self, environment: dict[str, str] | None = None) -> None:
        for node in self.nodes:
            node.process.environment = {"TOKIO_WORKER_THREADS": str(WORKER_THREADS), **(environment or {})}
            node.process.start()

    def restart_with(self, settings: dict[str, object]) -> None:
        """Restarts all nodes at once."""
        for node in self.nodes:
            node.process.stop()
        self.configure(settings)
        self.start()
        self.wait_until_healthy()

    def wait_until_ready(self, node: Node) -> None:
        replace(self.cli, endpoints=[node.machine.endpoint]).run("node", "ready")

    def wait_until_healthy(self) -> None:
        self.cli.run("cluster", "health", "--wait=1m")

    def wait_until_replicated(self, groups: list[int]) -> None:
        """Waits until each of these Raft groups has a voter on a running node of every zone."""

        def is_replicated(group: Any) -> bool:
            voters = {replica["node"] for replica in group["replicas"] if replica["voter"]}
            zones = {node.machine.zone for node in self.nodes if node.id in voters}
            return zones == {machine.zone for machine in self.machines}

        def are_replicated() -> bool:
            status = self.cli.ask("cluster", "status")
            return all(is_replicated(group) for group in status["groups"] if group["group"] in groups)

        wait_for(f"the Raft groups {groups} have all their voters", are_replicated, every_s=3)

    def working_groups(self) -> list[int]:
        """The Raft groups that take shards."""

        def several_groups() -> list[int] | None:
            groups = {group["group"] for group in self.cli.ask("cluster", "status")["groups"]}
            retired = set(self.cli.ask("cluster", "balancer")["retired_groups"])
            working = sorted(groups - retired - {0})
            return working if len(working) > 1 else None

        # An isolated node lists only its own groups.
        return wait_for("the status lists several Raft groups", several_groups)

    def members(self) -> dict[int, Any]:
        return {member["node"]: member for member in self.cli.ask("node", "list")}

    def open_shards(self, stream: str) -> list[Any]:
        """In the order of their hash ranges."""
        shards = [shard for shard in self.cli.ask("shard", "list", stream) if shard["state"] == "open"]
        return sorted(shards, key=lambda shard: int(shard["starting_hash_key"]))

    def add_account(self, account: str) -> Cli:
        """Adds an administrator's key to the nodes' file, which every release understands."""
        key_id = f"AKID{account}"
        secret = secrets.token_hex(20)
        entry = f'\n[[key]]\nid = "{key_id}"\nsecret = "{secret}"\naccount = "{account}"\nuser = "admin"\n'
        for folder in (self.files, *(node.folder for node in self.nodes)):
            with (folder / "keys.toml").open("a") as keys:
                keys.write(entry)
        key_file = self.directory / f"{account}.key"
        key_file.touch(mode=0o600)
        key_file.write_text(f"{key_id}:{secret}")
        admin = self.cli.with_key(key_file)
        for node in self.nodes:
            replace(admin, endpoints=[node.machine.endpoint]).run("stream", "list")
        return admin

    def create_key(self, user: str, policy: str) -> Path:
        """Sets a user up, and returns the file with a new key."""
        policy_file = self.directory / f"{user}-policy.json"
        policy_file.write_text(policy)
        self.cli.run("access", "user", "set", user, "--policy", policy_file)
        key_file = self.directory / f"{user}.key"
        key_file.touch(mode=0o600)
        key_file.write_text(self.cli.run("access", "key", "create", user))
        return key_file

    def count_log_lines(self, words: str) -> int:
        """In the logs of all nodes, also of former ones."""
        files = self._journal.logs.glob(f"{self.name}-node-*.log")
        return sum(file.read_text(errors="replace").count(words) for file in files)

    def _add(self, machine: Machine) -> Node:
        self._last_id += 1
        folder = self.files / f"node-{self._last_id}"
        arguments = ["node", "--config", folder / "node.toml"]
        process = Process(f"{self.name}-node-{self._last_id}", self._journal, self.cli.program.resolve(), arguments)
        process.environment = {"TOKIO_WORKER_THREADS": str(WORKER_THREADS)}
        process.group_id = machine.port
        node = Node(self._last_id, machine, folder, process)
        assert f"node_id = {node.id}\n" in (folder / "node.toml").read_text(), f"{folder} is for another node"
        node.data.mkdir(exist_ok=True)
        node.configure(self.settings)
        self.nodes = [*self.nodes, node]
        return node
