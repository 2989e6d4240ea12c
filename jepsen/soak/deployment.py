"""Everything that runs in a soak: two sites, their workers and gateways, and the streams that are accounted for."""

import contextlib
import json
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from . import disk
from .cli import Cli
from .cluster import Cluster
from .history import Ledger, Record, Violation
from .plan import Plan
from .processes import ROOT, Journal, Process, log
from .servers import BUCKET, S3_KEY_ID, S3_SECRET, Postgres, Server, Webhook

NODES = 6
TENANT = "111122223333"
REGION = "us-east-1"

# The shortest that Braid allows.
RETENTION_S = 3600
LOCAL_RETENTION = "20s"

# Longer than any fault that ends by itself, on a machine that is not busy.
REPLACE_AFTER = "30s"

MQTT_PORTS = (8883, 8884)
THING = "meter"

# The smallest values that a node accepts, so that segments and caches fill soon.
SMALL_NODE: dict[str, object] = {
    "segment_bytes": "32MiB",
    "memory_bytes": "256MiB",
    "object_cache_bytes": "16MiB",
}


@dataclass
class Stream:
    # For keys and file names.
    label: str
    # The command of a user in the stream's account.
    owner: Cli
    # The prefix of all names in that account.
    namespace: str
    plain_name: str
    # An encrypted stream can't be compressed.
    is_encrypted: bool = False
    has_changes: bool = False
    retention_s: int = RETENTION_S
    ledger: Ledger = field(default_factory=Ledger)
    sent_before_alert: frozenset[Record] = frozenset()
    # The command of a user in the same account at the second site, once that has a mirror.
    mirror_owner: Cli | None = None

    @property
    def name(self) -> str:
        return self.namespace + self.plain_name

    def resource(self, kind: str) -> str:
        return f"{self.namespace}{self.plain_name}-{kind}"


class Deployment(contextlib.ExitStack):
    def __init__(self, plan: Plan) -> None:
        super().__init__()
        self.plan = plan
        self.logs = plan.directory / "logs"
        self.work = plan.directory / "work"
        self.logs.mkdir()
        self.image = plan.directory / "work.ext4"
        disk.mount_new(self.image, self.work)
        self.violations: list[Violation] = []
        self._journal = Journal(self.logs, self.violations)
        # Each zone has two nodes and a spare machine.
        self.main = Cluster(
            self.work / "main", self._journal, plan.release or plan.programs, "abc" * 3, first_port=7000
        )
        self.second = Cluster(self.work / "second", self._journal, plan.programs, "a", first_port=7200)
        self.is_upgraded = plan.release is None
        self.streams: list[Stream] = []
        # The programs beside the nodes, by their kind.
        self.services: dict[str, list[Process]] = {}
        # Held by the action that needs PostgreSQL to run, or that crashes it.
        self.postgres_turn = threading.Lock()
        self.healed_replicas = 0

    def start_servers(self) -> None:
        self.s3 = self.enter_context(contextlib.closing(Server("seaweedfs")))
        self.postgres = self.enter_context(contextlib.closing(Postgres()))
        self.webhook = self.enter_context(contextlib.closing(Webhook()))
        self.callback(self._kill_all)
        self.s3_key_file = self.work / "s3.key"
        self.s3_key_file.write_text(f"{S3_KEY_ID}:{S3_SECRET}")

    def processes(self) -> dict[str, list[Process]]:
        return {
            "node": [node.process for node in self.main.nodes],
            "second site's node": [node.process for node in self.second.nodes],
            **self.services,
        }

    def found(self, clock: dict[str, str]) -> None:
        """Starts the main cluster with the environment `clock`, and creates its streams."""
        # With three groups, `cluster rebalance` adds one for each further node, and no more.
        self.main.configure(SMALL_NODE | {"data_groups": 3, "replace_after": "off"})
        self.main.init(NODES, clock)
        self.main.start(clock)
        self.main.wait_until_healthy()
        cli = self.main.cli
        cli.run("cluster", "rebalance")
        cli.run("cluster", "balancer", switch(self.plan.has("balancer")))

        if any(self.plan.has(writer) for writer in ("rust", "python", "boto3", "mqtt", "agent")):
            self.streams.append(Stream("events", cli, "", "events"))
        if self.plan.has("accounts") and any(self.plan.has(writer) for writer in ("rust", "python", "boto3")):
            tenant = self.main.add_account(TENANT)
            # The same name in both accounts exposes any place that confuses them.
            self.streams.append(Stream("tenant", tenant, f"{TENANT}.{REGION}/", "events"))
        if self.plan.has("postgres"):
            self.streams.append(Stream("changes", cli, "", "changes", has_changes=True))
        rng = self.plan.rng("streams")
        for nth, stream in enumerate(rng.sample(self.streams, len(self.streams))):
            stream.is_encrypted = self.encrypts(nth)
            self.create_stream(stream.owner, stream.name, stream.is_encrypted, f"--shards={rng.randint(2, 4)}")

    def encrypts(self, nth: int) -> bool:
        """With both features on, every other stream is encrypted, and the rest are compressed."""
        leaves_to_compression = self.plan.has("compression") and nth % 2 == 1
        return self.plan.has("encryption") and not leaves_to_compression

    def compresses(self, is_encrypted: bool) -> bool:
        return self.plan.has("compression") and not is_encrypted

    def create_stream(self, owner: Cli, name: str, is_encrypted: bool, *flags: str) -> None:
        if self.is_upgraded:
            flags = (*flags, f"--compression={switch(self.compresses(is_encrypted))}")
        owner.create("stream", name, f"--retention={RETENTION_S}s", *flags)
        if is_encrypted:
            owner.run("stream", "update", name, "--encrypt=on")

    def restart_in_the_present(self) -> None:
        self.main.restart_with({"replace_after": REPLACE_AFTER if self.plan.has("healing") else "off"})

    def turn_tiering_on(self, local_streams: list[str]) -> None:
        """The S3 server refuses a signature from the past, so this comes later. `local_streams` stay on the disks."""
        self.main.restart_with(
            {
                "object_store": f"s3://{BUCKET}/records",
                "object_store_endpoint": f"http://{self.s3.address}",
                "object_store_key_file": str(self.s3_key_file),
            }
        )
        for name in local_streams:
            self.main.cli.run("stream", "update", name, f"--local-retention={RETENTION_S}s")
        for stream in self.streams:
            stream.owner.run("stream", "update", stream.name, f"--local-retention={LOCAL_RETENTION}")
        # Otherwise the audit log and the error streams would keep their Raft groups' segments for hours.
        self.main.restart_with({"default_local_retention_hours": 0})

    def start_workers(self) -> None:
        self._start_workers(self.main, "worker", count=2)

    def start_second_site(self) -> None:
        self.second.configure(SMALL_NODE | {"data_groups": 1})
        self.second.init(1, {})
        self.second.start()
        self.second.wait_until_ready(self.second.nodes[0])
        self._start_workers(self.second, "mirror-worker", count=1)

    def start_gateways(self, stream: Stream) -> None:
        cli = self.main.cli
        self.devices = self.work / "devices"
        self.devices.mkdir()
        cli.once("thing", "create", THING, "--dir", self.devices)
        cli.once(
            "rule", "create", "readings", "SELECT * FROM 'soak/+/readings'", "--stream", stream.name, "--key=${key}"
        )
        policy = (ROOT / "packaging/gateway-policy.json").read_text().replace("STREAM", stream.name)
        gateway = cli.with_key(self.main.create_key("gateway", policy))
        for port in MQTT_PORTS:
            config = self.work / f"gateway-{port}.toml"
            config.write_text(f'mqtt_listen = "127.0.0.1:{port}"\n')
            self.add_service("gateway", gateway, ["gateway", "--config", config]).start()

    def add_service(self, kind: str, user: Cli, arguments: Sequence[object]) -> Process:
        siblings = self.services.get(kind, [])
        program = user.program.resolve()
        if kind in ("worker", "gateway") and not program.with_name(f"braid-{kind}").exists():
            log(f"NOT COVERED: the release's {kind}, because {program.parent} lacks it. The new one runs instead.")
            program = self.plan.programs / "braid"
        process = Process(f"{kind}-{len(siblings) + 1}", self._journal, program, arguments)
        process.environment = user.environment()
        self.services = self.services | {kind: [*siblings, process]}
        return process

    def _start_workers(self, cluster: Cluster, kind: str, count: int) -> None:
        config = cluster.directory / "worker.toml"
        config.write_text(
            'hosts = ["127.0.0.1"]\n'
            f"[buckets.{BUCKET}]\n"
            f'endpoint = "http://{self.s3.address}"\n'
            f'region = "{REGION}"\n'
            f"key_file = {json.dumps(str(self.s3_key_file))}\n"
        )
        key_file = cluster.create_key("worker", (ROOT / "packaging/worker-policy.json").read_text())
        for _ in range(count):
            worker = self.add_service(kind, cluster.cli.with_key(key_file), ["worker", "--config", config])
            worker.group_id = workers_group(cluster)
            worker.start()

    def _kill_all(self) -> None:
        for processes in self.processes().values():
            for process in processes:
                process.kill()


def workers_group(cluster: Cluster) -> int:
    """A group id that no node has."""
    return cluster.machines[0].port - 1


def switch(is_on: bool) -> str:
    return "on" if is_on else "off"


def write_lines(file: Path, records: list[Record]) -> None:
    with file.open("a") as lines:
        lines.writelines(f"{json.dumps(record.to_fields())}\n" for record in records)
