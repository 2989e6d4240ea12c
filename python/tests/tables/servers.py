"""Real databases, object stores and workers."""

import contextlib
import functools
import json
import subprocess
from pathlib import Path

from manual import ROOT

PASSWORD = "--password-env=PGPASSWORD"


@functools.cache
def tool(name):
    return Path(subprocess.check_output([ROOT / "scripts/pipeline-tools", name], text=True).strip())


class Server(subprocess.Popen):
    """A running scripts/pipeline-server."""

    def __init__(self, *arguments):
        script = ROOT / "scripts/pipeline-server"
        super().__init__([script, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.address = f"127.0.0.1:{int(self.stdout.readline())}"

    def command(self, *commands):
        for command in commands:
            print(command, file=self.stdin, flush=True)
            assert self.stdout.readline(), f"{command} has failed"


class Database:
    def __init__(self, server, name="postgres"):
        self.server, self.name, self.url = server, name, f"postgres://braid@{server.address}/{name}"

    def __call__(self, sql):
        """Each statement is a transaction."""
        return subprocess.check_output(self.psql(), input=sql, text=True).strip()

    def psql(self):
        return [tool("postgres") / "psql", "-XAtq", "--set=ON_ERROR_STOP=1", self.url]

    @contextlib.contextmanager
    def open_transaction(self, statements=""):
        with subprocess.Popen(self.psql(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:
            print(f"BEGIN; {statements}; SELECT txid_current();", file=psql.stdin, flush=True)
            assert psql.stdout.readline()
            yield

    def rows(self, table):
        """Each row as the server prints it."""
        return json.loads(self(f"SELECT coalesce(json_agg(t::text ORDER BY t::text), '[]') FROM {table} t"))


class Workers(list):
    """The oldest first."""

    def __init__(self, cluster, directory):
        (directory / "worker.toml").write_text('directories = ["."]\nhosts = ["127.0.0.1"]')
        self.command = cluster.command("worker", "--config", directory / "worker.toml")

    def __enter__(self):
        self.add()
        return self

    def __exit__(self, *exception):
        self.kill()

    def add(self):
        self.append(subprocess.Popen(self.command))

    def kill(self):
        while self:
            with self.pop() as worker:
                worker.kill()

    def stop(self):
        while self:
            with self.pop() as worker:
                worker.terminate()
