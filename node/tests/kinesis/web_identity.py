"""A program that has no access key, but a token of an OpenID provider, as every pod of Kubernetes does. boto3 asks for a
temporary key by itself."""

import base64
import json
import os
import tempfile
import time

import boto3
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from cluster import ACCOUNT, REGION, Kinesis, caller_identity, equal, refused, wait


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Provider:
    def __init__(self):
        self.key = ec.generate_private_key(ec.SECP256R1())

    def publish(self):
        """The nodes read this file again within two seconds."""
        at = self.key.public_key().public_numbers()
        x, y = (encoded(number.to_bytes(32, "big")) for number in (at.x, at.y))
        key = {"kty": "EC", "crv": "P-256", "alg": "ES256", "kid": "1", "x": x, "y": y}
        with open(os.environ["PROVIDER_KEYS"], "w") as file:
            json.dump({"keys": [key]}, file)

    def token(self, subject, **more):
        now = int(time.time())
        claims = {"iss": "https://id.example", "aud": "sts.amazonaws.com", "sub": subject, "exp": now + 600, **more}
        parts = [encoded(json.dumps(it).encode()) for it in ({"alg": "ES256", "kid": "1"}, claims)]
        signature = self.key.sign(".".join(parts).encode(), ec.ECDSA(hashes.SHA256()))
        r, s = decode_dss_signature(signature)
        return ".".join([*parts, encoded(r.to_bytes(32, "big") + s.to_bytes(32, "big"))])


def web_identity(endpoints):
    owner = Kinesis(endpoints, key="AKIDOWNER", secret="owner's secret/+")
    owner.create("open", 1)
    owner.create("closed", 1)
    provider = Provider()

    with tempfile.NamedTemporaryFile("w") as file:
        file.write(provider.token("system:reader"))
        file.flush()
        os.environ.update(
            AWS_WEB_IDENTITY_TOKEN_FILE=file.name,
            AWS_ROLE_ARN=f"arn:aws:iam::{ACCOUNT}:role/oidc=system=reader",
            AWS_ENDPOINT_URL_STS=endpoints[0],
            AWS_DEFAULT_REGION=REGION,
            AWS_EC2_METADATA_DISABLED="true",
        )

        def described():
            """None as long as the node does not know the provider's key."""
            client = boto3.Session().client("kinesis", endpoint_url=endpoints[1])
            try:
                return client, client.describe_stream_summary(StreamName="open")["StreamDescriptionSummary"]
            except ClientError as error:
                equal(error.response["Error"]["Code"], "InvalidIdentityToken")

        assert described() is None
        provider.publish()
        wait("the node knows the provider's key", described)
        client, summary = described()
        equal(summary["StreamStatus"], "ACTIVE")
        refused("AccessDeniedException", client.describe_stream_summary, StreamName="closed")
        refused("AccessDeniedException", client.put_record, StreamName="open", PartitionKey="k", Data=b"x")

    sts = boto3.client("sts", endpoint_url=endpoints[2], aws_access_key_id="none", aws_secret_access_key="none")

    def assume(token, role="oidc=system=reader", **more):
        arn = f"arn:aws:iam::{ACCOUNT}:role/{role}"
        return sts.assume_role_with_web_identity(RoleArn=arn, RoleSessionName="me", WebIdentityToken=token, **more)

    made = assume(provider.token("system:reader"), DurationSeconds=900)["Credentials"]
    assert 800 < made["Expiration"].timestamp() - time.time() <= 900, made["Expiration"]
    refused("AccessDenied", assume, token=provider.token("system:reader"), role="owner")
    refused("AccessDenied", assume, token=provider.token("owner"), role="owner")
    refused("AccessDenied", assume, token=provider.token("owner"), role="oidc=owner")
    refused("InvalidIdentityToken", assume, token=provider.token("system:reader", aud="somebody else"))
    refused("InvalidIdentityToken", assume, token=Provider().token("system:reader"))
    refused("ExpiredTokenException", assume, token=provider.token("system:reader", exp=int(time.time()) - 600))

    token = provider.token("system:reader")
    made = assume(token, PolicyArns=[])["Credentials"]
    equal(caller_identity(endpoints[0], made["AccessKeyId"], made["SecretAccessKey"])[2], "oidc=system=reader")
    for restriction in ({"Policy": "{}"}, {"PolicyArns": [{"arn": "arn:aws:iam::aws:policy/ReadOnlyAccess"}]}):
        assert "session policies" in refused("ValidationError", assume, token=token, **restriction)
