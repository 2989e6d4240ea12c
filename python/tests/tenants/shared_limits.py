"""The limits that all accounts share, each with the calls that take a piece of it, use that, and give it back."""

import contextlib
import gzip
import itertools
import json
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import botocore.exceptions
import grpc
from accounts import RefusedError, refusal
from braid.v1 import braid_pb2 as v1
from cluster import BOUND_S, wait_for

KIB = 1 << 10
MIB = 1 << 20
CALLS_AT_ONCE = 16
SHARD = "shardId-000000000000"
OLDEST = v1.StartingPosition(type=v1.SHARD_ITERATOR_TYPE_TRIM_HORIZON)
POLICY = json.dumps({"Statement": [{"Effect": "Allow", "Action": "kinesis:PutRecord", "Resource": "*"}]})


def at_once(action, items):
    with ThreadPoolExecutor(CALLS_AT_ONCE) as pool:
        return list(pool.map(action, items))


@contextlib.contextmanager
def refusals_of_aws():
    try:
        yield
    except botocore.exceptions.ClientError as error:
        raise RefusedError(str(error)) from None


def change_access(account, **change):
    return account.call(v1.ChangeAccessRequest(**change))


def heartbeat(account, group):
    request = v1.ConsumerGroupHeartbeatRequest(
        stream_name=account.name("events"), group_name=group, member="m", starting_position=OLDEST, session_ms=600_000
    )
    return account.call(request)


class Holder:
    """What one account holds of a limit: numbered pieces of one size."""

    unit = None
    most = None
    size = 1
    # The limit's name in `braid access quota`, if it is the catalog's.
    label = None
    # A test fills a limit of thousands of catalog entries only to a little above the share.
    is_large = False
    # Whether an account above its share may take again what it has just given back.
    can_retake = False

    def __init__(self, account):
        self.account = account
        self.held = []
        self.returned = set()

    def prepare(self, count):
        """Creates what the first `count` pieces need."""

    def add(self, count=1):
        """Tries to add this many pieces at once, first those that it has given back. Returns the errors."""
        known = self.returned.union(self.held)
        new = (number for number in itertools.count() if number not in known)
        numbers = list(itertools.islice(itertools.chain(self.returned.difference(self.held), new), count))
        errors = at_once(lambda number: refusal(self.take, number), numbers)
        self.held += [number for number, error in zip(numbers, errors) if error is None]
        return [error for error in errors if error is not None]

    def remove(self):
        number = self.held.pop()
        self.returned.add(number)
        self.give_back(number)

    def refusal_text(self):
        return f"{self.unit}, and its share is"

    def doctor_text(self):
        return f"{self.unit} of account {self.account.number}"


class Streams(Holder):
    unit, most, label, is_large = "streams", 10_000, "streams", True

    def take(self, number):
        self.account.call(v1.CreateStreamRequest(stream_name=self.account.name(f"s{number}"), shard_count=1))

    def use(self, number):
        put = v1.PutRecordRequest(stream_name=self.account.name(f"s{number}"), partition_key="k", data=b"x")
        self.account.call(put)

    def give_back(self, number):
        self.account.call(v1.DeleteStreamRequest(stream_name=self.account.name(f"s{number}")))


class Deliveries(Holder):
    unit, most, label = "deliveries, triggers and queries", 250, "resources"

    def prepare(self, count):
        self.account.create_stream("events")

    def take(self, number):
        flags = ["--stream", self.account.name("events"), "--to", f"file://{self.account.node.directory}/lake/{number}"]
        self.account.cli("delivery", "create", self.account.name(f"d{number}"), *flags, "--no-wait")

    def use(self, number):
        self.account.call(v1.PauseResourceRequest(kind="delivery", name=self.account.name(f"d{number}")))

    def give_back(self, number):
        self.account.call(v1.DeleteResourceRequest(kind="delivery", name=self.account.name(f"d{number}")))


class Users(Holder):
    unit, most, label, is_large = "users", 5_000, "users", True

    def take(self, number):
        change_access(self.account, put_user={"name": f"u{number}"})

    def use(self, number):
        change_access(self.account, put_user={"name": f"u{number}", "policy": POLICY})
        change_access(self.account, create_key={"user": f"u{number}"})

    def give_back(self, number):
        change_access(self.account, delete_user={"name": f"u{number}"})


class Roles(Holder):
    unit, most, label = "roles", 500, "roles"

    def take(self, number):
        change_access(self.account, put_role={"name": f"r{number}", "policy": POLICY})

    def use(self, number):
        change_access(self.account, put_role={"name": f"r{number}", "policy": POLICY, "records_per_s": 5})

    def give_back(self, number):
        change_access(self.account, delete_role={"name": f"r{number}"})


class AccountSettings(Holder):
    """An account has settings in each region that it signs for. A boto3 client for each region would take minutes."""

    unit, most, label, is_large = "regions with account settings", 10_000, "account_settings", True
    # The catalog never forgets a region's settings.
    can_retake = True

    def take(self, number):
        self._commit(number, "ENABLED")

    use = take

    def give_back(self, number):
        self._commit(number, "DISABLED")

    def _commit(self, number, status):
        url = f"http://{self.account.node.endpoints[0]}/"
        body = json.dumps({"MinimumThroughputBillingCommitment": {"Status": status}}).encode()
        headers = {
            "X-Amz-Target": "Kinesis_20131202.UpdateAccountSettings",
            "Content-Type": "application/x-amz-json-1.1",
        }
        request = botocore.awsrequest.AWSRequest("POST", url, headers, body)
        credentials = botocore.credentials.Credentials(*self.account.key.split(":"))
        botocore.auth.SigV4Auth(credentials, "kinesis", f"region-{number}").add_auth(request)
        try:
            urllib.request.urlopen(urllib.request.Request(url, body, dict(request.headers)), timeout=BOUND_S).close()
        except urllib.error.HTTPError as error:
            raise RefusedError(error.read().decode()) from None


class Documents(Holder):
    kind = None
    most, is_large = 10_000, True

    def body(self):
        raise NotImplementedError

    def take(self, number):
        self.account.call(v1.ChangeDocumentRequest(**self._key(number), body=self.body()))

    def use(self, number):
        self.account.call(v1.GetDocumentRequest(**self._key(number)))
        # A retry of the last change.
        self.take(number)

    def give_back(self, number):
        revision = self.account.call(v1.GetDocumentRequest(**self._key(number))).versions[-1].revision
        self.account.call(v1.ChangeDocumentRequest(**self._key(number), if_revision=revision))

    def _key(self, number):
        return {"kind": self.kind, "name": self.account.name(f"s{number}")}


class Schemas(Documents):
    unit, kind, label = "schemas", "schema", "schemas"

    def prepare(self, count):
        assert Streams(self.account).add(count) == []

    def body(self):
        return b'{"columns": "a bigint"}'.ljust(self.size)


class References(Documents):
    unit, kind, label = "reference tables", "reference", "references"

    def body(self):
        # Without compression, gzip adds 18 bytes, and 5 for each block.
        rows = b'{"columns": "a bigint"}\n{"a": 1}'.ljust(self.size - 23)
        return gzip.compress(rows, compresslevel=0, mtime=0)


class Dashboards(Documents):
    unit, kind, label = "dashboards", "dashboard", "dashboards"

    def body(self):
        return b'{"braid_dashboard": 1, "range_s": 60, "charts": []}'.ljust(self.size)


class SchemaBytes(Schemas):
    unit, most, size, label, is_large = "bytes of schemas", 16 * MIB, 64 * KIB, "schema_bytes", False


class ReferenceBytes(References):
    unit, most, size, label, is_large = "bytes of reference tables", 16 * MIB, 32 * KIB, "reference_bytes", False


class DashboardBytes(Dashboards):
    unit, most, size, label, is_large = "bytes of dashboards", 16 * MIB, 256 * KIB, "dashboard_bytes", False


class ConsumerGroups(Holder):
    unit, most = "consumer groups", 1_000

    def prepare(self, count):
        self.account.create_stream("events")

    def take(self, number):
        heartbeat(self.account, f"g{number}")

    def use(self, number):
        wait_for("the member holds the shard", lambda: heartbeat(self.account, f"g{number}").leases)

    def give_back(self, number):
        group = {"stream_name": self.account.name("events"), "group_name": f"g{number}"}
        self.account.call(v1.ChangeConsumerGroupRequest(**group, delete=True, force=True))


class CommitMetadata(Holder):
    """A piece is the metadata of one shard in one consumer group."""

    unit, most, size = "bytes of commit metadata", 32 * MIB, 8 * KIB
    shards = 64

    def prepare(self, count):
        self.account.create_stream("events", self.shards)
        groups = [f"g{number}" for number in range(count // self.shards + 1)]
        self._leases = [lease for leases in at_once(self._join, groups) for lease in leases]
        self._commit_numbers = itertools.count(1)

    def take(self, number):
        self._commit(number, self.size)

    def use(self, number):
        self._commit(number, self.size)
        self._commit(number, self.size - 1)

    def give_back(self, number):
        self._commit(number, 0)

    def _join(self, group):
        wait_for("the member holds all shards", lambda: len(heartbeat(self.account, group).leases) == self.shards)
        return [(group, lease) for lease in heartbeat(self.account, group).leases]

    def _commit(self, number, length):
        group, lease = self._leases[number]
        request = v1.CommitLeaseRequest(
            stream_name=self.account.name("events"),
            group_name=group,
            member="m",
            shard_id=lease.shard_id,
            epoch=lease.epoch,
            commit_number=next(self._commit_numbers),
            metadata=bytes(length),
        )
        self.account.call(request)


class Subscriptions(Holder):
    # The node's `max_subscriptions`.
    unit, most = "subscriptions", 20
    can_retake = True

    def prepare(self, count):
        self.account.create_stream("events")
        self.account.call(v1.PutRecordRequest(stream_name=self.account.name("events"), partition_key="k", data=b"x"))
        self._calls = {}

    def take(self, number):
        subscribe = self.account.node.channel.unary_stream(
            "/braid.v1.Braid/SubscribeToShard",
            v1.SubscribeToShardRequest.SerializeToString,
            v1.SubscribeToShardEvent.FromString,
        )
        stream = self.account.name("events")
        request = v1.SubscribeToShardRequest(stream_name=stream, shard_id=SHARD, starting_position=OLDEST)
        self._calls[number] = subscribe(request, metadata=self.account.metadata)
        try:
            next(self._calls[number])
        except grpc.RpcError as error:
            raise RefusedError(error.details(), error.code()) from None

    def use(self, number):
        # Every subscription ends after five minutes, and its reader makes the next.
        self.give_back(number)
        wait_for("the subscription is renewed", lambda: refusal(self.take, number) is None, bound_s=20)

    def give_back(self, number):
        self._calls.pop(number).cancel()


class LeaseTables(Holder):
    most = 1_000

    def prepare(self, count):
        self._dynamodb = self.account.aws("dynamodb")

    def take(self, number):
        with refusals_of_aws():
            self._dynamodb.create_table(
                TableName=f"table-{number}",
                KeySchema=[{"AttributeName": "leaseKey", "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": "leaseKey", "AttributeType": "S"}],
                BillingMode="PAY_PER_REQUEST",
            )

    def use(self, number):
        self._dynamodb.put_item(TableName=f"table-{number}", Item={"leaseKey": {"S": SHARD}})

    def give_back(self, number):
        self._dynamodb.delete_table(TableName=f"table-{number}")

    def refusal_text(self):
        return f"account {self.account.number}"

    doctor_text = refusal_text


class LeaseBytes(Holder):
    """The size leaves out the item's key."""

    most, size = 64 * MIB, 63 * KIB

    def prepare(self, count):
        tables = LeaseTables(self.account)
        tables.prepare(1)
        assert tables.add() == []
        self._dynamodb = self.account.aws("dynamodb")

    def take(self, number):
        item = {"leaseKey": {"S": str(number)}, "checkpoint": {"S": "x" * self.size}}
        with refusals_of_aws():
            self._dynamodb.put_item(TableName="table-0", Item=item)
