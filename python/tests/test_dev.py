"""`braid dev` as the Kinesis of a test suite: its size, its settings, its address, and its end."""

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

import boto3
import pytest
from cluster import BOUND_S, PROGRAM, wait_for

NOTHING_BUT_NODES = ["--no-worker", "--no-gateway", "--no-console"]


def is_free(port):
    with contextlib.suppress(OSError), socket.create_server(("", port)):
        return True
    return False


def first_of_free_ports():
    """Three nodes use 23 ports from there on."""
    return next(first for first in range(23100, 24000, 30) if all(map(is_free, range(first, first + 23))))


@contextlib.contextmanager
def dev(directory, *flags, **variables):
    """Yields the document that it prints when it is ready."""
    command = [PROGRAM, "dev", "--exit-with-stdin", "-o", "json", *flags]
    environment = {**os.environ, "TMPDIR": str(directory), **variables}
    with subprocess.Popen(command, cwd=directory, env=environment, stdin=-1, stdout=-1) as process:
        try:
            yield json.loads(process.stdout.readline())
            assert process.communicate(timeout=BOUND_S)[0] == b""
            assert process.returncode == 0
        finally:
            process.kill()


def kinesis(url):
    return boto3.client(
        "kinesis", endpoint_url=url, region_name="us-east-1", aws_access_key_id="test", aws_secret_access_key="test"
    )


def test_an_empty_cluster_takes_under_100_mb_and_has_the_variables_settings(tmp_path):
    flags = [f"--port={first_of_free_ports()}", *NOTHING_BUT_NODES]
    with dev(tmp_path, *flags, BRAID_RETENTION_CEILING_HOURS="720") as ready:
        used_kib = subprocess.check_output(["du", "-sk", ready["data_dir"]]).split()[0]
        assert int(used_kib) * 1024 < 100e6
        client = kinesis(ready["kinesis_endpoint"])
        client.create_stream(StreamName="s", ShardCount=1)
        client.get_waiter("stream_exists").wait(StreamName="s", WaiterConfig={"Delay": 1})
        client.increase_stream_retention_period(StreamName="s", RetentionPeriodHours=720)

    # The same cluster, for containers. Every address of 127.0.0.0/8 reaches a port that listens on all interfaces.
    with dev(tmp_path, *flags, "--listen=0.0.0.0", "--advertise=127.0.0.2") as ready:
        client = kinesis(ready["kinesis_endpoint"].replace("127.0.0.1", "127.0.0.2"))
        summary = client.describe_stream_summary(StreamName="s")["StreamDescriptionSummary"]
        assert summary["RetentionPeriodHours"] == 720
        subprocess.run([PROGRAM, "put", "s", "hello", "--endpoint", ready["endpoints"][0]], check=True)


@pytest.mark.parametrize("mode", [[], ["--throwaway"]])
@pytest.mark.parametrize(
    ("variable", "cause"), [("BRAID_CREDENTIALS", "BRAID_CREDENTIALS"), ("BRAID_DATA_GROUPS", 'data_groups = "x"')]
)
def test_a_variable_that_cannot_be_applied_is_refused(tmp_path, mode, variable, cause):
    command = [PROGRAM, "dev", f"--port={first_of_free_ports()}", *mode]
    environment = {**os.environ, variable: "x"}
    ended = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=BOUND_S, check=False
    )
    assert (ended.returncode, cause in ended.stderr) == (2, True), ended.stderr


def test_throwaway_nodes_share_nothing_and_leave_nothing(tmp_path):
    with dev(tmp_path, "--throwaway") as first, dev(tmp_path, "--throwaway") as second:
        kinesis(first["kinesis_endpoint"]).create_stream(StreamName="s", ShardCount=1)
        assert kinesis(second["kinesis_endpoint"]).list_streams()["StreamNames"] == []
    assert list(tmp_path.iterdir()) == []


def test_the_first_call_of_each_waiter_succeeds(tmp_path):
    once = {"StreamName": "s", "WaiterConfig": {"MaxAttempts": 1}}
    with dev(tmp_path, "--throwaway", "--no-worker", BRAID_KINESIS_DESCRIBE_WAIT_MS="5000") as ready:
        client = kinesis(ready["kinesis_endpoint"])
        for _ in range(3):
            client.create_stream(StreamName="s", ShardCount=2)
            client.get_waiter("stream_exists").wait(**once)
            client.update_shard_count(StreamName="s", TargetShardCount=4, ScalingType="UNIFORM_SCALING")
            client.get_waiter("stream_exists").wait(**once)
            client.delete_stream(StreamName="s")
            client.get_waiter("stream_not_exists").wait(**once)


PARENT = """
import subprocess, sys, time
node = subprocess.Popen(sys.argv[1:], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
node.stdout.readline()
print(node.pid, flush=True)
time.sleep(600)
"""


def children(pid):
    return [
        int(child) for task in Path(f"/proc/{pid}/task").iterdir() for child in (task / "children").read_text().split()
    ]


def test_a_killed_parent_leaves_no_process_and_no_file(tmp_path):
    command = [sys.executable, "-c", PARENT, PROGRAM, "dev", "--throwaway", "--exit-with-stdin", "-o", "json"]
    with subprocess.Popen(command, cwd=tmp_path, env={**os.environ, "TMPDIR": str(tmp_path)}, stdout=-1) as parent:
        try:
            node = int(parent.stdout.readline())
            (worker,) = wait_for("the worker runs", lambda: children(node))
            handles = [os.pidfd_open(pid) for pid in (node, worker)]
        finally:
            parent.send_signal(signal.SIGKILL)
    for handle in handles:
        assert select.select([handle], [], [], BOUND_S)[0] == [handle]
        os.close(handle)
    assert list(tmp_path.iterdir()) == []
