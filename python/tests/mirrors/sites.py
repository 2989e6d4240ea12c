"""A cluster with a worker, and the commands that an operator runs there."""

import base64
import contextlib
import json
import os
import secrets
import subprocess
import urllib.request
from datetime import timedelta

import braid
from cluster import BOUND_S, UNLIMITED, Cluster, free_port, wait_for
from manual import ROOT


class Site(Cluster):
    """`flags` go to each node, and `worker_settings` into the worker's file."""

    def __init__(self, directory, nodes=1, *, secured=False, flags=(), worker_settings=""):
        directory.mkdir(exist_ok=True)
        super().__init__(directory, nodes, secured=secured)
        self.flags = list(flags)
        if not secured:
            (directory / "cluster.key").touch(0o600)
            (directory / "cluster.key").write_text(base64.b64encode(secrets.token_bytes(32)).decode())
            self.flags.append(f"--cluster-key={directory / 'cluster.key'}")
        self.worker = None
        self._environment = {}
        self.worker_metrics = f"127.0.0.1:{free_port()}"
        settings = f'hosts = ["127.0.0.1"]\ndirectories = ["."]\nmetrics_listen = "{self.worker_metrics}"\n'
        (directory / "worker.toml").write_text(settings + worker_settings)

    def __enter__(self):
        super().__enter__()
        self.connection = self.client()
        return self

    def __exit__(self, *exception):
        self.kill_worker()
        if hasattr(self, "connection"):
            self.connection.close()
        super().__exit__(*exception)

    def command(self, *arguments, key_file=None):
        command = super().command(*arguments)
        if self.credentials:
            command += [f"--ca={self.credentials['ca']}", f"--key-file={key_file or self.credentials['key_file']}"]
        return command

    def attempt(self, *arguments, **options):
        command = self.command(*arguments, **options)
        return subprocess.run(
            command, text=True, capture_output=True, timeout=2 * BOUND_S, env=self._variables(), check=False
        )

    def run(self, *arguments, **options):
        done = self.attempt(*arguments, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def json(self, *arguments):
        return json.loads(self.run(*arguments, "--output=json"))

    def refused(self, *arguments, **options):
        """Returns what the command says."""
        done = self.attempt(*arguments, **options)
        assert done.returncode in (1, 2, 3, 4, 5), done
        return done.stdout + done.stderr

    def findings(self):
        """The doctor's, without the notes, as one text."""
        findings = json.loads(self.attempt("doctor", "--output=json").stdout)["findings"]
        return json.dumps([finding for finding in findings if finding["urgency"] != "note"])

    def stream(self, name):
        return self.connection.stream(name)

    def create(self, name, shards=2, **options):
        stream = self.stream(name)
        stream.create(shards, limits=UNLIMITED, **options)
        return stream

    def evict(self, stream):
        """Returns when the stream's records are only in the bucket."""
        stream.update(local_retention=timedelta())
        wait_for("all is evicted", lambda: self.json("stream", "describe", stream.name)["storage"]["local_bytes"] == 0)

    def create_key(self, user, policy):
        """`policy` is the text of the user's policy. Returns the key's file."""
        path = self.directory / f"{user}.key"
        path.with_suffix(".json").write_text(policy)
        self.run("access", "user", "set", user, "--policy", path.with_suffix(".json"))
        path.touch(0o600)
        path.write_text(self.run("access", "key", "create", user))
        return path

    def start_worker(self):
        key_file = self.directory / "worker.key"
        if self.credentials and not key_file.exists():
            self.create_key("worker", (ROOT / "packaging/worker-policy.json").read_text())
        command = self.command("worker", "--config", self.directory / "worker.toml", key_file=key_file)
        with open(self.directory / "worker.log", "ab") as log:
            self.worker = subprocess.Popen(command, stdout=log, stderr=log, env=self._variables())

    def kill_worker(self):
        if self.worker:
            self.worker.kill()
            self.worker.wait()

    def kill_all(self):
        self.kill_worker()
        for node in list(self.processes):
            self.kill(node)

    def restart_hours_later(self, hours=3):
        """Retention is at least an hour, so all of the site's programs get a clock that is ahead."""
        library = self.directory / "later.so"
        source = ROOT / "python/tests/spark/later.c"
        subprocess.run(["cc", "-shared", "-fPIC", f"-DHOURS={hours}", "-o", library, source], check=True)
        self._environment = {"LD_PRELOAD": str(library)}
        self.kill_all()
        self.start_all(self._environment)
        if self.worker:
            self.start_worker()

    def metric(self, series):
        """One of the worker's."""
        with urllib.request.urlopen(f"http://{self.worker_metrics}/metrics") as response:
            lines = response.read().decode().splitlines()
        return next((float(line.split()[-1]) for line in lines if line.startswith(series + " ")), None)

    def status(self, mirror):
        return self.json("mirror", "status", mirror)

    def wait_until_stopped(self, kind, name, words):
        """Returns the reason that the resource gives."""

        def reason():
            text = self.run(kind, "describe", name)
            return words in text and text

        return wait_for(f"{kind} {name} reports {words!r}", reason)

    def _variables(self):
        return {**os.environ, **self._environment}

    def _settings(self, node):
        return [*super()._settings(node), *self.flags]


def contents(stream):
    """All that a reader sees of each record, in each shard's order."""
    rows = stream.to_arrow(metadata=True).to_pylist()
    return sorted(rows, key=lambda row: (row["shard_id"], row["sequence_number"]))


def count(stream):
    return stream.to_arrow().num_rows


def wait_until_mirrored(source, mirror):
    """Then both have the same shards and records."""

    def has_all():
        with contextlib.suppress(braid.NotFoundError):
            return mirror.shards() == source.shards() and count(mirror) >= count(source)
        return False

    wait_for(f"the mirror has all of {source.name}", has_all)
    assert contents(mirror) == contents(source)
