"""The six ways in. Each writer enters its records in its stream's ledger, before it sends them and once they are acknowledged."""

import abc
import contextlib
import itertools
import json
import subprocess
import time
from pathlib import Path
from typing import Any

import boto3
import botocore.config
import botocore.exceptions
import braid
from braid.kinesis import exactly_once
from paho.mqtt import client as mqtt

from .cli import Cli
from .deployment import MQTT_PORTS, REGION, THING, Deployment, Stream, write_lines
from .health import Interval
from .history import Ledger, Record
from .processes import BOUND_S, wait_for

# A step writes one record to each key.
KEYS = 4

# After this long, boto3 and the device turn to another node or gateway.
RESPONSE_TIMEOUT_S = 10

SHOP = "shop"


def connect(user: Cli) -> braid.Client:
    return braid.Client(user.endpoints, ca=user.ca, key_file=user.key_file, timeout=BOUND_S)


class Writer(abc.ABC):
    kind: str

    def __init__(self, deployment: Deployment, stream: Stream) -> None:
        self.deployment = deployment
        self.stream = stream
        self.ledger: Ledger = stream.ledger
        self.name = f"{stream.label}-{self.kind}"
        self.open()

    def step(self) -> None:
        self.write([self.ledger.next_record(f"{self.name}-{key}") for key in range(KEYS)])

    @abc.abstractmethod
    def open(self) -> None: ...

    @abc.abstractmethod
    def write(self, records: list[Record]) -> None: ...

    @abc.abstractmethod
    def close(self) -> None:
        """Learns the outcome of the last records. All faults have ended."""


class RustWriter(Writer):
    """`braid put --producer` imports a growing file again and again."""

    kind = "rust"

    def open(self) -> None:
        self._file = self.deployment.work / f"{self.name}.jsonl"
        self._command = [
            "put",
            self.stream.name,
            "--file",
            self._file,
            "--key-field=key",
            "--producer=rust",
            "--growing",
        ]
        self._pending: list[Record] = []

    def write(self, records: list[Record]) -> None:
        write_lines(self._file, records)
        self._pending += records
        if self.stream.owner.attempt(*self._command).returncode == 0:
            self.ledger.acknowledged.update(self._pending)
            self._pending = []

    def close(self) -> None:
        self.stream.owner.run(*self._command)
        self.ledger.acknowledged.update(self._pending)


class PythonWriter(Writer):
    """An idempotent producer. It outlasts every fault, so a record that fails ends the run."""

    kind = "python"

    def open(self) -> None:
        self._client = connect(self.stream.owner)
        self._producer = self._client.stream(self.stream.name).producer(exactly_once="python", delivery_timeout=BOUND_S)
        # How long each step has waited for its acknowledgements.
        self.waits: list[Interval] = []

    def write(self, records: list[Record]) -> None:
        began = time.monotonic()
        for record in records:
            self._producer.put(record.key, json.dumps(record.to_fields()))
        self._producer.flush()
        self.waits.append(Interval(began, time.monotonic()))
        self.ledger.acknowledged.update(records)

    def close(self) -> None:
        self._producer.close()
        self._client.close()


class Boto3Writer(Writer):
    """Uses one node until a call fails. The records of that call stay unknown."""

    kind = "boto3"

    def open(self) -> None:
        owner = self.stream.owner
        key_id, secret = owner.key_file.read_text().strip().split(":", 1)
        session = boto3.Session(key_id, secret, region_name=REGION)
        config = botocore.config.Config(
            connect_timeout=RESPONSE_TIMEOUT_S, read_timeout=RESPONSE_TIMEOUT_S, retries={"total_max_attempts": 3}
        )
        self._clients: list[Any] = []
        for nth, endpoint in enumerate(owner.endpoints):
            client = session.client("kinesis", endpoint_url=endpoint, verify=str(owner.ca), config=config)
            self._clients.append(exactly_once(client, f"boto3-{nth}", retry_for=RESPONSE_TIMEOUT_S))

    def write(self, records: list[Record]) -> None:
        entries = [{"PartitionKey": record.key, "Data": json.dumps(record.to_fields())} for record in records]
        try:
            response = self._clients[0].put_records(StreamName=self.stream.plain_name, Records=entries)
        except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError) as error:
            with (self.deployment.logs / f"{self.name}.log").open("a") as log_file:
                print(time.strftime("%T", time.gmtime()), error, file=log_file)
            self._clients.append(self._clients.pop(0))
            return
        for record, result in zip(records, response["Records"], strict=True):
            if "ErrorCode" not in result:
                self.ledger.acknowledged.add(record)

    def close(self) -> None:
        for client in self._clients:
            client.close()


class MqttWriter(Writer):
    """A device with QoS 1. Without a PUBACK, it sends the message again to the other gateway."""

    kind = "mqtt"

    def open(self) -> None:
        self.deployment.start_gateways(self.stream)
        self._connections = itertools.count()
        self._client: mqtt.Client | None = None

    def write(self, records: list[Record]) -> None:
        for record in records:
            # The gateway, too, sends a record again if a node has not answered.
            self.ledger.at_least_once.add(record)
            self._publish_until_acknowledged(record)
            self.ledger.acknowledged.add(record)

    def close(self) -> None:
        if self._client:
            self._client.disconnect()
            self._client.loop_stop()
        self._client = None

    def _publish_until_acknowledged(self, record: Record) -> None:
        def is_acknowledged() -> bool:
            client = self._client or self._connect()
            if client is None:
                return False
            message = client.publish(f"soak/{THING}/readings", json.dumps(record.to_fields()), qos=1)
            # paho raises this if the connection is lost.
            with contextlib.suppress(RuntimeError):
                message.wait_for_publish(RESPONSE_TIMEOUT_S)
                if message.is_published():
                    return True
            self.close()
            return False

        wait_for(f"a gateway acknowledges {record}", is_acknowledged)

    def _connect(self) -> mqtt.Client | None:
        nth = next(self._connections)
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, f"{THING}.{nth}", reconnect_on_failure=False)
        files = self.deployment.devices
        client.tls_set(str(files / "devices-ca.pem"), str(files / f"{THING}.pem"), str(files / f"{THING}.key"))
        try:
            client.connect("127.0.0.1", MQTT_PORTS[nth % len(MQTT_PORTS)], keepalive=2 * RESPONSE_TIMEOUT_S)
        except OSError:
            return None
        client.loop_start()
        self._client = client
        return client


class AgentWriter(Writer):
    """Appends to a log that the agent tails, and rotates it. The agent promises to store every line."""

    kind = "agent"
    LINES_PER_FILE = 200

    def open(self) -> None:
        directory = self.deployment.work / "agent"
        directory.mkdir()
        self._log = directory / "app.log"
        self._log.touch()
        self._lines = 0
        self._removed: list[Path] = []
        self._config = directory / "agent.json"
        flow = {
            "filePattern": str(self._log),
            "kinesisStream": self.stream.name,
            "initialPosition": "START_OF_FILE",
            "partitionKeyOption": "ORIGIN",
            "partitionKeyFields": ["host"],
        }
        self._config.write_text(json.dumps({"hostName": "soak", "flows": [flow]}))
        self.deployment.add_service("agent", self.stream.owner, ["agent", "--config", self._config]).start()

    def write(self, records: list[Record]) -> None:
        self.ledger.stored_later.update(records)
        write_lines(self._log, records)
        self.ledger.acknowledged.update(records)
        self._lines += len(records)
        if self._lines % self.LINES_PER_FILE == 0:
            self._log.rename(f"{self._log}.{self._lines}")
            self._log.touch()
            self._remove_sent_files()

    def _remove_sent_files(self) -> None:
        """If the agent is wrong about a file, its lines are lost."""
        for file in self._log.parent.glob(f"{self._log.name}.*"):
            if self.stream.owner.attempt("agent", "status", "--config", self._config, file).returncode == 0:
                file.unlink()
                self._removed.append(file)

    def close(self) -> None:
        wait_for("`braid agent status` finds every file sent", self._is_all_sent, every_s=2)

    def _is_all_sent(self) -> bool:
        owner = self.stream.owner
        # A file that is deleted while the agent is down becomes a gap: a writer might have added to it. This one has not.
        if self._removed:
            owner.attempt("agent", "acknowledge", "--config", self._config, *self._removed)
        return owner.attempt("agent", "status", "--config", self._config).returncode == 0


class PostgresWriter(Writer):
    """Each transaction updates a key's row in `latest`, and adds the same record to `entries`.

    The stream has the changes of `latest`, where a source promises an order. The database copy has both tables.
    """

    kind = "postgres"

    def open(self) -> None:
        postgres = self.deployment.postgres
        postgres.execute("postgres", f"CREATE DATABASE {SHOP}")
        postgres.execute(
            SHOP,
            """
            CREATE TABLE latest (key text PRIMARY KEY, n int, text text);
            CREATE TABLE entries (key text, n int, text text, PRIMARY KEY (key, n));
            """,
        )
        owner = self.stream.owner
        source = ["--from", postgres.url(SHOP), "--table=public.latest", "--password-env=PGPASSWORD"]
        owner.create("source", "latest", "--stream", self.stream.name, *source)
        # A snapshot would have only the last of a key's changes.
        wait_for("the source runs", lambda: owner.ask("source", "describe", "latest")["state"] == "running")

    def write(self, records: list[Record]) -> None:
        self.ledger.stored_later.update(records)
        rows = ", ".join(f"('{record.key}', {record.n}, '{record.text}')" for record in records)
        transaction = f"""
            BEGIN;
            INSERT INTO entries VALUES {rows};
            INSERT INTO latest VALUES {rows} ON CONFLICT (key) DO UPDATE SET n = excluded.n, text = excluded.text;
            COMMIT;
            """
        # While the server restarts, the outcome is unknown.
        with contextlib.suppress(subprocess.CalledProcessError):
            self.deployment.postgres.execute(SHOP, transaction)
            self.ledger.acknowledged.update(records)

    def close(self) -> None:
        """Each transaction has had its own connection."""


def open_writers(deployment: Deployment) -> list[Writer]:
    kinds: dict[str, list[type[Writer]]] = {
        "events": [RustWriter, PythonWriter, Boto3Writer, MqttWriter, AgentWriter],
        "tenant": [RustWriter, PythonWriter, Boto3Writer],
        "changes": [PostgresWriter],
    }
    return [
        writer(deployment, stream)
        for stream in deployment.streams
        for writer in kinds[stream.label]
        if deployment.plan.has(writer.kind)
    ]
