"""One real node with the keys of several accounts, and the calls of each account."""

import base64
import json
import os
import subprocess

import boto3
import botocore.config
import braid
import grpc
from braid.v1 import braid_pb2 as v1
from cluster import BOUND_S, Cluster, wait_for

OPERATOR, FIRST, SECOND = "000000000000", "111111111111", "222222222222"
SECRET = "only-for-tests-0123456789"


class RefusedError(Exception):
    """A call or a command has failed. A command has no `code`."""

    def __init__(self, message, code=None):
        super().__init__(message)
        self.code = code


class Node(Cluster):
    def __init__(self, directory, *flags):
        super().__init__(directory, nodes=1)
        self.flags = flags
        self.channel = grpc.insecure_channel(self.endpoints[0], [("grpc.max_reconnect_backoff_ms", 100)])
        self.operator, self.first, self.second = (Account(self, number) for number in (OPERATOR, FIRST, SECOND))
        self._write_secret("cluster.key", base64.b64encode(os.urandom(32)).decode())
        self._write_keys([self.operator, self.first, self.second])

    def __exit__(self, *exception):
        self.channel.close()
        super().__exit__(*exception)

    def admit_only(self, *accounts):
        """Replaces the credentials file, and waits until the node has read it."""
        self._write_keys(accounts)
        for account in (self.operator, self.first, self.second):
            wait_for("the node has reloaded its keys", lambda one=account: one.is_known() == (one in accounts))

    def restart(self):
        self.kill(0)
        self.start_all()

    def doctor(self):
        """What `braid doctor` prints, in one line."""
        return " ".join(self.operator.run("doctor").stdout.split())

    def _write_keys(self, accounts):
        entry = '[[key]]\nid = "AKID{0}"\nsecret = "{1}"\naccount = "{0}"\nuser = "admin"\n'
        self._write_secret("keys.toml", "".join(entry.format(account.number, SECRET) for account in accounts))

    def _write_secret(self, name, text):
        draft = self.directory / "draft"
        draft.touch(mode=0o600)
        draft.write_text(text)
        draft.replace(self.directory / name)

    def _is_ready(self, node):
        assert self.processes[node].poll() is None, (self.directory / f"node-{node}.log").read_text()
        try:
            return self.operator.call(v1.NodeStatusRequest()).ready
        except RefusedError:
            return False

    def _settings(self, node):
        secrets = [f"--credentials={self.directory}/keys.toml", f"--cluster-key={self.directory}/cluster.key"]
        return [*super()._settings(node), *secrets, *self.flags]


class Account:
    """Calls with one key: by default, that of the account's administrator. No call is retried."""

    def __init__(self, node, number, key=None):
        self.node = node
        self.number = number
        self.key = key or f"AKID{number}:{SECRET}"
        self.metadata = [("authorization", f"Basic {base64.b64encode(self.key.encode()).decode()}")]

    def with_key(self, key):
        return Account(self.node, self.number, key.strip())

    def name(self, local):
        """The cluster's name for one of the account's streams, deliveries or documents."""
        return local if self.number == OPERATOR else f"{self.number}.us-east-1/{local}"

    def call(self, request):
        method = request.DESCRIPTOR.name.removesuffix("Request")
        response = getattr(v1, f"{method}Response")
        send = self.node.channel.unary_unary(
            f"/braid.v1.Braid/{method}", type(request).SerializeToString, response.FromString
        )
        try:
            return send(request, metadata=self.metadata, timeout=BOUND_S)
        except grpc.RpcError as error:
            raise RefusedError(error.details(), error.code()) from None

    def run(self, *arguments):
        environment = {**os.environ, "BRAID_KEY": self.key}
        command = self.node.command(*arguments)
        return subprocess.run(command, env=environment, text=True, capture_output=True, timeout=BOUND_S, check=False)

    def cli(self, *arguments):
        """Runs a command that should succeed, and returns its output."""
        done = self.run(*arguments)
        if done.returncode != 0:
            raise RefusedError(" ".join(done.stderr.split()))
        return done.stdout

    def json(self, *arguments):
        return json.loads(self.cli(*arguments, "--output=json"))

    def client(self):
        return braid.Client(self.node.endpoints, key=self.key, timeout=BOUND_S)

    def aws(self, service, region="us-east-1"):
        key_id, secret = self.key.split(":", 1)
        return boto3.client(
            service,
            region,
            endpoint_url=f"http://{self.node.endpoints[0]}",
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            config=botocore.config.Config(retries={"total_max_attempts": 1}, max_pool_connections=16),
        )

    def create_stream(self, local, shards=1, **options):
        """Waits until the stream is active."""
        with self.client() as client:
            client.stream(self.name(local)).create(shards, **options)

    def deliver(self, stream, *flags):
        """Creates the delivery `lake`, and returns its directory."""
        lake = self.node.directory / "lake"
        flags = ["--stream", self.name(stream), "--to", f"file://{lake}", "--every=1s", "--no-wait", *flags]
        self.cli("delivery", "create", self.name("lake"), *flags)
        return lake

    def is_known(self):
        try:
            self.call(v1.ListStreamsRequest())
        except RefusedError as error:
            return error.code != grpc.StatusCode.UNAUTHENTICATED
        return True


def delivered(lake):
    """The lines of a delivery's finished files, which are in directories by year."""
    return [line for file in sorted(lake.glob("2*/**/*")) if file.is_file() for line in file.read_bytes().splitlines()]


def refusal(action, *arguments, **options):
    """Returns the error of an action, or None if it succeeds."""
    try:
        action(*arguments, **options)
    except RefusedError as error:
        return error
    return None
