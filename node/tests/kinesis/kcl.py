"""Runs a worker of the Kinesis Client Library and collects its output: Kcl.java."""

import collections
import os
import signal
import subprocess
import sys
import threading
import time

import amazon_kclpy

from cluster import BOUND_S

KCL_3 = os.path.join(os.path.dirname(amazon_kclpy.__file__), "jars")
KCL_2 = os.path.join(sys.prefix, "kcl2")

# A record that KCL returned: its sequence number, its place in an aggregate (0 if it was in none), its key and its
# text.
Given = collections.namedtuple("Given", "number place key text")


def java(program, *arguments, jars=KCL_3, options=()):
    """Runs a program of this directory with the jars of the SDK and of KCL."""
    command = ["java", *options, "-cp", os.path.join(jars, "*"), os.path.join(os.path.dirname(__file__), program), *arguments]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


class Worker:
    """Reads a stream from its beginning, until the `with` block ends."""

    def __init__(self, endpoint, stream, retrieval, jars=KCL_3, name="worker", key=("test", "test"), options=()):
        options = [f"-Daws.accessKeyId={key[0]}", f"-Daws.secretAccessKey={key[1]}", *options]
        self.process = java("Kcl.java", endpoint, stream, retrieval, name, jars=jars, options=options)
        # `said`: the worker's events, in order. `rest`: all other output, for a failing test.
        self.said, self.rest = [], []
        self.listener = threading.Thread(target=self.listen, daemon=True)
        self.listener.start()

    def listen(self):
        for line in self.process.stdout:
            words = line.rstrip("\n").split(" ", 5)
            if not line.startswith("shardId-"):
                self.rest.append(line)
            elif words[1] == "gives":
                self.said.append((words[0], Given(int(words[2]), int(words[3]), words[4], words[5])))
            else:
                self.said.append((words[0], " ".join(words[1:])))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def until(self, what, condition, bound_s=7 * BOUND_S):
        """Waits for `condition`. The limit is long, because KCL first creates its tables."""
        start = time.time()
        while not condition():
            assert self.process.poll() is None, f"KCL has ended: {self.words()}"
            assert time.time() - start < bound_s, f"waited {bound_s} s until {what}: {self.words()}"
            time.sleep(0.1)

    def given(self):
        """The records that KCL returned for each shard, in order."""
        found = collections.defaultdict(list)
        for shard, what in list(self.said):
            if isinstance(what, Given):
                found[shard].append(what)
        return found

    def words(self):
        """KCL's events, the number of records it returned, and its threads' stacks, which Java prints on SIGQUIT."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGQUIT)
            time.sleep(1)
        events = [it for it in self.said if not isinstance(it[1], Given)]
        counts = {shard: len(given) for shard, given in self.given().items()}
        return f"{events[-40:]}\ngiven: {counts}\n{''.join(self.rest)[-60000:]}"
