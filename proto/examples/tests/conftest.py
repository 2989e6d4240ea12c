import contextlib
import itertools
import os

import pytest
from cluster import UNLIMITED, Cluster
from programs import Examples, build_go, build_typescript

_names = (f"stream-{number}" for number in itertools.count())

for name in [name for name in os.environ if name.startswith("BRAID_")]:
    del os.environ[name]
os.environ.update(no_grpc_proxy="127.0.0.1,127.0.0.2")


@pytest.fixture(scope="session", params=[build_typescript, build_go], ids=["typescript", "go"])
def commands(request, tmp_path_factory):
    return request.param(tmp_path_factory.mktemp("build"))


@pytest.fixture
def examples(commands, tmp_path):
    with contextlib.closing(Examples(commands, tmp_path)) as opened:
        yield opened


@pytest.fixture(scope="session")
def secured(tmp_path_factory):
    """Three nodes with TLS and access keys."""
    with Cluster(tmp_path_factory.mktemp("secured"), secured=True) as started:
        yield started


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), 1) as started:
        yield started


@pytest.fixture
def new_stream():
    with contextlib.ExitStack() as clients:

        def create(cluster, shards=2, limits=UNLIMITED, **settings):
            stream = clients.enter_context(cluster.client()).stream(next(_names))
            stream.create(shards, limits=limits, **settings)
            return stream

        yield create
