"""What the scenarios share: SeaweedFS, a worker with the configuration of docs/use/firehose.md, and clients."""

import functools
import gzip
import itertools
import os
import shlex
import subprocess
import sys
import threading
import time
from pathlib import Path

import boto3
from botocore.config import Config
from cluster import ACCOUNT, REGION, wait
from deployment import ROOT, recipe

ROLE = f"arn:aws:iam::{ACCOUNT}:role/firehose"
BUCKET = "arn:aws:s3:::lake"
S3_KEY = "braid:secret"
DESTINATION = "destinationId-000000000001"
AT_ONCE = {"SizeInMBs": 1, "IntervalInSeconds": 0}
HOUR = r"\d{4}/\d\d/\d\d/\d\d/"
INVALID = "InvalidArgumentException"
NOT_FOUND = "ResourceNotFoundException"


def s3(prefix, **more):
    return {"RoleARN": ROLE, "BucketARN": BUCKET, "Prefix": prefix, "BufferingHints": AT_ONCE, **more}


def processors(**kinds):
    def parameters(pairs):
        return [{"ParameterName": name, "ParameterValue": value} for name, value in pairs.items()]

    listed = [{"Type": kind, "Parameters": parameters(pairs)} for kind, pairs in kinds.items()]
    return {"Enabled": True, "Processors": listed}


def source(arn):
    configuration = {"KinesisStreamARN": arn, "RoleARN": ROLE}
    return {"DeliveryStreamType": "KinesisStreamAsSource", "KinesisStreamSourceConfiguration": configuration}


def eventually(what, find):
    """Returns the first result of `find` that is true."""
    deadline = time.monotonic() + 120
    while not (found := find()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.2)
    return found


class DeliveryStream:
    """Calls the nodes in turn, with the delivery stream's name."""

    def __init__(self, clients, name):
        self.clients, self.name = itertools.cycle(clients), name

    def __getattr__(self, operation):
        return lambda **members: getattr(next(self.clients), operation)(DeliveryStreamName=self.name, **members)

    def create(self, extended_s3=None, **members):
        if extended_s3:
            members["ExtendedS3DestinationConfiguration"] = extended_s3
        self.create_delivery_stream(**members)
        wait("ACTIVE", lambda: self.describe()["DeliveryStreamStatus"] == "ACTIVE")
        return self

    def describe(self):
        return self.describe_delivery_stream()["DeliveryStreamDescription"]

    def destination(self, kind="ExtendedS3"):
        return self.describe()["Destinations"][0][f"{kind}DestinationDescription"]

    def update(self, kind="ExtendedS3", version=None, **members):
        version = version or self.describe()["VersionId"]
        update = {f"{kind}DestinationUpdate": members}
        self.update_destination(CurrentDeliveryStreamVersionId=version, DestinationId=DESTINATION, **update)

    def put(self, *records):
        """Returns the records that failed."""
        response = self.put_record_batch(Records=[{"Data": data} for data in records])
        pairs = zip(records, response["RequestResponses"], strict=True)
        failed = [(data, entry) for data, entry in pairs if "RecordId" not in entry]
        assert len(failed) == response["FailedPutCount"], response
        assert all(entry["ErrorCode"] == "ServiceUnavailableException" for _, entry in failed), response
        return [data for data, _ in failed]

    def put_all(self, *records):
        while records:
            records = self.put(*records)


class Fixture:
    def __init__(self, stack, braid, aws_python, key, *addresses):
        self.key, self.lock, self.aws_python = key, threading.Lock(), aws_python
        self.client = functools.cache(self.new_client)
        self.endpoints = [f"http://{address}" for address in addresses]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        server = stack.enter_context(subprocess.Popen([ROOT / "scripts/pipeline-server", "seaweedfs"], **pipes))
        self.s3_endpoint = f"http://127.0.0.1:{int(server.stdout.readline())}"
        self.isolate(Path(braid).parent)
        self.s3 = self.client("s3", S3_KEY, endpoint=self.s3_endpoint)
        self.kinesis = self.client("kinesis")
        self.start_worker(stack)

    def isolate(self, programs):
        """Drops the user's settings, so that no client finds an AWS account or a proxy."""
        path = f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        key_id, secret = self.key.split(":")
        libjq = subprocess.check_output(ROOT / "scripts/libjq", text=True).strip()
        os.environ.clear()
        os.environ.update(BRAID_LIBJQ=libjq)
        os.environ.update(PATH=path, HOME=os.getcwd(), BRAID_ENDPOINT=self.endpoints[0], BRAID_KEY=self.key)
        os.environ.update(AWS_ACCESS_KEY_ID=key_id, AWS_SECRET_ACCESS_KEY=secret, AWS_DEFAULT_REGION=REGION)
        os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_ENDPOINT_URL=self.endpoints[0])

    def start_worker(self, stack):
        here = {"https://s3.internal": self.s3_endpoint, "logs.internal": "127.0.0.1"}
        Path("worker.toml").write_text(recipe("use/firehose.md", "toml", here) + self.locked_bucket())
        Path("lake.key").write_text(S3_KEY)
        Path("handler.py").write_text(Path(__file__).with_name("handler.py").read_text())
        command = ["braid-worker", "--config", "worker.toml", "--exit-with-stdin"]
        with open("worker.log", "w") as log:
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stderr=log))

    def locked_bucket(self):
        """Creates the bucket `locked`, which retains every object. Returns its part of the worker's configuration."""
        self.s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
        self.s3.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
        return f"[buckets.locked]\nendpoint = '{self.s3_endpoint}'\nkey_file = 'lake.key'\n"

    def new_client(self, service, key=None, region=REGION, endpoint=None):
        key_id, secret = (key or self.key).split(":")
        credentials = {"aws_access_key_id": key_id, "aws_secret_access_key": secret}
        # The server's checks are under test, not the client's.
        config = Config(parameter_validation=False, retries={"mode": "standard", "max_attempts": 8})
        with self.lock:
            return boto3.client(service, region, endpoint_url=endpoint or self.endpoints[1], config=config, **credentials)

    def firehose(self, name, **options):
        return DeliveryStream([self.client("firehose", endpoint=url, **options) for url in self.endpoints], name)

    def shell(self, script):
        prelude = f'aws() {{ {shlex.quote(self.aws_python)} -m awscli "$@"; }}\n'
        done = subprocess.run(["bash", "-ec", prelude + script], capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def stream(self, name):
        """Creates a Kinesis stream, and returns its ARN."""
        self.shell(f"braid stream create {name}")
        return self.kinesis.describe_stream_summary(StreamName=name)["StreamDescriptionSummary"]["StreamARN"]

    def objects(self, prefix, complete=bool):
        """The uncompressed objects by key, once their joined content is `complete`."""

        def find():
            found = {}
            for entry in self.s3.list_objects_v2(Bucket="lake", Prefix=prefix).get("Contents", []):
                body = self.s3.get_object(Bucket="lake", Key=entry["Key"])["Body"].read()
                found[entry["Key"]] = gzip.decompress(body) if entry["Key"].endswith(".gz") else body
            return complete(b"".join(found.values())) and found

        return eventually(f"objects below {prefix}", find)

    def lines(self, prefix, count):
        return sorted(b"".join(self.objects(prefix, lambda data: data.count(b"\n") >= count).values()).splitlines())
