"""The cluster's key comes from a key service, as docs/operate/security.md shows it. The service is moto's KMS."""

import base64
import os
import re
import shlex
import subprocess
import sys
import tempfile

import boto3
from moto.server import ThreadedMotoServer

from cluster import BOUND_S, REGION, equal


def key_service(_endpoints):
    page = open(os.path.join(os.path.dirname(__file__), "../../../docs/operate/security.md")).read()
    (command,) = re.findall(r"ExecStartPre=/bin/sh -c '(.*)'\n", page)
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0)
    server.start()
    address = "http://{}:{}".format(*server.get_host_and_port())
    account = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_DEFAULT_REGION": REGION}
    kms = boto3.client("kms", REGION, endpoint_url=address, aws_access_key_id="test", aws_secret_access_key="secret")
    key = base64.b64encode(os.urandom(32)) + b"\n"
    sealed = kms.encrypt(KeyId=kms.create_key()["KeyMetadata"]["KeyId"], Plaintext=key)["CiphertextBlob"]

    with tempfile.TemporaryDirectory() as folder:
        open(f"{folder}/cluster.key.kms", "wb").write(sealed)
        for path in ("/etc/braid", "/run/braid"):
            command = command.replace(path, folder)
        aws = f'aws() {{ {shlex.quote(sys.executable)} -m awscli "$@"; }}\n'
        environment = {**os.environ, **account, "AWS_ENDPOINT_URL": address, "AWS_MAX_ATTEMPTS": "1"}

        def fetch():
            shell = ["/bin/sh", "-c", aws + command.replace("$$", "$")]
            return subprocess.run(shell, env=environment, capture_output=True, timeout=BOUND_S, check=False)

        fetched = fetch()
        equal((fetched.returncode, fetched.stderr), (0, b""))
        equal(open(f"{folder}/cluster.key", "rb").read(), key)
        os.remove(f"{folder}/cluster.key")
        # An empty file would end the node for good: systemd does not start it again after a mistake in its settings.
        server.stop()
        assert fetch().returncode != 0
        assert not os.path.exists(f"{folder}/cluster.key")
