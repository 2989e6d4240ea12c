"""One alert from its creation to its deletion. The suite `alerts` has the other destinations, and faults."""

import base64
import json
import os
import subprocess

import pytest
from cluster import BOUND_S, Cluster, wait_for
from pipelines import put
from receivers import transitions, webhook
from standardwebhooks import Webhook

SECRET = "whsec_" + base64.b64encode(b"thirty-two bytes for the webhook").decode()


class NodeWithSecrets(Cluster):
    def _settings(self, node):
        return [*super()._settings(node), f"--cluster-key={self.directory}/key"]


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "key").write_bytes(base64.b64encode(os.urandom(32)))
    with NodeWithSecrets(tmp_path, nodes=1) as started:
        yield started


def test_a_key_fires_once_and_resolves_once(cluster, client, cli, stream, replace_worker, tmp_path, monkeypatch):
    def findings():
        done = subprocess.run(cluster.command("doctor", "-ojson"), capture_output=True, timeout=BOUND_S, check=False)
        return [finding["what"] for finding in json.loads(done.stdout)["findings"]]

    def accepted():
        payloads = [Webhook(SECRET).verify(sent.body, sent.headers) for sent in hook.requests if sent.status == 200]
        return [alert for payload in payloads for alert in payload["alerts"]]

    monkeypatch.setenv("SECRET", SECRET)
    (tmp_path / "worker.toml").write_text('hosts = ["127.0.0.1"]')
    replace_worker()
    with webhook() as hook:
        hook.status = 500
        flags = ["--by=device", "--when=temp > 30", f"--to={hook.url}", "--signing-secret-env=SECRET", "--no-wait"]
        cli("alert", "create", "hot", "--stream", stream.name, "--label=severity=page", *flags)
        readings = ['"temp": 20', '"other": 1', '"temp": NaN', '"temp": 35', '"temp": null', '"temp": 60.5']
        put(stream, [f'{{"device": 7, {reading}}}' for reading in readings])

        wait_for("a finding", lambda: any("Alert hot" in text and "500" in text for text in findings()))
        [listed] = cli("alert", "list", "--stream", stream.name)[0]
        assert [(key["key"], key["value"]) for key in listed["firing"]] == [({"device": "7"}, 35)]
        hook.status = 200
        wait_for("the notification", accepted)
        assert len({sent.headers["webhook-id"] for sent in hook.requests}) == 1

        put(stream, [{"device": 7, "temp": 21}])
        wait_for("the second one", lambda: len(accepted()) == 2)
        fired, resolved = accepted()

    written = transitions(client, stream, "hot")
    assert [(row["state"], row["value"]) for row in written] == [("firing", 35), ("resolved", 21)]
    assert fired["labels"] == {"alertname": "hot", "stream": stream.name, "device": "7", "severity": "page"}
    assert (fired["status"], resolved["status"]) == ("firing", "resolved")
    assert (resolved["startsAt"], resolved["endsAt"]) == (written[0]["time"], written[1]["time"])
    assert [row["time"] for row in cli("alert", "test", "hot")] == [row["time"] for row in written]
    assert [row["value"] for row in cli("alert", "test", "hot", "--when=temp > 40")] == [60.5, 21]
    assert cli("alert", "delete", "hot")[0]["deleted"]
