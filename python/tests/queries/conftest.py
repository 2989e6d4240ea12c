import json
import subprocess

import pytest
from cluster import BOUND_S


@pytest.fixture
def cli(cluster):
    """Runs a command, and returns its lines of JSON."""

    def run(*arguments):
        output = subprocess.check_output(cluster.command(*arguments, "--output=json"), text=True, timeout=BOUND_S)
        return [json.loads(line) for line in output.splitlines()]

    return run


@pytest.fixture
def replace_worker(cluster, tmp_path):
    """Kills the worker, if there is one, and starts another."""
    workers = []

    def kill():
        for worker in workers:
            worker.kill()
            worker.wait()

    def replace():
        kill()
        workers.append(subprocess.Popen(cluster.command("worker", "--config", tmp_path / "worker.toml")))

    (tmp_path / "worker.toml").touch()
    yield replace
    kill()
