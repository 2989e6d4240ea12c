import contextlib
import itertools
import json
import os
import subprocess

import braid
import pytest
from cluster import BOUND_S, UNLIMITED, Cluster, Proxy

_names = (f"stream-{number}" for number in itertools.count())

for name in [name for name in os.environ if name.startswith(("BRAID_", "AWS_"))]:
    del os.environ[name]
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)
os.environ.update(no_proxy="127.0.0.1", no_grpc_proxy="127.0.0.1")
# Before Python 3.10, `subprocess` forks, and the fork handlers of gRPC can crash the child.
os.environ.update(GRPC_ENABLE_FORK_SUPPORT="0")


@pytest.fixture(scope="session")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture
def cluster(nodes):
    """Three running nodes, whatever the previous test has killed."""
    nodes.start_all()
    return nodes


@pytest.fixture
def client(cluster):
    with cluster.client() as connected:
        yield connected


@pytest.fixture
def new_stream(client):
    def create(shards=2, limits=UNLIMITED):
        stream = client.stream(next(_names))
        stream.create(shards, limits=limits)
        return stream

    return create


@pytest.fixture
def stream(new_stream):
    return new_stream()


@pytest.fixture
def proxy(cluster):
    with contextlib.closing(Proxy(cluster.ports[0])) as started:
        yield started


@pytest.fixture
def without_calls(monkeypatch):
    """Sends these calls to a path that the nodes lack, so they respond as an older version does."""
    path = braid._transport._path

    def remove(*names):
        def changed(request):
            return path(request) + ("Unknown" if path(request).endswith(names) else "")

        monkeypatch.setattr(braid._transport, "_path", changed)

    return remove


@pytest.fixture
def cli(cluster):
    """Runs a command, and returns its lines of JSON."""

    def run(*arguments):
        output = subprocess.check_output(cluster.command(*arguments, "--output=json"), text=True, timeout=BOUND_S)
        return [json.loads(line) for line in output.splitlines()]

    return run


@pytest.fixture
def replace_worker(cluster, tmp_path):
    """Starts a worker. Unless it is to `keep` them, it kills the others first."""
    workers = []

    def kill():
        for worker in workers:
            worker.kill()
            worker.wait()

    def replace(keep=False):
        if not keep:
            kill()
        workers.append(subprocess.Popen(cluster.command("worker", "--config", tmp_path / "worker.toml")))

    (tmp_path / "worker.toml").write_text(f'directories = ["{tmp_path}"]')
    yield replace
    kill()


@pytest.fixture
def refused(cluster):
    """Runs a command that must fail, and returns what it says."""

    def run(*arguments):
        done = subprocess.run(cluster.command(*arguments), text=True, timeout=BOUND_S, capture_output=True, check=False)
        assert done.returncode in (1, 2, 3, 4), done
        return done.stderr

    return run
