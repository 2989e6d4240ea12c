"""The library `standardwebhooks` accepts the signed requests of triggers and HTTP deliveries."""

import base64
import gzip
import json
import os
import queue
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from cluster import BOUND_S
from pipelines import put
from standardwebhooks import Webhook, WebhookVerificationError

OLD, NEW = (f"whsec_{base64.b64encode(os.urandom(size)).decode()}" for size in (24, 64))
SIGNED = "--signing-secret-env=SIGNING_SECRET"


class Receiver(BaseHTTPRequestHandler):
    """Refuses the first request, so that it is repeated."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        response = json.dumps({"requestId": json.loads(body).get("requestId"), "timestamp": 1}).encode()
        self.send_response(self.server.status)
        self.server.status = 200
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)
        self.server.requests.put((body, dict(self.headers)))


@pytest.fixture
def receiver(cli):
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.status = 503
        server.requests = queue.Queue()
        server.url = f"http://127.0.0.1:{server.server_port}/in"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()
    for trigger in cli("trigger", "list")[0]:
        cli("trigger", "delete", trigger["name"], "--yes")


def accepting(body, headers):
    """The secrets with which the library accepts a request."""
    secrets = []
    for secret in OLD, NEW:
        try:
            Webhook(secret).verify(body, headers)
        except WebhookVerificationError:
            continue
        secrets.append(secret)
    return secrets


@pytest.mark.parametrize(
    ("kind", "flags"),
    [("trigger", ["--webhook"]), ("delivery", ["--every=0s", "--to"]), ("delivery", ["--every=0s", "--gzip", "--to"])],
)
def test_requests_are_signed_through_retries_and_a_rotation(cli, stream, receiver, monkeypatch, kind, flags):
    def send(text):
        put(stream, [text])
        encoded = base64.b64encode(text.encode())
        # An update may repeat an earlier record.
        while encoded not in (request := receiver.requests.get(timeout=BOUND_S))[0]:
            pass
        return request

    def update(*flags):
        cli(kind, "pause", "signed")
        cli(kind, "update", "signed", *flags)
        cli(kind, "resume", "signed")

    monkeypatch.setenv("SIGNING_SECRET", OLD)
    cli(kind, "create", "signed", "--stream", stream.name, "--from=trim-horizon", SIGNED, *flags, receiver.url)
    first = send("première")
    retry = receiver.requests.get(timeout=BOUND_S)
    assert accepting(*first) == accepting(*retry) == [OLD]
    assert first[1]["webhook-id"] == retry[1]["webhook-id"]
    assert accepting(first[0] + b" ", first[1]) == []

    monkeypatch.setenv("SIGNING_SECRET", f"{NEW} {OLD}")
    update(SIGNED)
    second = send("second")
    assert accepting(*second) == [OLD, NEW]
    assert second[1]["webhook-id"] != first[1]["webhook-id"]
    assert OLD not in json.dumps(cli(kind, "describe", "signed"))

    update("--unset=signing-secret")
    assert "webhook-signature" not in send("third")[1]


def test_a_secret_that_is_malformed_or_has_no_use_is_refused(refused, stream, receiver, monkeypatch):
    def create(kind, flag):
        return refused(kind, "create", "bad", "--stream", stream.name, SIGNED, flag)

    for secret in "hunter2", "whsec_hunter2A", f"{OLD} {OLD} {OLD}":
        monkeypatch.setenv("SIGNING_SECRET", secret)
        for message in create("trigger", f"--webhook={receiver.url}"), create("delivery", f"--to={receiver.url}"):
            assert "--signing-secret-env" in message and secret not in message
    monkeypatch.setenv("SIGNING_SECRET", OLD)
    assert "does not apply" in create("trigger", "--function=f")
    assert "does not apply" in create("delivery", "--to=file:///lake")
