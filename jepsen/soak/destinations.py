"""Creates the destinations of each stream, and collects their histories with the guarantee that the manual gives each."""

import math
import time

from . import reading
from .deployment import TENANT, Deployment, Stream
from .groups import PythonGroup, RustGroup
from .history import Arrival, Destination, History, Record
from .processes import Threads, wait_for
from .servers import BUCKET
from .writers import SHOP

WAREHOUSE = "warehouse"


class Destinations:
    def __init__(self, deployment: Deployment, consumers: Threads) -> None:
        self._deployment = deployment
        self._plan = deployment.plan
        self._consumers = consumers
        self._groups: dict[str, tuple[PythonGroup, RustGroup]] = {}
        self._has_new_kinds = False

    def create(self) -> None:
        for stream in self._deployment.streams:
            if self._plan.has("groups"):
                self._groups[stream.label] = (PythonGroup(stream, self._consumers), RustGroup(self._deployment, stream))
            if self._plan.has("iceberg"):
                self._create_lake(stream)
        if self._deployment.is_upgraded:
            self.create_new_kinds()

    def create_new_kinds(self) -> None:
        """Creates the kinds of destinations that release 0.2.0 lacks."""
        if self._plan.has("mirror"):
            self._deployment.start_second_site()
        for stream in self._deployment.streams:
            if self._plan.has("mirror"):
                self._create_mirror(stream)
            if self._plan.has("alert"):
                self._create_alert(stream)
            if self._plan.has("copy") and stream.has_changes:
                self._create_copy(stream)
        self._has_new_kinds = True

    def histories(self) -> list[History]:
        histories = []
        for stream in self._deployment.streams:
            contents = stream_contents(stream)
            histories.append(History(stream.ledger, contents, self._read_destinations(stream, contents)))
            if stream.has_changes and self._has_new_kinds and self._plan.has("copy"):
                histories.append(History(stream.ledger, self._table(SHOP), [self._table(WAREHOUSE)]))
        return histories

    def _create_lake(self, stream: Stream) -> None:
        flags = ["--stream", stream.name, "--to", lake(stream), "--format=iceberg", "--every=5s", "--keep-snapshots=2m"]
        stream.owner.create("delivery", stream.resource("lake"), *flags)

    def _create_mirror(self, stream: Stream) -> None:
        source = stream.owner
        remote = ["--from", ",".join(source.endpoints), "--remote-ca", source.ca, "--remote-key-file", source.key_file]
        second = self._deployment.second
        user = second.add_account(TENANT) if stream.namespace else second.cli
        stream.mirror_owner = user
        user.once("mirror", "create", stream.resource("mirror"), "--stream", stream.name, *remote)

    def _create_alert(self, stream: Stream) -> None:
        row = '"after".' if stream.has_changes else ""
        key = "after.key" if stream.has_changes else "key"
        name = stream.resource("odd")
        condition = ["--by", key, "--when", f"{row}n % 2 = 1", "--value", f"{row}n"]
        url = f"{self._deployment.webhook.url}/{stream.label}"
        stream.owner.create("alert", name, "--stream", stream.name, *condition, "--to", url)
        wait_for(f"{name} runs", lambda: stream.owner.ask("alert", "describe", name)["state"] == "running")
        stream.sent_before_alert = stream.ledger.sent_before(math.inf)

    def _create_copy(self, stream: Stream) -> None:
        postgres = self._deployment.postgres
        with self._deployment.postgres_turn:
            postgres.execute("postgres", f"CREATE DATABASE {WAREHOUSE}")
            self._deployment.create_stream(stream.owner, SHOP, stream.is_encrypted, "--shards=2")
            flags = ["--from", postgres.url(SHOP), "--table=public.*", "--copy-to", postgres.url(WAREHOUSE)]
            stream.owner.create("source", SHOP, "--stream", SHOP, *flags, "--password-env=PGPASSWORD")

    def _read_destinations(self, stream: Stream, contents: Destination) -> list[Destination]:
        deployment = self._deployment
        found = []
        if self._plan.has("groups"):
            python, rust = self._groups[stream.label]
            found.append(Destination(f"{stream.label}: Python's group", python.arrivals()))
            found.append(Destination(f"{stream.label}: Rust's group", rust.arrivals()))
        if self._plan.has("iceberg"):
            rows = reading.iceberg_arrivals(deployment, stream, lake(stream))
            found.append(Destination(f"{stream.label}: Iceberg", rows, is_ordered=False))
        if self._has_new_kinds and self._plan.has("alert"):
            unread = before_first_firing(stream, contents)
            for name, arrivals in (
                ("alert", reading.transition_arrivals(stream)),
                ("webhook", reading.notification_arrivals(deployment, stream)),
            ):
                found.append(Destination(f"{stream.label}: {name}", arrivals, has_transitions=True, may_lack=unread))
        if stream.mirror_owner:
            copies = reading.stream_arrivals(stream.mirror_owner, stream)
            # The mirror has the stream's own duplicates, and no others.
            arrivals = [arrival._replace(may_repeat=False) for arrival in copies]
            found.append(
                Destination(f"{stream.label}: mirror", arrivals, keeps_positions=True, may_lack=expired(stream))
            )
        return found

    def _table(self, database: str) -> Destination:
        rows = self._deployment.postgres.rows(database, "public.entries")
        arrivals = [Arrival(Record.from_fields(row)) for row in rows]
        return Destination(f"database {database}", arrivals, is_ordered=False)


def stream_contents(stream: Stream) -> Destination:
    arrivals = reading.stream_arrivals(stream.owner, stream)
    return Destination(f"{stream.label}: stream", arrivals, may_lack=expired(stream))


def expired(stream: Stream) -> frozenset[Record]:
    return stream.ledger.sent_before(time.time() - stream.retention_s)


def before_first_firing(stream: Stream, contents: Destination) -> frozenset[Record]:
    """A new alert takes each key for resolved. So an even record that is the first that it reads causes nothing."""
    earlier = stream.sent_before_alert
    keys = {record.key for record in earlier}
    first_read: dict[str, Record] = {}
    for arrival in contents.arrivals:
        if arrival.record.key in keys and arrival.record not in earlier:
            first_read.setdefault(arrival.record.key, arrival.record)
    return earlier | frozenset(first_read.values())


def lake(stream: Stream) -> str:
    return f"s3://{BUCKET}/tables/{stream.label}"
