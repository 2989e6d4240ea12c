"""Writers that run throughout an upgrade, and the check of what they stored."""

import base64
import itertools
import json
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import grpc
from botocore.exceptions import BotoCoreError, ClientError
from braid.v1 import braid_pb2
from braid.v1.braid_pb2_grpc import BraidStub
from cluster import TIMEOUT_S, Cluster, has_command, wait_for

STREAM = "load"
PAUSE_S = 0.2
KEYS_PER_WRITER = 20


def grpc_call(cluster: Cluster, node: int, method: str, metadata: dict[str, str] | None = None, **fields: Any) -> Any:
    """One call to one node, without retries. `metadata` replaces the access key."""
    address, options = cluster.clients[node], [("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0)]
    if cluster.ca:
        channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(cluster.ca.read_bytes()), options)
    else:
        channel = grpc.insecure_channel(address, options)
    if metadata is None:
        metadata = {"authorization": "Basic " + base64.b64encode(cluster.key.encode()).decode()}
    with channel:
        call = getattr(BraidStub(channel), method)
        return call(getattr(braid_pb2, f"{method}Request")(**fields), metadata=list(metadata.items()), timeout=30)


class Load:
    """A writer for each API and node, which makes that node forward, and a `braid put` of each program."""

    def __init__(self, cluster: Cluster, programs: dict[str, Path]) -> None:
        self.cluster = cluster
        self.acknowledged: list[tuple[str, str]] = []  # client, record
        self.failures: list[str] = []
        self.stopping = threading.Event()
        self.turns = {(api, node): threading.Lock() for api in ("kinesis", "grpc") for node in cluster.nodes}
        pool = ThreadPoolExecutor(len(self.turns) + len(programs))
        self.writers = [pool.submit(self._write, api, node, self._put(api, node)) for api, node in self.turns]
        self.writers += [pool.submit(self._pipe, name, program) for name, program in programs.items()]

    def _records(self, writer: str) -> Iterator[tuple[str, str]]:
        for number in itertools.count():
            if self.stopping.wait(PAUSE_S):
                return
            key = f"{writer}-{number % KEYS_PER_WRITER}"
            yield key, json.dumps({"key": key, "number": number})

    def _put(self, api: str, node: int) -> Callable[[str, bytes], object]:
        if api == "grpc":
            return lambda key, data: grpc_call(
                self.cluster, node, "PutRecord", stream_name=STREAM, partition_key=key, data=data
            )
        kinesis = self.cluster.aws(node)
        return lambda key, data: kinesis.put_record(StreamName=STREAM, PartitionKey=key, Data=data)

    def _write(self, api: str, node: int, put: Callable[[str, bytes], object]) -> None:
        for key, record in self._records(f"{api}-{node}"):
            with self.turns[api, node]:
                began = datetime.now(UTC)
                try:
                    put(key, record.encode())
                    self.acknowledged.append((api, record))
                except (BotoCoreError, ClientError, grpc.RpcError) as error:
                    self.failures.append(record)
                    when = f"from {began.time()} to {datetime.now(UTC).time()} UTC"
                    print(f"FAILED: a put by {api} through node {node}, {when}:", *str(error).split())

    def _pipe(self, name: str, program: Path) -> None:
        command = [str(program), "put", STREAM, "--key-field", "key", "-o", "json"]
        if not has_command(program, "cluster", "upgrade"):
            # c133759 reports a call as unknown that a closing connection never sent. `verify` allows no duplicate.
            command.append("--retry-unknown")
        pipe, sent = subprocess.PIPE, []
        with subprocess.Popen(command, env=self.cluster.environment(), stdin=pipe, stdout=pipe, text=True) as put:
            for _, record in self._records(name):
                print(record, file=put.stdin, flush=True)
                sent.append((name, record))
            summary, _ = put.communicate(timeout=TIMEOUT_S)
        assert put.returncode == 0 and json.loads(summary)["acked"] == len(sent), f"{name}: {summary}"
        self.acknowledged.extend(sent)

    @contextmanager
    def avoiding(self, node: int) -> Iterator[None]:
        """Takes a node out of rotation, as a load balancer does. All other writers continue."""
        with ExitStack() as stack:
            for api in ("kinesis", "grpc"):
                stack.enter_context(self.turns[api, node])
            yield

    def wait_for_puts(self, count: int) -> None:
        target = len(self.acknowledged) + count
        wait_for(f"{count} more puts", lambda: len(self.acknowledged) >= target)

    def close(self) -> None:
        self.stopping.set()
        for writer in self.writers:
            writer.result()
        counts = Counter(client for client, _ in self.acknowledged)
        print(f"{len(self.failures)} puts failed, {counts.total()} were acknowledged: {dict(counts)}")

    def verify(self, stored: list[str]) -> None:
        """Asserts that `stored` has exactly the acknowledged records, once each and in order for each key."""
        expected = Counter(record for _, record in self.acknowledged)
        found = Counter(record for record in stored if record not in self.failures)
        assert found == expected, f"lost: {list(expected - found)[:5]}, unexpected: {list(found - expected)[:5]}"
        last: dict[str, int] = {}
        for record in map(json.loads, found):
            assert record["number"] > last.get(record["key"], -1), f"out of order: {record}"
            last[record["key"]] = record["number"]
