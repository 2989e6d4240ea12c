import base64
import itertools
import os
import site

import pytest
from cluster import PROGRAM, Cluster
from servers import Database, Server, Workers, tool

pytest.register_assert_rewrite("copies", "lakes")
site.addsitedir(next(tool("iceberg").parent.glob("lib/*/site-packages")))
os.environ.update(PGPASSWORD="secret", PATH=os.pathsep.join([os.path.dirname(PROGRAM), os.environ["PATH"]]))
_numbers = itertools.count()


class ClusterWithSecrets(Cluster):
    def _settings(self, node):
        return [*super()._settings(node), f"--cluster-key={self.directory}/key", "--throttle=off"]


@pytest.fixture(scope="session")
def nodes(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    (directory / "key").write_bytes(base64.b64encode(os.urandom(32)))
    with ClusterWithSecrets(directory) as started:
        yield started


@pytest.fixture(autouse=True)
def workers(cluster, cli, tmp_path):
    with Workers(cluster, tmp_path) as started:
        yield started
    cluster.start_all()
    for kind, flags in (("source", ["--keep-slot"]), ("delivery", [])):
        for found in cli(kind, "list")[0]:
            cli(kind, "delete", found["name"], "--yes", *flags)


@pytest.fixture(scope="session")
def postgres():
    with Server("postgres") as server:
        yield server


@pytest.fixture
def new_database(postgres):
    admin = Database(postgres)
    admin("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active")

    def create():
        database = Database(postgres, f"db{next(_numbers)}")
        admin(f"CREATE DATABASE {database.name}")
        return database

    return create


@pytest.fixture
def shop(new_database):
    return new_database()


@pytest.fixture
def warehouse(new_database):
    return new_database()


@pytest.fixture
def twins():
    """Two new servers, which give out the same oids."""
    with Server("postgres") as first, Server("postgres") as second:
        yield Database(first), Database(second)
