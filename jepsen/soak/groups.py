"""Two consumer groups for each stream: one of Python's members, and one of `braid tail`."""

import json
import threading

import braid

from .deployment import Deployment, Stream
from .history import Arrival
from .processes import Threads
from .reading import decode
from .writers import connect

MEMBERS = 2


class PythonGroup:
    """Its members commit each batch. A record may come again only if that commit has failed."""

    def __init__(self, stream: Stream, threads: Threads) -> None:
        self._stream = stream
        self._stopping = threads.stopping
        self._arrivals: list[Arrival] = []
        self._lock = threading.Lock()
        for nth in range(MEMBERS):
            threads.start(f"{stream.label}-member-{nth}", self._consume)

    def arrivals(self) -> list[Arrival]:
        with self._lock:
            return list(self._arrivals)

    def _consume(self) -> None:
        with (
            connect(self._stream.owner) as client,
            client.stream(self._stream.name).group("python", auto_commit=False) as member,
        ):
            while not self._stopping.is_set():
                if batch := member.poll(timeout=1):
                    self._process(member, batch)

    def _process(self, member: braid.GroupConsumer, batch: braid.Batch) -> None:
        decoded = [decode(self._stream, record.data) for record in batch]
        records = [record for record in decoded if record]
        with self._lock:
            first = len(self._arrivals)
            self._arrivals += [Arrival(record, may_repeat=True) for record in records]
        try:
            member.commit(batch)
        except braid.FencedError:
            return
        with self._lock:
            self._arrivals[first : first + len(records)] = [Arrival(record) for record in records]


class RustGroup:
    """One member, which the nemesis kills. It does not tell what it has committed, so any record may come again."""

    def __init__(self, deployment: Deployment, stream: Stream) -> None:
        self._stream = stream
        arguments = ["tail", stream.name, "--group=rust", "--from=trim-horizon", "--lines", "--timeout=10m"]
        process = deployment.add_service("consumer", stream.owner, arguments)
        self._file = process.output_file = deployment.work / f"{process.name}.jsonl"
        process.start()

    def arrivals(self) -> list[Arrival]:
        arrivals = []
        for line in self._file.read_bytes().splitlines():
            try:
                record = decode(self._stream, line)
            except json.JSONDecodeError:
                # A kill has cut the line off. It counts as lost unless it comes again.
                continue
            if record:
                arrivals.append(Arrival(record, may_repeat=True))
        return arrivals
