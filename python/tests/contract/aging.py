"""A node whose records have outlived their retention, and the consumers that had begun to read them."""

import subprocess
from datetime import timedelta
from pathlib import Path

from clients import Driver
from counting import write


def begin_to_read(cluster, stream, name):
    """Leaves a commit after 10 of 15 records, and a group without a commit. Returns a checkpoint after 10."""
    stream.create(retention=timedelta(hours=1))
    write(stream, range(10))
    with Driver(name, cluster) as driver:
        reader = driver.reader(stream)
        committing = driver.member(stream, "commits")
        silent = driver.member(stream, "never-commits", manual=True)
        for consumer in (reader, committing, silent):
            consumer.take(10)
        checkpoint = reader.call("checkpoint")
        committing.call("commit")
        for consumer in (reader, committing, silent):
            consumer.call("close")
    write(stream, range(10, 15))
    return checkpoint


def restart_hours_later(cluster):
    """Retention is at least an hour, so the node restarts with its clock set forward."""
    library = cluster.directory / "later.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).parents[1] / "spark/later.c"], check=True)
    cluster.kill(0)
    cluster.start_all({"LD_PRELOAD": str(library)})
