"""Tries each way into a gateway, as docs/reference/gateway.md lists them. A probe returns whether it was let in."""

import http.client
import json
import queue
import ssl
from contextlib import closing, suppress
from typing import NamedTuple

import lwm2m as coap
from fleet import BRAID, ROOT, Device, Program, eventually
from jobs import download
from remote import connect, frame, start_device


class Row(NamedTuple):
    action: str
    needs_allow: bool


def documented():
    section = (ROOT / "docs/reference/gateway.md").read_text().split("## Ways in\n")[1].split("\n## ")[0]
    rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")][1:]
    return {way: Row(action.strip("`"), needs == "an Allow") for way, _, action, _, needs in rows}


class Probes:
    """`files` names a certificate and its key, `own` is its thing, and `target` the thing whose resource it asks for."""

    def __init__(self, fleet, gateway, files, own, target):
        self.fleet, self.gateway, self.files, self.own, self.target = fleet, gateway, files, own, target

    def call(self, method, path, body="{}"):
        """The status and the body."""
        context = self.fleet.tls(self.files)
        with closing(http.client.HTTPSConnection("localhost", self.gateway.https, context=context)) as link:
            link.request(method, path, None if method in ("GET", "DELETE") else body)
            response = link.getresponse()
            return response.status, response.read()

    def http(self, method, path, body="{}"):
        status, reply = self.call(method, path, body)
        assert status in (200, 204, 403, 404), (status, reply)
        return status != 403

    def mqtt(self, use, client_id=None):
        with closing(Device(self.fleet, self.files, self.gateway.mqtt, client_id or self.own)) as device:
            return device.connack == "Success" and use(device)

    def connects(self):
        return self.mqtt(lambda _: True, self.target)

    def publishes(self, retain=False):
        return self.mqtt(lambda device: device.publish(f"kept/{self.target}", "on", retain=retain) == "Success")

    def subscribes(self):
        return self.mqtt(lambda device: not device.subscribe(f"in/{self.target}").is_failure)

    def receives(self):
        def receive(device):
            if device.subscribe(f"in/{self.target}").is_failure:
                return False
            before = self.gateway.dropped("denied")
            self.fleet.iot_data(f"http://127.0.0.1:{self.gateway.http}").publish(topic=f"in/{self.target}", qos=1)
            eventually(
                "a message or a drop", lambda: device.messages.qsize() or self.gateway.dropped("denied") > before
            )
            with suppress(queue.Empty):
                return bool(device.messages.get_nowait())
            return False

        return self.mqtt(receive)

    def downloads(self, url):
        with download(self.fleet, url) as response:
            assert response.status in (200, 403), response.status
            return response.status == 200

    def lwm2m(self, sends):
        meter = coap.Meter(self.fleet, self.own).connect(self.gateway)
        with meter.link:
            if meter.register() != coap.CREATED:
                return False
            return not sends or meter.request("dp", b'[{"n": "/3/0/9", "v": 5}]', [coap.SENML]) == coap.CHANGED

    def offers(self):
        context = self.fleet.tls(self.files)
        with (
            suppress(ssl.SSLError),
            context.wrap_socket(connect(self.gateway.mqtt), server_hostname="localhost") as line,
        ):
            line.sendall(frame({"offer": {}}))
            return line.recv(1000) == frame("ok")
        return False

    def takes_a_tunnel(self):
        if not self.offers():
            return False
        certificate, key = self.fleet.files(self.files)
        settings = f'certificate = "{certificate}"\nkey = "{key}"\nservices.web = "127.0.0.1:{self.gateway.metrics}"'
        device = start_device(self.fleet, self.own, f"localhost:{self.gateway.mqtt}", settings)
        flags = "--service=web", "--listen=127.0.0.1:0", f"--gateway=localhost:{self.gateway.mqtt}"
        opener = Program(self.fleet, "opener", BRAID, "tunnel", "open", self.own, *flags)
        eventually("the opener", lambda: opener.process.poll() or "leads to" in opener.log_file.read_text())
        was_opened = opener.process.poll() is None
        opener.stop()
        device.stop()
        return was_opened

    def jobs(self):
        """The names of the thing's pending jobs, or None if it may not list them."""
        status, reply = self.call("GET", f"/things/{self.own}/jobs")
        if status == 403:
            return None
        lists = json.loads(reply)
        return [job["jobId"] for job in lists["queuedJobs"] + lists["inProgressJobs"]]

    def file_url(self):
        status, reply = self.call("GET", f"/things/{self.own}/jobs/$next")
        execution = status == 200 and json.loads(reply).get("execution")
        return execution and json.loads(execution["jobDocument"])["file"]["url"]

    def all(self):
        """For each way: the other ways that its probe passes first, and the probe."""
        thing, kept = f"/things/{self.target}", f"/retainedMessage/kept%2F{self.target}"
        return {
            "connect": ([], self.connects),
            "publish": (["log in"], self.publishes),
            "retain": (["log in", "publish"], lambda: self.publishes(retain=True)),
            "subscribe": (["log in"], self.subscribes),
            "receive": (["log in", "subscribe"], self.receives),
            "get a shadow": ([], lambda: self.http("GET", f"{thing}/shadow")),
            "update a shadow": ([], lambda: self.http("POST", f"{thing}/shadow", '{"state": {"desired": {"a": 1}}}')),
            "delete a shadow": ([], lambda: self.http("DELETE", f"{thing}/shadow")),
            "list shadows": (
                [],
                lambda: self.http("GET", f"/api/things/shadow/ListNamedShadowsForThing/{self.target}"),
            ),
            "get a retained message": (["see a retained message"], lambda: self.http("GET", kept)),
            "list retained messages": ([], lambda: self.http("GET", "/retainedMessage")),
            "see a retained message": (["get a retained message"], lambda: self.http("GET", kept)),
            "list jobs": ([], lambda: self.http("GET", f"{thing}/jobs")),
            "start a job": ([], lambda: self.http("PUT", f"{thing}/jobs/$next")),
            "describe a job": ([], lambda: self.http("GET", f"{thing}/jobs/$next")),
            "update a job": ([], lambda: self.http("POST", f"{thing}/jobs/none", '{"status": "FAILED"}')),
            "send an envelope": ([], lambda: self.http("POST", "/")),
            "register": (["send values"], lambda: self.lwm2m(sends=False)),
            "send values": (["register"], lambda: self.lwm2m(sends=True)),
            "offer tunnels": ([], self.offers),
            "take a tunnel": (["offer tunnels"], self.takes_a_tunnel),
        }
