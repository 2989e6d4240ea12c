import os
import subprocess

import pytest
from accounts import Node
from braid.v1 import braid_pb2 as v1


@pytest.fixture
def node(tmp_path):
    """A new node with three accounts. Its balancer is off, so that all keyed state shares one Raft group's limits."""
    with Node(tmp_path, "--max-subscriptions=20") as started:
        started.operator.call(v1.ConfigureBalancerRequest(automatic=False))
        yield started


@pytest.fixture
def start_worker(node):
    """Starts a worker for `node`, which may write to its directory."""
    workers = []

    def start():
        config = node.directory / "worker.toml"
        config.write_text(f'directories = ["{node.directory}"]')
        environment = {**os.environ, "BRAID_KEY": node.operator.key}
        workers.append(subprocess.Popen(node.command("worker", "--config", config), env=environment))

    yield start
    for worker in workers:
        worker.kill()
        worker.wait()
