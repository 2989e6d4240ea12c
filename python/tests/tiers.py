"""Nodes with a directory as their object store."""

import json
import subprocess
from datetime import timedelta

from cluster import BOUND_S, Cluster, wait_for


class TieredCluster(Cluster):
    def __init__(self, directory, nodes=3, flags=()):
        super().__init__(directory, nodes)
        self.bucket, self.flags = directory / "bucket", flags
        self.bucket.mkdir()

    def run(self, *arguments):
        return subprocess.check_output(self.command(*arguments), text=True, timeout=BOUND_S)

    def storage(self, stream):
        return json.loads(self.run("stream", "describe", stream.name, "-o", "json"))["storage"]

    def findings(self):
        """The doctor's, without the notes."""
        doctor = subprocess.run(self.command("doctor", "-o", "json"), stdout=subprocess.PIPE, check=False)
        return [finding for finding in json.loads(doctor.stdout)["findings"] if finding["urgency"] != "note"]

    def evict(self, stream):
        """Returns when the stream's records are only in the bucket. Later ones stay on the disks."""
        stream.update(local_retention=timedelta())
        wait_for("all is evicted", lambda: self.storage(stream).items() >= {("complete", True), ("local_bytes", 0)})
        stream.update(local_retention=timedelta(hours=1))

    def _settings(self, node):
        return [*super()._settings(node), f"--object-store={self.bucket.as_uri()}", *self.flags]
