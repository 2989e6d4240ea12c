"""Runs a client's driver, a program that answers each JSON line with one line: `result`, or `error` and `reason`.

The drivers are driver.py and client/tests/contract/driver.rs. A request has a `call` and its arguments. Times are in
seconds, and an argument that is left out keeps the client's default. These calls open a handle of a `stream`:

    producer    exactly_once, delivery_timeout, max_buffered_bytes
    reader      name, checkpoint
    member      group, name, manual, max_poll_interval, max_batch_records, callbacks, commit_on_revoke

The other calls name a `handle`. Record N has the key `key-(N mod keys)`, and N as its data, padded to `size` bytes.

    queue       first, end, keys, size    puts these records with a delivery callback, and waits only for room
    put         number, keys, size, timeout    returns the record's outcome: "acked", "refused" or "unknown"
    flush       timeout    returns whether all records have an outcome
    outcomes    returns what the delivery callbacks have reported: pairs of a number and an outcome
    poll        timeout    returns a batch (shard, numbers, missed), or null
    checkpoint
    commit      commits all that `poll` has returned
    events      returns what the rebalance callbacks have reported: pairs of "assign" or "revoke", and shard ids
    close       timeout, for a producer
"""

import json
import os
import queue
import subprocess
import sys
import threading
import time
from pathlib import Path

from cluster import BOUND_S

CLIENTS = ["python", "rust"]
KEYS = 50

# How long a call may outlast its timeout on a busy machine. Below the 10 s of a request, which would end it anyway.
SLACK_S = 6


class CallError(Exception):
    def __init__(self, response):
        super().__init__(response["error"])
        self.reason = response["reason"]


class Driver:
    def __init__(self, client, cluster, key_file=None):
        environment = {**os.environ, "BRAID_ENDPOINT": ",".join(cluster.endpoints)}
        if key_file:
            environment.update(BRAID_CA=str(cluster.credentials["ca"]), BRAID_KEY_FILE=str(key_file))
        if client == "rust":
            command = [os.environ["RUST_CONTRACT_DRIVER"]]
        else:
            command = [sys.executable, Path(__file__).with_name("driver.py")]
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, text=True, bufsize=1
        )
        self._lines = queue.SimpleQueue()
        threading.Thread(target=self._read, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.kill()

    def kill(self):
        self._process.kill()
        self._process.wait()
        self._process.stdin.close()

    def producer(self, stream, **options):
        return Producer(self, "producer", stream, options)

    def reader(self, stream, **options):
        return Consumer(self, "reader", stream, options)

    def member(self, stream, group="billing", **options):
        return Consumer(self, "member", stream, {"group": group, **options})

    def call(self, call, **arguments):
        self.send(call, **arguments)
        return self.receive(arguments["timeout"] + SLACK_S if "timeout" in arguments else BOUND_S)

    def send(self, call, **arguments):
        print(json.dumps({"call": call, **arguments}), file=self._process.stdin)

    def receive(self, bound_s=BOUND_S):
        try:
            line = self._lines.get(timeout=bound_s)
        except queue.Empty:
            raise AssertionError(f"the call has not returned in {bound_s} s") from None
        assert line is not None, "the driver has ended"
        response = json.loads(line)
        if "error" in response:
            raise CallError(response)
        return response["result"]

    def _read(self):
        with self._process.stdout as lines:
            for line in lines:
                self._lines.put(line)
        self._lines.put(None)


class Handle:
    def __init__(self, driver, kind, stream, options):
        self.driver = driver
        self._index = driver.call(kind, stream=stream.name, **options)

    def call(self, call, **arguments):
        return self.driver.call(call, handle=self._index, **arguments)


class Producer(Handle):
    def start_queueing(self, numbers, keys=KEYS, size=0):
        """Does not wait: `driver.receive` does."""
        self.driver.send("queue", handle=self._index, first=numbers.start, end=numbers.stop, keys=keys, size=size)

    def queue(self, numbers, **shape):
        self.start_queueing(numbers, **shape)
        self.driver.receive()

    def put(self, number, timeout, size=0):
        return self.call("put", number=number, keys=KEYS, size=size, timeout=timeout)

    def assert_acked(self, numbers):
        """Flushes. By then, each record's callback must have reported its acknowledgement, once."""
        assert self.call("flush")
        assert sorted(self.call("outcomes")) == [[number, "acked"] for number in numbers]


class Consumer(Handle):
    def poll(self, timeout=BOUND_S):
        return self.call("poll", timeout=timeout)

    def start_polling(self):
        """Does not wait: `driver.receive` does."""
        self.driver.send("poll", handle=self._index, timeout=BOUND_S)

    def take(self, count):
        """Polls until it has `count` different records. Returns all numbers, in the order of their arrival."""
        numbers, deadline = [], time.monotonic() + BOUND_S
        while len(set(numbers)) < count:
            batch = self.poll(max(0, deadline - time.monotonic()))
            assert batch is not None, f"got {len(set(numbers))} of {count} records"
            assert batch["missed"] == 0
            numbers += batch["numbers"]
        return numbers

    def shards(self, event):
        """The shards that the callback for `event` has named so far."""
        return sorted(shard for name, shards in self.call("events") if name == event for shard in shards)
