"""Real Alertmanager and a real SMTP server accept the notifications, and values stay text."""

import contextlib
import email
import email.policy
import json
import ssl
import subprocess
import time
import urllib.request
from datetime import datetime

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from cluster import BOUND_S, free_port, wait_for
from pipelines import put
from receivers import transitions, webhook

HOSTILE = 'a"}\r\nBcc: other@example.com\r\n.\r\n=?utf-8?q?x?= {{alert}} é'


@contextlib.contextmanager
def alertmanager(directory, port, receiver):
    """It passes each alert on to the receiver. Yields a function that lists the active alerts."""

    def active():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/api/v2/alerts") as response:
            return json.load(response)

    route = {"receiver": "hook", "group_by": ["alertname"], "group_wait": "0s", "group_interval": "1s"}
    config = {"route": route, "receivers": [{"name": "hook", "webhook_configs": [{"url": receiver}]}]}
    (directory / "alertmanager.yml").write_text(json.dumps(config))
    flags = [f"--web.listen-address=127.0.0.1:{port}", "--cluster.listen-address=", f"--storage.path={directory}"]
    with subprocess.Popen(["prometheus-alertmanager", f"--config.file={directory}/alertmanager.yml", *flags]) as server:
        try:
            wait_for("Alertmanager listens", lambda: active() is not None)
            yield active
        finally:
            server.kill()


def test_alertmanager_takes_alerts_and_sends_the_same_payload(cli, stream, replace_worker, tmp_path):
    port = free_port()
    (tmp_path / "worker.toml").write_text('hosts = ["127.0.0.1"]')
    replace_worker()
    with webhook() as theirs, webhook() as ours:
        with alertmanager(tmp_path, port, theirs.url) as active:
            for name, to in ("routed", f"alertmanager+http://127.0.0.1:{port}"), ("direct", ours.url):
                flags = ["--stream", stream.name, "--by=site.id", "--when=temp > 30", "--to", to]
                assert cli("alert", "create", name, *flags)[0]["state"] == "running"
            put(stream, [{"site": {"id": HOSTILE}, "temp": 35}])
            [alert] = wait_for("the alert is active", active)
            assert alert["labels"] == {"alertname": "routed", "stream": stream.name, "site_id": HOSTILE}
            assert datetime.fromisoformat(alert["endsAt"].replace("Z", "+00:00")).timestamp() > time.time() + 120

            wait_for("both webhooks", lambda: theirs.requests and ours.requests)
            original, imitation = (json.loads(server.requests[0].body) for server in (theirs, ours))
            assert {key: type(value) for key, value in original.items()} == {
                key: type(value) for key, value in imitation.items()
            }
            assert original["alerts"][0].keys() == imitation["alerts"][0].keys()
            assert original["alerts"][0]["endsAt"] == imitation["alerts"][0]["endsAt"]

        # It has forgotten its alerts.
        with alertmanager(tmp_path, port, theirs.url) as active:
            wait_for("a reminder", active)
            put(stream, [{"site": {"id": HOSTILE}, "temp": 20}])
            wait_for("the alert has resolved", lambda: active() == [])
    for name in "routed", "direct":
        cli("alert", "delete", name, "--yes")


def test_a_template_keeps_values_as_text(cli, stream, replace_worker, tmp_path):
    (tmp_path / "worker.toml").write_text('hosts = ["127.0.0.1"]')
    replace_worker()
    templates = {"chat": '{"text": "{{key.device}} is {{state}} at {{value}}"}', "push": "{{title}}"}
    with webhook() as hook:
        for name, template in templates.items():
            flags = ["--by=device", "--when=temp > 30", "--to", hook.url, "--template", template]
            cli("alert", "create", name, "--stream", stream.name, *flags)
        put(stream, [{"device": HOSTILE, "temp": 35}])
        wait_for("both requests", lambda: len(hook.requests) == 2)
    chat, push = sorted(hook.requests, key=lambda sent: sent.headers["content-type"])
    assert json.loads(chat.body) == {"text": f"{HOSTILE} is firing at 35"}
    assert push.body.startswith("[FIRING] push: temp > 30 (device=a") and "\n" not in push.body
    for name in templates:
        cli("alert", "delete", name, "--yes")


def test_the_doctor_reports_a_receiver_that_is_too_slow(cluster, cli, stream, replace_worker, tmp_path):
    def report():
        return subprocess.run(cluster.command("doctor"), capture_output=True, text=True, timeout=BOUND_S, check=False)

    (tmp_path / "worker.toml").write_text('hosts = ["127.0.0.1"]')
    replace_worker()
    with webhook() as hook:
        hook.delay_s = 2
        flags = ["--by=device", "--when=temp > 30", "--to", hook.url, "--template={{key}}"]
        cli("alert", "create", "slow", "--stream", stream.name, *flags)
        put(stream, [{"device": device, "temp": 35} for device in range(200)])
        wait_for("a minute's requests", lambda: len(hook.requests) > 30, bound_s=150)
        wait_for("the finding", lambda: "behind with its notifications" in " ".join(report().stdout.split()))
        cli("alert", "delete", "slow", "--yes")


class Inbox:
    def __init__(self):
        self.mails = []

    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("gone@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        self.mails.append((envelope.rcpt_tos, email.message_from_bytes(envelope.content, policy=email.policy.default)))
        return "250 OK"


@contextlib.contextmanager
def mail_server(directory, tls):
    """It demands TLS and a password. Yields its port and its mails."""
    subject = ["-subj", "/CN=mail", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    files = ["-keyout", directory / "key.pem", "-out", directory / "cert.pem"]
    subprocess.run(["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", *subject, *files], check=True)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(directory / "cert.pem", directory / "key.pem")
    # It does not count an implicit TLS connection as secure.
    security = {
        "starttls": {"tls_context": context, "require_starttls": True},
        "implicit": {"ssl_context": context, "auth_require_tls": False},
    }

    def authenticate(server, session, envelope, mechanism, login):
        return AuthResult(success=(login.login, login.password) == (b"braid", b"sesame"), handled=False)

    inbox = Inbox()
    server = Controller(
        inbox, "127.0.0.1", free_port(), authenticator=authenticate, auth_required=True, **security[tls]
    )
    server.start()
    try:
        yield server.port, inbox.mails
    finally:
        server.stop()


@pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS", "ignore:Session.login_data")
@pytest.mark.parametrize("tls", ["starttls", "implicit"])
def test_a_thousand_keys_make_one_mail(client, cli, stream, replace_worker, tmp_path, tls):
    def waits_for(cause):
        wait_for(cause, lambda: cause in (cli("alert", "describe", "dead")[0]["reason"] or ""))

    replace_worker()
    flags = ["--by=device", "--silent=2s", "--to=mailto:ops@example.com,gone@example.com,duty@example.com", "--no-wait"]
    cli("alert", "create", "dead", "--stream", stream.name, *flags)
    waits_for("add [smtp]")
    with mail_server(tmp_path, tls) as (port, mails):
        smtp = f"""[smtp]
            host = "127.0.0.1"
            port = {port}
            tls = "{tls}"
            from = "braid@example.com"
            user = "braid"
            password_file = "password"
            """
        (tmp_path / "password").write_text("wrong\n")
        (tmp_path / "worker.toml").write_text(smtp + 'domains = ["example.org"]')
        waits_for("smtp.domains")
        (tmp_path / "worker.toml").write_text(smtp)
        waits_for("certificate")
        (tmp_path / "worker.toml").write_text(f'ca_file = "cert.pem"\n{smtp}')
        waits_for("535")
        (tmp_path / "password").write_text("sesame\n")
        wait_for("it runs", lambda: cli("alert", "describe", "dead")[0]["state"] == "running")

        put(stream, [{"device": f"d{device}"} for device in range(1_000)])
        [(recipients, mail)] = wait_for("a mail", lambda: list(mails))
        assert recipients == ["ops@example.com", "duty@example.com"]
        assert mail["subject"] == "[1000 FIRING] dead: silent for 2s"
        assert mail.get_content().count("FIRING  device=d") == 1_000
        wait_for("the refusal", lambda: "gone@example.com: 550" in str(cli("alert", "errors", "dead")))

        put(stream, [{"device": HOSTILE}])
        wait_for("another mail", lambda: len(mails) == 2)
        recipients, mail = mails[1]
        assert (len(recipients), mail["bcc"]) == (2, None)
        assert r"\r\nBcc: other@example.com" in mail["subject"] and "?utf-8?q?x?" in mail["subject"]
        assert "{{alert}} é" in mail.get_content()
    assert len(transitions(client, stream, "dead")) == 1_001
    cli("alert", "delete", "dead", "--yes")
