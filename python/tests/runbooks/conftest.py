import boto3
import pytest
from deployment import Deployment
from tables.servers import Server


class Bucket:
    """The bucket of scripts/pipeline-server, in place of those that the pages name."""

    KEY = "braid:secret"

    def __init__(self, server):
        endpoint = f"http://{server.address}"
        self.replacements = {
            "https://s3.eu-west-1.amazonaws.com": endpoint,
            "s3://records/": "s3://lake/records/",
            "s3://backups/": "s3://lake/backups/",
        }
        key, secret = self.KEY.split(":")
        s3 = boto3.resource(
            "s3", "eu-west-1", endpoint_url=endpoint, aws_access_key_id=key, aws_secret_access_key=secret
        )
        self._objects = s3.Bucket("lake").objects

    def objects(self, cluster_id):
        return [found for found in self._objects.filter(Prefix="records/") if f"/{cluster_id}/" in found.key]


@pytest.fixture(scope="session")
def bucket():
    with Server("seaweedfs") as server:
        yield Bucket(server)


@pytest.fixture
def site(tmp_path, bucket):
    with Deployment(tmp_path / "site", bucket) as deployment:
        yield deployment


@pytest.fixture
def new_site(tmp_path, bucket):
    """The machines that a backup is restored to."""
    with Deployment(tmp_path / "new-site", bucket) as deployment:
        yield deployment
