"""Prometheus evaluates the published alerts and panels on a node whose bucket fails."""

import contextlib
import json
import subprocess
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest
from cluster import free_port, wait_for
from counting import write
from tiers import TieredCluster

WATCH = Path(__file__).parents[3] / "packaging/watch"


@contextlib.contextmanager
def prometheus(directory, target):
    """Yields a function that returns a query's series."""
    address = f"127.0.0.1:{free_port()}"
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(WATCH / "alerts.yml")],
        "scrape_configs": [{"job_name": "braid", "static_configs": [{"targets": [target]}]}],
    }
    (directory / "prometheus.yml").write_text(json.dumps(config))
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={address}"]

    def query(text):
        assert server.poll() is None
        with (
            contextlib.suppress(OSError),
            urlopen(f"http://{address}/api/v1/query?{urlencode({'query': text})}") as page,
        ):
            return json.load(page)["data"]["result"]

    with subprocess.Popen(["prometheus", *flags], cwd=directory) as server:
        try:
            yield query
        finally:
            server.kill()


def test_a_lost_object_and_an_outage_raise_alerts(tmp_path):
    metrics = f"127.0.0.1:{free_port()}"
    cluster = TieredCluster(tmp_path, 1, [f"--metrics-listen={metrics}"])
    with cluster, cluster.client() as client, prometheus(tmp_path, metrics) as query:

        def alerts():
            """Pending or firing."""
            return {series["metric"]["alertname"] for series in query('ALERTS{alertname=~".*(Object|Uploads).*"}')}

        stream = client.stream("watched")
        stream.create()
        write(stream, range(10))
        cluster.evict(stream)
        wait_for("all is well", lambda: query("braid_object_store_up == 1") and not alerts())

        next(cluster.bucket.glob("*/*/0*")).unlink()
        with pytest.raises(subprocess.CalledProcessError):
            cluster.run("get", stream.name)
        wait_for("the loss is reported", lambda: alerts() == {"BraidObjectLost"})

        cluster.bucket.rename(tmp_path / "away")
        cluster.bucket.touch()
        stream.update(local_retention=timedelta())
        write(stream, range(10))
        wait_for("the outage is reported", lambda: alerts() >= {"BraidObjectStoreDown", "BraidObjectStoreErrors"}, 300)
        wait_for("uploads lag", lambda: query("braid_object_store_upload_lag_seconds > 5"))

        panels = json.loads((WATCH / "dashboard.json").read_text())["panels"]
        targets = [target for panel in panels if "Object store" in panel["title"] for target in panel["targets"]]
        assert {bool(query(target["expr"])) for target in targets} == {True}
