"""Roles, as boto3 and gRPC clients use them."""

import base64
import concurrent.futures
import contextlib
import hashlib
import http.client
import json
import re
import shutil
import ssl
import struct
import subprocess
import time
import urllib.parse

import boto3
import braid
import braid.kinesis
import grpc
import pytest
from botocore.exceptions import ClientError
from braid.v1 import braid_pb2 as v1
from cluster import BOUND_S, wait_for
from visitors import ACCOUNT, AUDIENCE, Provider, Site, error_code, key_of, unique

OTHER_ACCOUNT = "111122223333"
OWN_KEY = ("--partition-key", "${braid:Subject}")
AGGREGATE_MAGIC = bytes.fromhex("f3899ac2")
# A subject with one record per second is throttled at once. Only a missing limit takes this long.
THROTTLED_WITHIN_S = 15

PROVIDER = Provider()

OUTCOMES = {
    None: "stored",
    "AccessDeniedException": "denied",
    "ProvisionedThroughputExceededException": "throttled",
    "UnrecognizedClientException": "unknown key",
    grpc.StatusCode.PERMISSION_DENIED: "denied",
    grpc.StatusCode.RESOURCE_EXHAUSTED: "throttled",
    grpc.StatusCode.UNAUTHENTICATED: "unknown key",
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("roles"), 3) as started:
        yield started


@pytest.fixture
def clicks(site):
    return site.new_stream()


def set_role(site, name, *options, key=None):
    """Returns its ARN."""
    return site.run("access", "role", "set", name, *options, key=key)["arn"]


def new_role(site, stream, *options, provider=PROVIDER):
    """A role that may write to the stream, and trusts the provider."""
    rights = ["--allow", "kinesis:PutRecord*", "--stream", stream]
    return set_role(site, unique("role"), *rights, *site.trust(provider), *options)


def name_of(role):
    return role.partition(":role/")[2]


def visit(site, role, subject, provider=PROVIDER):
    """Returns the subject's key. A node may hear of a new role a moment after the command has ended."""

    def exchange():
        with contextlib.suppress(ClientError):
            return site.exchange(role, provider.token(subject))

    return key_of(wait_for(f"{subject} gets a key", exchange))


def aggregate(key, data):
    """One record in the Kinesis Producer Library's format."""
    record = bytes([0x08, 0, 0x1A, len(data)]) + data
    message = bytes([0x0A, len(key)]) + key.encode() + bytes([0x1A, len(record)]) + record
    return AGGREGATE_MAGIC + message + hashlib.md5(message).digest()


class Writer:
    """Makes single puts with one key, through one node. Each returns one of the OUTCOMES."""

    def __init__(self, site, key, stream, node=0):
        self.kinesis = site.aws("kinesis", key, node)
        self._stream = stream
        self._metadata = [("authorization", "Basic " + base64.b64encode(":".join(key).encode()).decode())]
        trusted = grpc.ssl_channel_credentials(site.credentials["ca"].read_bytes())
        self._channel = grpc.secure_channel(f"127.0.0.1:{site.ports[node]}", trusted)

    def put(self, way, *records, producer=None):
        """`records` are pairs of partition key and data. `producer` is for the gRPC calls that have one."""
        api, operation = way.split()
        if api == "kinesis":
            code = error_code(self._put_kinesis, operation, records)
        else:
            code = self.call(operation, self._request(operation, records, producer))
        return OUTCOMES.get(code, code)

    def call(self, operation, request):
        """A gRPC call without retries. Returns its status code if it fails."""
        method = self._channel.unary_unary(f"/braid.v1.Braid/{operation}")
        try:
            method(request.SerializeToString(), metadata=self._metadata, timeout=BOUND_S)
        except grpc.RpcError as error:
            return error.code()
        return None

    def _put_kinesis(self, operation, records):
        entries = [{"PartitionKey": key, "Data": data} for key, data in records]
        if operation == "PutRecord":
            (entry,) = entries
            self.kinesis.put_record(StreamName=self._stream, **entry)
        else:
            assert self.kinesis.put_records(StreamName=self._stream, Records=entries)["FailedRecordCount"] == 0

    def _request(self, operation, records, producer):
        if operation == "PutRecord":
            ((key, data),) = records
            return v1.PutRecordRequest(stream_name=self._stream, partition_key=key, data=data)
        numbers = range(1, len(records) + 1) if producer else [0] * len(records)
        if operation == "PutRecords":
            entries = [
                v1.PutRecordsRequestEntry(partition_key=key, data=data, number=number)
                for (key, data), number in zip(records, numbers)
            ]
            return v1.PutRecordsRequest(stream_name=self._stream, records=entries, producer=producer)
        encoded = [struct.pack("<xxHI", len(key.encode()), len(data)) + key.encode() + data for key, data in records]
        request = v1.AppendSlicesRequest(stream_name=self._stream, producer=producer)
        request.slices.add(shard_index=0, records=b"".join(encoded))
        if producer:
            request.numbers.extend(numbers)
        return request


BATCH_WAYS = ["kinesis PutRecords", "grpc PutRecords", "grpc AppendSlices"]
WAYS = ["kinesis PutRecord", "grpc PutRecord", *BATCH_WAYS]
PUT = WAYS[0]


def put_soon(writer, way, *records):
    """Waits until the node knows the key, and the subject's rates admit the put."""
    wait_for("the put is stored", lambda: writer.put(way, *records) == "stored", THROTTLED_WITHIN_S)


@pytest.mark.parametrize("algorithm", ["RS256", "ES256"])
def test_boto3_with_a_token_writes_under_a_role(site, clicks, monkeypatch, algorithm):
    provider = Provider(algorithm=algorithm)
    role = new_role(site, clicks, provider=provider)
    site.wait_until_known(visit(site, role, "bob", provider))
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(site.file(provider.token("auth0|ann"))))
    monkeypatch.setenv("AWS_ROLE_ARN", role)
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", site.endpoints[1])
    monkeypatch.setenv("AWS_CA_BUNDLE", site.ca)
    kinesis = boto3.Session(region_name="us-east-1").client("kinesis", endpoint_url=site.endpoints[2])

    kinesis.put_record(StreamName=clicks, PartitionKey="any", Data=b"hello")
    assert site.stored(clicks) == [("any", b"hello")]
    assert error_code(kinesis.describe_stream_summary, StreamName=clicks) == "AccessDeniedException"
    with pytest.raises(ClientError, match=re.escape(f"assumed-role/{name_of(role)}/auth0|ann is not authorized")):
        kinesis.put_record(StreamName=site.new_stream(), PartitionKey="any", Data=b"hello")


def test_expired_and_foreign_tokens_get_the_errors_of_aws(site, clicks):
    role = new_role(site, clicks)
    visit(site, role, "ann")
    now = int(time.time())
    header, claims, signature = PROVIDER.token("ann").split(".")
    unsigned = base64.urlsafe_b64encode(b'{"alg":"none"}').decode().rstrip("=")
    invalid = {
        "another issuer": PROVIDER.token("ann", iss="https://other.example.com"),
        "another audience": PROVIDER.token("ann", aud="forum"),
        "another signer with the same key id": Provider(key_id=PROVIDER.key_id).token("ann"),
        "an unknown key id": Provider().token("ann"),
        "another subject's signature": f"{header}.{PROVIDER.token('bob').split('.')[1]}.{signature}",
        "no signature": f"{unsigned}.{claims}.",
        "not valid yet": PROVIDER.token("ann", nbf=now + 600),
        "a pattern as subject": PROVIDER.token("a*"),
        "an empty subject": PROVIDER.token(""),
        "no token": "hello",
    }

    def refusal(token):
        with pytest.raises(ClientError) as raised:
            site.exchange(role, token)
        return raised.value.response["ResponseMetadata"]["HTTPStatusCode"], type(raised.value).__name__

    assert refusal(PROVIDER.token("ann", exp=now - 600)) == (400, "ExpiredTokenException")
    refusals = {what: refusal(token) for what, token in invalid.items()}
    assert refusals == dict.fromkeys(invalid, (400, "InvalidIdentityTokenException"))
    assert error_code(site.exchange, role, PROVIDER.token("ann", aud=["forum", AUDIENCE])) is None
    assert error_code(site.exchange, role + "x", PROVIDER.token("ann")) == "AccessDenied"
    assert error_code(site.exchange, role, PROVIDER.token("ann"), Policy="{}") == "ValidationError"


def test_sts_says_who_the_subject_is(site, clicks):
    role = new_role(site, clicks)
    visit(site, role, "bob")
    response = site.exchange(role, PROVIDER.token("<Zoë & co>"))
    identity = site.aws("sts", key_of(response)).get_caller_identity()
    arn = f"arn:aws:sts::{ACCOUNT}:assumed-role/{name_of(role)}/<Zoë & co>"
    assert response["SubjectFromWebIdentityToken"] == "<Zoë & co>"
    assert (response["AssumedRoleUser"]["Arn"], identity["Arn"], identity["Account"]) == (arn, arn, ACCOUNT)
    assert response["AssumedRoleUser"]["AssumedRoleId"] == identity["UserId"]
    assert identity["UserId"].endswith(":<Zoë & co>")
    assert (response["Audience"], response["Provider"]) == (AUDIENCE, PROVIDER.issuer)


def test_a_key_lasts_an_hour_at_most(site, clicks):
    role = new_role(site, clicks)
    visit(site, role, "bob")
    for options, seconds in [({}, 3600), ({"DurationSeconds": 900}, 900)]:
        before = int(time.time())
        until = site.exchange(role, PROVIDER.token("ann"), **options)["Credentials"]["Expiration"].timestamp()
        assert before - 1 <= until - seconds <= time.time() + 1
    assert error_code(site.exchange, role, PROVIDER.token("ann"), DurationSeconds=3601) == "ValidationError"


def test_new_keys_of_the_issuer_replace_the_old_ones(site, clicks):
    role = new_role(site, clicks, *OWN_KEY)
    ann = Writer(site, visit(site, role, "ann"), clicks)
    rotated = Provider()
    set_role(site, name_of(role), "--issuer-keys", site.file(rotated.keys()))
    visit(site, role, "bob", rotated)
    assert error_code(site.exchange, role, PROVIDER.token("bob")) == "InvalidIdentityToken"
    assert (ann.put(PUT, ("ann", b"")), ann.put(PUT, ("bob", b""))) == ("stored", "denied")


@pytest.mark.parametrize("way", WAYS)
def test_the_subject_is_a_policy_variable(site, way):
    prefix = unique("inbox")
    streams = {subject: site.new_stream(f"{prefix}-{subject}") for subject in ("ann", "bob")}
    key = visit(site, new_role(site, prefix + "-${braid:Subject}"), "ann")
    assert Writer(site, key, streams["ann"]).put(way, ("any", b"own")) == "stored"
    assert Writer(site, key, streams["bob"]).put(way, ("any", b"foreign")) == "denied"
    assert (site.stored(streams["ann"]), site.stored(streams["bob"])) == ([("any", b"own")], [])


@pytest.mark.parametrize("way", WAYS)
def test_a_subject_writes_only_under_its_own_partition_key(site, clicks, way):
    key = visit(site, new_role(site, clicks, *OWN_KEY), "ann")
    site.wait_until_known(key)
    # Two of the nodes forward the puts to the shard's leader.
    for node in range(3):
        ann = Writer(site, key, clicks, node)
        assert ann.put(way, ("ann", b"own")) == "stored"
        for foreign in ("bob", "anna", "an", "Ann", "*", "${braid:Subject}"):
            assert ann.put(way, (foreign, b"foreign")) == "denied", foreign
        assert ann.put(way, ("ann", aggregate("bob", b"hidden"))) == "denied"
        if way in BATCH_WAYS:
            assert ann.put(way, ("ann", b"first"), ("bob", b"between"), ("ann", b"last")) == "denied"
            assert ann.put(way, ("ann", b"first"), ("ann", aggregate("bob", b"hidden"))) == "denied"
    assert site.stored(clicks) == [("ann", b"own")] * 3


def test_a_deny_on_foreign_keys_also_rules_out_aggregates(site, clicks):
    allow = {"Effect": "Allow", "Action": "kinesis:PutRecord*", "Resource": "*"}
    deny = allow | {"Effect": "Deny", "Condition": {"StringNotLike": {"braid:PartitionKey": "${braid:Subject}/*"}}}
    role = set_role(site, unique("role"), *site.policy(allow, deny), *site.trust(PROVIDER))
    ann = Writer(site, visit(site, role, "ann"), clicks)
    for way in WAYS:
        assert ann.put(way, ("ann/phone", b"own")) == "stored"
        assert ann.put(way, ("bob/phone", b"foreign")) == "denied"
        assert ann.put(way, ("ann/phone", aggregate("bob/phone", b"hidden"))) == "denied"
    assert site.stored(clicks) == [("ann/phone", b"own")] * len(WAYS)


@pytest.mark.parametrize("options, outcome", [(OWN_KEY, "denied"), ((), "stored")], ids=["condition", "none"])
def test_a_key_condition_rules_out_producers_names(site, clicks, options, outcome):
    key = visit(site, new_role(site, clicks, *options), "ann")
    ann = Writer(site, key, clicks)
    opened = ann.call("OpenProducer", v1.OpenProducerRequest(stream_name=clicks, producer="opened"))
    assert OUTCOMES[opened] == outcome
    for way in ("grpc PutRecords", "grpc AppendSlices"):
        request = v1.OpenProducerRequest(stream_name=clicks, producer=unique("billing"))
        with site.grpc(site.admin) as client:
            epoch = client.call(request, v1.OpenProducerResponse).epoch
        assert ann.put(way, ("ann", b""), producer=v1.ProducerRun(name=request.producer, epoch=epoch)) == outcome
    braid.kinesis.exactly_once(ann.kinesis, "billing")
    for way in ("kinesis PutRecord", "kinesis PutRecords"):
        assert ann.put(way, ("ann", b"")) == outcome
    assert len(site.stored(clicks)) == (4 if outcome == "stored" else 0)


def test_a_streams_policy_does_not_lift_the_key_condition(site, clicks):
    role = new_role(site, clicks, *OWN_KEY)
    ann = Writer(site, visit(site, role, "ann"), clicks)
    arn = f"arn:aws:kinesis:us-east-1:{ACCOUNT}:stream/{clicks}"
    actions = ["kinesis:PutRecord", "kinesis:PutRecords", "kinesis:ListShards"]
    statement = {"Effect": "Allow", "Principal": {"AWS": role}, "Action": actions, "Resource": arn}
    site.aws("kinesis", site.admin).put_resource_policy(ResourceARN=arn, Policy=json.dumps({"Statement": [statement]}))
    wait_for("the policy is in force", lambda: error_code(ann.kinesis.list_shards, StreamARN=arn) is None)
    assert {way: ann.put(way, ("bob", b"foreign")) for way in WAYS} == dict.fromkeys(WAYS, "denied")


def test_a_limited_key_keeps_its_subject(site, clicks):
    key = visit(site, new_role(site, clicks, *OWN_KEY), "ann")
    limited = site.run("access", "key", "limit", "--allow", "kinesis:PutRecord", key=key)
    ann = Writer(site, (limited["id"], limited["secret"]), clicks)
    assert ann.put("kinesis PutRecord", ("ann", b"")) == "stored"
    assert ann.put("kinesis PutRecord", ("bob", b"")) == "denied"
    assert ann.put("kinesis PutRecords", ("ann", b"")) == "denied"


def test_the_python_producer_writes_under_a_role(site, clicks):
    describe = ["--allow", "kinesis:DescribeStream", "--allow", "kinesis:ListShards"]
    key = visit(site, new_role(site, clicks, *describe, *OWN_KEY, "--records-per-second", 100), "ann")
    records = [("ann", str(number).encode()) for number in range(300)]
    with site.grpc(key) as client, client.stream(clicks).producer() as producer:
        for batch in (records[:200], records[200:]):
            for record in batch:
                producer.put(*record)
            producer.flush()
    assert site.stored(clicks) == records


def test_a_throttled_subject_can_connect_with_the_command(site, clicks):
    describe = ["--allow", "kinesis:DescribeStream", "--allow", "kinesis:ListShards"]
    key = visit(site, new_role(site, clicks, *describe, *OWN_KEY, "--records-per-second", 100), "ann")
    for node in range(3):
        put_soon(Writer(site, key, clicks, node), "grpc PutRecords", *[("ann", b"")] * 400)
    ended = site.attempt("put", clicks, "last", "--key", "ann", key=key)
    assert ended.returncode == 0, ended.stderr
    assert site.stored(clicks)[1200:] == [("ann", b"last")]


@pytest.mark.parametrize("way", BATCH_WAYS)
@pytest.mark.parametrize("rate", ["--records-per-second=15", "--bytes-per-second=100"])
def test_each_subject_has_its_own_rate_on_each_node(site, clicks, way, rate):
    role = new_role(site, clicks, rate)
    key = visit(site, role, "ann")
    renewed = visit(site, role, "ann")
    # An idle subject may make one larger call. This one leaves a debt of over 30 s. The calls stay below 15.
    put_soon(Writer(site, key, clicks), way, *[("ann", bytes(100))] * 500)

    for ann in (Writer(site, key, clicks), Writer(site, renewed, clicks)):
        assert {way: ann.put(way, ("ann", b"more")) for way in WAYS} == dict.fromkeys(WAYS, "throttled")
    put_soon(Writer(site, visit(site, role, "bob"), clicks), way, ("bob", b"unaffected"))
    put_soon(Writer(site, key, clicks, node=1), way, ("ann", b"another node"))
    assert site.stored(clicks)[500:] == [("bob", b"unaffected"), ("ann", b"another node")]


def test_a_throttled_subject_learns_why_and_writes_again(site, clicks):
    role = new_role(site, clicks, "--records-per-second=10")
    ann = Writer(site, visit(site, role, "ann"), clicks)
    put_soon(ann, "kinesis PutRecords", *[("ann", b"")] * 500)
    with pytest.raises(ann.kinesis.exceptions.ProvisionedThroughputExceededException) as raised:
        ann.kinesis.put_record(StreamName=clicks, PartitionKey="ann", Data=b"")
    assert "each subject 10 records" in raised.value.response["ResponseMetadata"]["HTTPHeaders"]["x-braid-detail"]
    set_role(site, name_of(role), "--records-per-second=1000")
    put_soon(ann, PUT, ("ann", b""))


def test_other_calls_count_against_the_rate(site, clicks):
    role = new_role(site, clicks, "--allow=kinesis:ListShards", "--records-per-second=1")
    kinesis = site.aws("kinesis", visit(site, role, "ann"))
    for code in (None, "ProvisionedThroughputExceededException", None):
        wait_for(code, lambda code=code: error_code(kinesis.list_shards, StreamName=clicks) == code, THROTTLED_WITHIN_S)


def test_refused_puts_count_against_the_rate(site, clicks):
    """Each one is written to the audit log."""
    ann = Writer(site, visit(site, new_role(site, clicks, *OWN_KEY, "--records-per-second=1"), "ann"), clicks)
    for outcome in ("denied", "throttled"):
        wait_for(outcome, lambda outcome=outcome: ann.put(PUT, ("bob", b"")) == outcome, THROTTLED_WITHIN_S)


def test_token_exchanges_count_against_the_rate(site, clicks):
    """Each one is written to the audit log."""
    role = new_role(site, clicks, "--records-per-second=1")
    exchange = site.aws("sts").assume_role_with_web_identity
    parameters = {"RoleArn": role, "RoleSessionName": "tab", "WebIdentityToken": PROVIDER.token("ann")}
    wait_for("STS throttles", lambda: error_code(exchange, **parameters) == "Throttling", THROTTLED_WITHIN_S)
    visit(site, role, "bob")


def test_a_firehose_put_counts_once(site):
    name = unique("delivery")
    destination = {"RoleARN": f"arn:aws:iam::{ACCOUNT}:role/unused", "BucketARN": "arn:aws:s3:::lake"}
    admin = site.aws("firehose", site.admin)
    admin.create_delivery_stream(DeliveryStreamName=name, ExtendedS3DestinationConfiguration=destination)
    record = {"DeliveryStreamName": name, "Record": {"Data": b"hello"}}
    wait_for("the delivery takes records", lambda: error_code(admin.put_record, **record) is None)

    role = set_role(site, unique("role"), "--allow=firehose:PutRecord", "--records-per-second=1", *site.trust(PROVIDER))
    ann = site.aws("firehose", visit(site, role, "ann"))
    for code in (None, "ServiceUnavailableException"):
        wait_for(code, lambda code=code: error_code(ann.put_record, **record) == code, THROTTLED_WITHIN_S)


def may_assume(site, role):
    return site.policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Resource": role})


def admission(site, key, role, guest="guest-1"):
    """The error code of AssumeRole."""
    return error_code(site.aws("sts", key).assume_role, RoleArn=role, RoleSessionName=guest)


def test_a_backend_admits_guests(site, clicks):
    role = set_role(site, unique("guests"), "--allow=kinesis:PutRecord*", "--stream", clicks, *OWN_KEY)
    backend = site.new_user(*may_assume(site, role))
    response = site.aws("sts", backend).assume_role(RoleArn=role, RoleSessionName="guest-1")
    assert response["AssumedRoleUser"]["Arn"] == f"arn:aws:sts::{ACCOUNT}:assumed-role/{name_of(role)}/guest-1"

    guest = Writer(site, key_of(response), clicks, node=1)
    for way in WAYS:
        assert (guest.put(way, ("guest-1", b"")), guest.put(way, ("guest-2", b""))) == ("stored", "denied")
    assert Writer(site, backend, clicks).put(PUT, ("guest-1", b"")) == "denied"
    assert admission(site, backend, role, "guest-*") == "ValidationError"
    assert error_code(site.exchange, role, PROVIDER.token("guest-1")) == "AccessDenied"


def test_nobody_else_admits_guests(site, clicks):
    role = new_role(site, clicks)
    chaining = set_role(site, unique("role"), *may_assume(site, "*"), *site.trust(PROVIDER))
    limited = site.run("access", "key", "limit", "--allow", "kinesis:*")
    others = {
        "a writer": site.new_user("--allow", "kinesis:*"),
        "another role's backend": site.new_user(*may_assume(site, role + "x")),
        "another account": site.new_user(*may_assume(site, "*"), account=OTHER_ACCOUNT),
        "a limited key": (limited["id"], limited["secret"]),
        "a subject": visit(site, role, "ann"),
        "a subject whose role allows it": visit(site, chaining, "ann"),
    }
    assert {who: admission(site, key, role) for who, key in others.items()} == dict.fromkeys(others, "AccessDenied")
    assert admission(site, None, role) == "MissingAuthenticationToken"
    assert admission(site, (site.admin[0], "wrong"), role) == "SignatureDoesNotMatch"
    assert admission(site, site.admin, role) is None


def test_a_wildcard_does_not_allow_assume_role(site, clicks):
    """Otherwise, the role would take this user around its Deny."""
    role = new_role(site, clicks)
    everything = {"Effect": "Allow", "Action": "*", "Resource": "*"}
    user = site.new_user(*site.policy(everything, everything | {"Effect": "Deny", "Resource": f"*:stream/{clicks}"}))
    assert admission(site, user, role) == "AccessDenied"


def test_a_changed_policy_holds_for_issued_keys(site, clicks):
    role = new_role(site, clicks)
    ann = Writer(site, visit(site, role, "ann"), clicks)
    assert ann.put(PUT, ("bob", b"")) == "stored"
    set_role(site, name_of(role), *OWN_KEY)
    wait_for("the condition holds", lambda: ann.put(PUT, ("bob", b"")) == "denied")
    assert ann.put(PUT, ("ann", b"")) == "stored"


def test_the_keys_of_a_deleted_role_stop_also_with_a_namesake(site, clicks):
    role = new_role(site, clicks)
    key = visit(site, role, "ann")
    # Their connections stay open.
    writers = [Writer(site, key, clicks, node) for node in range(3)]
    for writer in writers:
        for way in WAYS:
            put_soon(writer, way, ("ann", b""))

    def outcomes():
        return {writer.put(way, ("ann", b"")) for writer in writers for way in WAYS}

    site.run("access", "role", "delete", name_of(role))
    wait_for("all nodes refuse the key", lambda: outcomes() == {"unknown key"})
    assert error_code(site.exchange, role, PROVIDER.token("ann")) == "AccessDenied"

    assert set_role(site, name_of(role), "--allow=kinesis:PutRecord*", *site.trust(PROVIDER)) == role
    site.wait_until_known(visit(site, role, "ann"))
    assert outcomes() == {"unknown key"}


def test_deleting_a_role_ends_its_subscriptions(site, clicks):
    role = new_role(site, clicks, "--allow=kinesis:*")
    key = visit(site, role, "ann")
    with site.grpc(key) as client, client.stream(clicks).reader() as reader:
        put_soon(Writer(site, key, clicks), PUT, ("ann", b"hello"))
        assert [record.data for record in reader.poll(BOUND_S)] == [b"hello"]
        site.run("access", "role", "delete", name_of(role))
        with pytest.raises(braid.AccessDeniedError):
            reader.poll(BOUND_S)


def test_a_second_account_has_its_own_roles(site, clicks):
    home_role = new_role(site, clicks)
    owner = site.new_user(account=OTHER_ACCOUNT)
    theirs = site.new_stream(f"{OTHER_ACCOUNT}.us-east-1/{clicks}", owner)
    provider = Provider("https://id.example.org")
    options = ["--allow=kinesis:PutRecord*", *OWN_KEY, *site.trust(provider)]
    role = set_role(site, name_of(home_role), *options, key=owner)
    assert role == home_role.replace(ACCOUNT, OTHER_ACCOUNT)

    key = visit(site, role, "ann", provider)
    assert Writer(site, key, clicks).put("kinesis PutRecord", ("ann", b"by name")) == "stored"
    assert Writer(site, key, theirs).put("grpc PutRecord", ("ann", b"by namespace")) == "stored"
    assert Writer(site, key, clicks).put("grpc PutRecord", ("ann", b"foreign")) == "denied"
    foreign = {"StreamARN": f"arn:aws:kinesis:us-east-1:{ACCOUNT}:stream/{clicks}", "PartitionKey": "ann", "Data": b""}
    assert error_code(site.aws("kinesis", key).put_record, **foreign) == "AccessDeniedException"
    assert site.stored(theirs, owner) == [("ann", b"by name"), ("ann", b"by namespace")]
    assert site.stored(clicks) == []

    assert error_code(site.exchange, home_role, provider.token("ann")) == "InvalidIdentityToken"
    assert error_code(site.exchange, role, PROVIDER.token("ann")) == "InvalidIdentityToken"
    assert (admission(site, owner, role), admission(site, owner, home_role)) == (None, "AccessDenied")
    assert [listed["arn"] for listed in site.run("access", "role", "list", key=owner)] == [role]
    for change in (["delete"], ["set", *options]):
        refused = site.attempt("access", "role", *change, f"{ACCOUNT}/{name_of(role)}", key=owner)
        assert "may not do" in refused.stderr


@pytest.mark.parametrize(
    "options, says",
    [
        ([], "needs --allow or --policy"),
        (["--allow=kinesis:PutRecordz"], "did you mean"),
        (["--allow=kinesis:PutRecord", "--issuer=https://id.example.com"], "needs --audience"),
        (["--allow=kinesis:PutRecord", "--issuer=https://id.example.com", "--audience=shop"], "oidc_issuer"),
        (["--allow=kinesis:PutRecord", "--partition-key=${braid:Subjekt}"], "unknown policy variable"),
        # What bash makes of "${braid:Subject}".
        (["--allow=kinesis:PutRecord", "--partition-key="], "single quotes"),
        (["--allow=firehose:PutRecord", *OWN_KEY], "--partition-key"),
    ],
    ids=["no rights", "action", "no audience", "no keys", "variable", "empty key", "key without puts"],
)
def test_the_command_refuses_what_could_not_work(site, options, says):
    ended = site.attempt("access", "role", "set", unique("role"), *options)
    assert ended.returncode != 0 and says in ended.stderr, ended


def test_a_role_and_its_keys_survive_a_restart_and_a_restore(tmp_path):
    with Site(tmp_path) as site:
        clicks = site.new_stream()
        role = new_role(site, clicks, *OWN_KEY, "--records-per-second=77")
        key = visit(site, role, "ann")
        roles = site.run("access", "role", "list")

        def check():
            assert site.run("access", "role", "list") == roles
            for subject, own in [("ann", key), ("bob", visit(site, role, "bob"))]:
                writer = Writer(site, own, clicks)
                put_soon(writer, PUT, (subject, b""))
                assert writer.put(PUT, ("eve", b"")) == "denied"

        site.kill(0)
        site.start_all()
        check()

        assert site.attempt("backup", "create", tmp_path / "backup").returncode == 0
        lost_key = visit(site, new_role(site, clicks), "ann")
        site.kill(0)
        shutil.rmtree(tmp_path / "files/node-1/data")
        (tmp_path / "files/node-1/data").mkdir()
        restore = [site.program, "restore", tmp_path / "backup", "--config", tmp_path / "files/node-1/node.toml"]
        subprocess.run(restore, check=True, timeout=BOUND_S)
        site.start_all()
        check()
        assert Writer(site, lost_key, clicks).put(PUT, ("ann", b"")) == "unknown key"
        assert sorted(site.stored(clicks)) == [("ann", b"")] * 2 + [("bob", b"")] * 2


def exchange_many(site, role, subjects):
    """Returns the subjects' keys. It uses one connection and no SDK, which would take most of the CPU time."""
    context = ssl.create_default_context(cafile=site.ca)
    form = urllib.parse.urlencode({"Action": "AssumeRoleWithWebIdentity", "RoleArn": role, "RoleSessionName": "tab"})
    headers = {"content-type": "application/x-www-form-urlencoded"}
    keys = {}
    connection = http.client.HTTPSConnection("127.0.0.1", site.ports[0], timeout=BOUND_S, context=context)
    with contextlib.closing(connection):
        for subject in subjects:
            connection.request("POST", "/", f"{form}&WebIdentityToken={PROVIDER.token(subject)}".encode(), headers)
            xml = connection.getresponse().read().decode()
            found = re.search("<AccessKeyId>(.*)</AccessKeyId><SecretAccessKey>(.*)</SecretAccessKey>", xml)
            assert found, xml
            keys[subject] = found.groups()
    return keys


def test_100_000_subjects_do_not_grow_the_catalog(tmp_path):
    with Site(tmp_path) as site, site.grpc(site.admin) as client:
        clicks = site.new_stream()
        role = new_role(site, clicks, *OWN_KEY)
        visit(site, role, "first")
        wait_for("the audit log has its stream", lambda: site.attempt("audit", "export").stdout)
        before = client.call(v1.ReadCatalogRequest(), v1.ReadCatalogResponse)

        subjects = [f"visitor-{number}" for number in range(100_000)]
        keys = {}
        with concurrent.futures.ThreadPoolExecutor() as threads:
            for part in threads.map(lambda first: exchange_many(site, role, subjects[first::2]), range(2)):
                keys.update(part)
        assert len({key_id for key_id, _ in keys.values()}) == 100_000
        sample = subjects[::5_000]
        for subject in sample:
            put_soon(Writer(site, keys[subject], clicks), "grpc PutRecord", (subject, b""))
        assert site.stored(clicks) == [(subject, b"") for subject in sample]

        after = client.call(v1.ReadCatalogRequest(), v1.ReadCatalogResponse)
        assert (after.revision, len(after.state)) == (before.revision, len(before.state))
