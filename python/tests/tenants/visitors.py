"""An OpenID provider, and a cluster with access keys as its operator and its visitors call it."""

import json
import os
import subprocess
import time
import uuid
from pathlib import Path

import boto3
import botocore
import braid
import jwt
from botocore.config import Config
from botocore.exceptions import ClientError
from cluster import BOUND_S, UNLIMITED, Cluster, wait_for
from cryptography.hazmat.primitives.asymmetric import ec, rsa

ACCOUNT = "000000000000"
AUDIENCE = "shop"
# How far `Site.restart_later` sets the nodes' clocks ahead.
LATER_S = 3 * 3600


class Provider:
    """Signs tokens with a new key."""

    def __init__(self, issuer="https://id.example.com", algorithm="ES256", key_id=None):
        self.issuer = issuer
        self.algorithm = algorithm
        self.key_id = key_id or uuid.uuid4().hex
        is_rsa = algorithm.startswith("RS")
        key = rsa.generate_private_key(65537, 2048) if is_rsa else ec.generate_private_key(ec.SECP256R1())
        self._public_key = key.public_key()
        self._key = jwt.Key.load(key, algorithm)

    def keys(self):
        """Its JSON Web Key Set."""
        key = jwt.get_algorithm_by_name(self.algorithm).to_jwk(self._public_key, as_dict=True)
        return json.dumps({"keys": [{**key, "kid": self.key_id, "alg": self.algorithm}]})

    def token(self, subject, **claims):
        usual = {"iss": self.issuer, "aud": AUDIENCE, "sub": subject, "exp": int(time.time()) + 3600}
        return jwt.encode(usual | claims, self._key, self.algorithm, {"kid": self.key_id})


class Site(Cluster):
    """A cluster from `braid cluster init`. A key is a pair of id and secret."""

    def __init__(self, directory, nodes=1):
        super().__init__(directory, nodes, secured=True)
        self.ca = str(self.credentials["ca"])
        self.admin = tuple(self.credentials["key_file"].read_text().strip().split(":", 1))
        self._session = boto3.Session(region_name="us-east-1")

    def environment(self, key=None):
        """For the `braid` command."""
        settings = {"BRAID_ENDPOINT": ",".join(self.endpoints), "BRAID_CA": self.ca}
        return os.environ | settings | {"BRAID_KEY": ":".join(key or self.admin)}

    def attempt(self, *arguments, key=None):
        command = [self.program, *map(str, arguments)]
        environment = self.environment(key)
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=BOUND_S, check=False)

    def run(self, *arguments, key=None):
        """Runs a command that must succeed, and returns its JSON."""
        ended = self.attempt(*arguments, "--output=json", key=key)
        assert ended.returncode == 0, ended.stderr
        return json.loads(ended.stdout)

    def file(self, text):
        path = self.directory / uuid.uuid4().hex
        path.write_text(text)
        return path

    def trust(self, provider):
        """The options with which a role accepts the provider's tokens."""
        return ["--issuer", provider.issuer, "--audience", AUDIENCE, "--issuer-keys", self.file(provider.keys())]

    def policy(self, *statements):
        return ["--policy", self.file(json.dumps({"Version": "2012-10-17", "Statement": statements}))]

    def new_user(self, *options, account=ACCOUNT):
        """Returns its key, once all nodes know it."""
        name = f"{account}/{unique('user')}"
        self.run("access", "user", "set", name, *options)
        made = self.run("access", "key", "create", name)
        key = (made["id"], made["secret"])
        self.wait_until_known(key)
        return key

    def wait_until_known(self, key):
        for node in self.processes:
            sts = self.aws("sts", key, node)
            wait_for("the node accepts the key", lambda sts=sts: error_code(sts.get_caller_identity) is None)

    def new_stream(self, name=None, key=None):
        with self.grpc(key or self.admin) as client:
            stream = client.stream(name or unique("stream"))
            stream.create(1, limits=UNLIMITED)
            return stream.name

    def stored(self, stream, key=None):
        """The partition keys and data of all its records."""
        with self.grpc(key or self.admin) as client:
            rows = client.stream(stream).to_arrow().to_pylist()
        return [(row["partition_key"], row["data"]) for row in rows]

    def grpc(self, key, node=0):
        return braid.Client(self.endpoints[node], ca=self.ca, key=":".join(key), timeout=BOUND_S)

    def aws(self, service, key=None, node=0):
        """A boto3 client that does not retry. Without a key, it does not sign."""
        key_id, secret = key or ("none", "none")
        config = Config(retries={"total_max_attempts": 1}, signature_version=None if key else botocore.UNSIGNED)
        return self._session.client(
            service,
            endpoint_url=self.endpoints[node],
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            verify=self.ca,
            config=config,
        )

    def exchange(self, role, token, **options):
        sts = self.aws("sts")
        return sts.assume_role_with_web_identity(RoleArn=role, RoleSessionName="tab", WebIdentityToken=token, **options)

    def restart_later(self):
        """Restarts the nodes with their clocks `LATER_S` ahead."""
        library = self.directory / "later.so"
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-o", library, Path(__file__).parents[1] / "spark/later.c"], check=True
        )
        for node in list(self.processes):
            self.kill(node)
        self.start_all({"LD_PRELOAD": str(library)})


def unique(prefix):
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def key_of(response):
    """The key in a response of STS."""
    return response["Credentials"]["AccessKeyId"], response["Credentials"]["SecretAccessKey"]


def error_code(call, *arguments, **parameters):
    """AWS's error code for a call of boto3, or None if it succeeds."""
    try:
        call(*arguments, **parameters)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None
