"""Creates, fills and deletes other streams. Their bytes fill the segments that the Raft groups must free again."""

import hashlib
import itertools
from collections import deque

from .cli import NOT_FOUND, Cli
from .deployment import Deployment
from .history import Violation

PAUSE_S = 10
# If the nodes freed nothing, this would exceed the growth that `health.check_levels` allows.
FILE_BYTES = 12 << 20

# Names come again, so a new stream may meet what its namesake has left behind.
NAMES = 5
LIVE_STREAMS = 3


class Churn:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._rng = deployment.plan.rng("churn")
        self._numbers = itertools.count()
        # The owner, the name and the digest of each stream.
        self._live: deque[tuple[Cli, str, bytes]] = deque()
        self.deleted = 0

    def step(self) -> None:
        self._create()
        if len(self._live) > LIVE_STREAMS:
            self._read_and_delete(*self._live.popleft())

    def _create(self) -> None:
        neighbor = self._rng.choice(self._deployment.streams)
        owner = neighbor.owner
        nth = next(self._numbers)
        name = f"{neighbor.namespace}churn-{nth % NAMES}"
        flags = [f"--shards={self._rng.randint(1, 3)}", "--write-rate=8MiB", "--read-rate=8MiB"]
        self._deployment.create_stream(owner, name, self._deployment.encrypts(nth), *flags)
        contents = self._rng.randbytes(FILE_BYTES)
        file = self._deployment.work / "churn.bin"
        file.write_bytes(contents)
        owner.run("put", name, "--file", file, "--chunk-bytes=128KiB", "--retry-unknown")
        self._live.append((owner, name, hashlib.sha256(contents).digest()))

    def _read_and_delete(self, owner: Cli, name: str, digest: bytes) -> None:
        copy = self._deployment.work / "churn-copy.bin"
        copy.unlink(missing_ok=True)
        owner.run("get", name, "--file=churn.bin", "--out", copy)
        if hashlib.sha256(copy.read_bytes()).digest() != digest:
            self._deployment.violations.append(Violation("corrupt", name, "its file has changed"))

        def is_gone() -> bool:
            return owner.attempt("stream", "describe", name).returncode == NOT_FOUND

        owner.run("stream", "delete", name, "--yes", is_done=is_gone)
        self.deleted += 1
