"""The contract of Braid's clients: each scenario is written once, and runs against each client on real nodes.

The client under test runs in a driver (clients.py). The Python package in this process only sets up and inspects.
"""

import contextlib

import pytest
from aging import begin_to_read, restart_hours_later
from clients import CLIENTS, Driver
from cluster import Cluster


@pytest.fixture(params=CLIENTS)
def new_driver(request, cluster):
    """Starts a process with the client under test."""
    with contextlib.ExitStack() as drivers:
        yield lambda **options: drivers.enter_context(Driver(request.param, cluster, **options))


@pytest.fixture
def driver(new_driver):
    return new_driver()


@pytest.fixture(scope="session")
def aged(tmp_path_factory):
    """A node that is about to remove all its records, and each client's checkpoint in the stream of its name."""
    with Cluster(tmp_path_factory.mktemp("retention"), 1) as cluster:
        with cluster.client() as client:
            checkpoints = {name: begin_to_read(cluster, client.stream(name), name) for name in CLIENTS}
        restart_hours_later(cluster)
        yield cluster, checkpoints


@pytest.fixture(scope="session", autouse=True)
def _age_early(request):
    """A node first applies retention a minute after its start. Other scenarios run meanwhile."""
    if any("aged" in item.fixturenames for item in request.session.items):
        with contextlib.suppress(Exception):  # pytest raises it again in the scenarios that need the node
            request.getfixturevalue("aged")
