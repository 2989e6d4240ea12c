"""Prometheus evaluates the published alerts and panels on a node whose bucket fails."""

import contextlib
import json
import shutil
import subprocess
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest
from braid.v1 import braid_pb2 as v1
from cluster import free_port, wait_for
from counting import write
from mirrors.sites import Site
from tiers import TieredCluster

WATCH = Path(__file__).parents[3] / "packaging/watch"


@contextlib.contextmanager
def prometheus(directory, target):
    """Yields a function that returns a query's series."""
    address = f"127.0.0.1:{free_port()}"
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(WATCH / "alerts.yml"), str(WATCH / "worker-alerts.yml")],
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
            found = query('ALERTS{alertname=~".*(Object|Uploads|Check).*"}')
            return {series["metric"]["alertname"] for series in found}

        stream = client.stream("watched")
        stream.create()
        write(stream, range(10))
        cluster.evict(stream)
        wait_for("all is well", lambda: query("braid_object_store_up == 1") and not alerts())

        next(cluster.bucket.glob("*/*/0*")).unlink()
        with pytest.raises(subprocess.CalledProcessError):
            cluster.run("get", stream.name)
        wait_for("the loss is reported", lambda: alerts() == {"BraidObjectLost", "BraidCheckFailing"})

        cluster.bucket.rename(tmp_path / "away")
        cluster.bucket.touch()
        stream.update(local_retention=timedelta())
        write(stream, range(10))
        wait_for("the outage is reported", lambda: alerts() >= {"BraidObjectStoreDown", "BraidObjectStoreErrors"}, 300)
        wait_for("uploads lag", lambda: query("braid_object_store_upload_lag_seconds > 5"))

        panels = json.loads((WATCH / "dashboard.json").read_text())["panels"]
        targets = [target for panel in panels if "Object store" in panel["title"] for target in panel["targets"]]
        assert {bool(query(target["expr"])) for target in targets} == {True}


def test_an_old_backup_a_missing_key_and_a_single_copy_raise_alerts(tmp_path):
    metrics = f"127.0.0.1:{free_port()}"
    key = tmp_path / "cluster.key"
    flags = [f"--metrics-listen={metrics}", f"--cluster-key={key}", "--backup-max-age-hours=1"]
    cluster = TieredCluster(tmp_path, 1, flags)

    def make_key(name):
        subprocess.run([cluster.program, "cluster", "init", tmp_path / name, "--node=a=localhost"], check=True)
        shutil.copy(tmp_path / name / "cluster.key", key)

    make_key("first")
    with cluster, cluster.client() as client, prometheus(tmp_path, metrics) as query:

        def is_raised(name):
            return query(f'ALERTS{{alertname="{name}"}}')

        cluster.run("stream", "create", "secret")
        cluster.run("stream", "update", "secret", "--encrypt=on")
        wait_for("all is well", lambda: query("braid_cluster_key_missing == 0 and braid_single_copy == 0"))

        cluster_id = client.call(v1.ClusterStatusRequest(), v1.ClusterStatusResponse).cluster_id
        client.call(v1.RecordBackupRequest(cluster_id=cluster_id, age_ms=2 * 3_600_000), v1.RecordBackupResponse)
        wait_for("the backup is overdue", lambda: is_raised("BraidBackupOverdue"))

        cluster.kill(0)
        make_key("second")
        cluster.start_all()
        wait_for("the key is missed", lambda: is_raised("BraidClusterKeyMissing"))

        cluster.flags = flags[1:]
        cluster.add_node()
        wait_for("the single copy is reported", lambda: is_raised("BraidSingleCopy"))


def test_a_mirror_without_its_source_raises_an_alert(tmp_path):
    with Site(tmp_path / "first") as first, Site(tmp_path / "second") as second:
        first.create("orders")
        second.start_worker()
        second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
        with prometheus(tmp_path, second.worker_metrics) as query:
            alert = 'ALERTS{alertname="BraidMirrorLagging",name="dr"}'
            wait_for("all is well", lambda: query("braid_mirror_lag_seconds < 5") and not query(alert))
            first.kill_all()
            wait_for("the lag is reported", lambda: query(alert), 180)
