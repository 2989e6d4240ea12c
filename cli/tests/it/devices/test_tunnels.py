"""Tunnels on a secured cluster, with the package's policies and two gateways behind a load balancer."""

import hashlib
import itertools
import json
import re
import shlex
import signal
import socket
import ssl
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import items
from fleet import BOUND_S, ROOT, Device, Gateway, Program, eventually, free_ports
from remote import Tunnel, connect, copy, execution, frame, proxy, serve, start_device
from test_secured import OneNode, is_stored


def greeter(name):
    """A service that sends its name, and then echoes."""
    return serve(lambda client: (client.sendall(name.encode()), copy(client, client)))


def exchange(port, data=b""):
    with connect(port) as client:
        client.sendall(data)
        client.shutdown(socket.SHUT_WR)
        return client.makefile("rb").read()


class Tunnels(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.fleet = fleet = OneNode()
        cls.addClassCleanup(fleet.cleanup.close)
        fleet.secure()
        fleet.run("braid thing create cam one two doomed mover")
        for user in "gateway", "tunnel":
            fleet.user(user, f"--policy {ROOT}/packaging/{user}-policy.json")
        (fleet.home / "files").mkdir()
        cls.settings = f'packet_timeout_s = 3\nfiles.location = "{fleet.home}/files"', "--key-file=gateway.key"
        cls.near, cls.far = (gateway.ready() for gateway in [Gateway(fleet, *cls.settings) for _ in range(2)])
        cls.tables = fleet.aws("dynamodb")
        cls.balancer = proxy(itertools.cycle([cls.near.mqtt, cls.far.mqtt]).__next__)
        cls.device("one", cls.near.mqtt)

    @classmethod
    def device(cls, thing, port):
        return start_device(cls.fleet, thing, f"localhost:{port}", f'services.echo = "127.0.0.1:{greeter(thing)}"')

    def open(self, thing, *flags, port=None):
        return Tunnel(self.fleet, thing, "echo", f"--gateway=localhost:{port or self.far.mqtt}", *flags)

    def connected(self, tunnel):
        client = self.enterContext(connect(tunnel.port))
        self.assertTrue(client.recv(100))
        return client

    def raw(self, data, thing=None):
        client = self.fleet.tls(thing).wrap_socket(connect(self.far.mqtt), server_hostname="localhost")
        client.sendall(data)
        return self.enterContext(client)

    def by_hand(self, secret, thing="one", lasts_s=600, renewed_ago_s=0, is_tagged=True):
        """Returns the connection of an opener who neither renews nor closes the tunnel, and the gateway's reply."""
        name, now = hashlib.sha256(secret.encode()).hexdigest()[:32], int(time.time())
        terms = {"thing": thing, "service": "echo", "ends_s": now + lasts_s, "renewed_s": now - renewed_ago_s}
        item = {**items.key("tunnel", name), "d": {"S": json.dumps(terms)}}
        self.tables.put_item(TableName=items.TABLE, Item=item)
        if is_tagged:
            tag = f"tunnel:{name}=thing={thing} service=echo ends={now + lasts_s}"
            self.fleet.run(f"braid stream tag braid-mqtt '{tag}'")
        client = self.raw(frame({"open": {"secret": secret, "is_probe": False, "is_forwarded": False}}))
        return client, json.loads(client.recv(1000)[3:])

    def test_the_manual(self):
        fleet, port = self.fleet, free_ports(1)
        page = (ROOT / "docs/use/remote-devices.md").read_text()
        section = page.split("## Tunnels and `braid device`")[1].split("\n## ")[0].replace(":2222", f":{port}")
        config, commands, _firmware = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)
        config = config.replace(':22"', f':{greeter("SSH")}"').replace(':4575"', f':{self.near.mqtt}"')
        (fleet.home / "device.toml").write_text(config)
        device, tunnel, listing = commands.splitlines()
        Program(fleet, "cam", *shlex.split(device, comments=True))
        Program(fleet, "manual", *shlex.split(tunnel, comments=True)).wait_for("leads to ssh on cam")
        self.assertEqual(exchange(port), b"SSH")
        self.assertRegex(fleet.run(listing), "cam +ssh")
        (fleet.home / "model.onnx").write_text("weights")
        fleet.run("braid job create model --thing cam --file model.onnx")
        self.assertIn("SUCCEEDED", execution(fleet, "model"))
        self.assertEqual((fleet.home / "current.onnx").read_text(), "weights")

    def test_no_other_device_sees_a_tunnel_and_nothing_is_stored(self):
        self.fleet.run("braid thing create watcher --policy all-topics")
        watcher = Device(self.fleet, "watcher", self.near.mqtt)
        for topics in "#", "$aws/things/one/#", "$braid/#":
            watcher.subscribe(topics)
        self.device("two", self.balancer)
        impostor = self.raw(frame({"offer": {"thing": "one"}}), "watcher")
        self.assertIn(b"belongs to watcher", impostor.recv(100))
        line = self.raw(frame({"offer": {}}), "watcher")
        self.assertEqual(line.recv(100), frame("ok"))
        ports = [self.open(thing, port=self.balancer).port for thing in ("one", "two")]
        data = b"through the tunnel" * 2000
        with ThreadPoolExecutor(8) as pool:
            replies = list(pool.map(lambda port: exchange(port, data), ports * 4))
        self.assertTrue(replies == [b"one" + data, b"two" + data] * 4)
        line.shutdown(socket.SHUT_WR)
        self.assertEqual(line.recv(100), b"")
        watcher.publish("last", "through the bus")
        self.assertEqual(watcher.next().topic, "last")
        self.assertTrue(is_stored(self.fleet.home / "cluster", b"through the bus"))
        self.assertFalse(is_stored(self.fleet.home, b"through the tunnel"))

    def test_opening_needs_a_right_is_audited_and_ends_with_the_user(self):
        fleet = self.fleet
        for user in "dynamodb", "kinesis":
            fleet.user(user, f"--allow '{user}:*' --allow kinesis:DescribeStream")
            fleet.run(f"braid tunnel open one --service echo --key-file {user}.key", 4)
        tunnel = self.open("one", "--key-file=tunnel.key")
        client = self.connected(tunnel)
        event = eventually("its event", lambda: re.search(f".*{tunnel.id}.*", fleet.run("braid audit export")))[0]
        self.assertIn("user/tunnel", event)
        self.assertIn("thing=one service=echo", event)
        fleet.run("braid access user delete tunnel")
        self.assertRaises(ConnectionResetError, client.recv, 1)
        self.assertEqual(tunnel.process.wait(BOUND_S), 4)

    def test_gateways_enforce_the_terms(self):
        for wrong in {"is_tagged": False}, {"lasts_s": 50_000}, {"renewed_ago_s": -300}, {"renewed_ago_s": 30}:
            self.assertIn("refused", self.by_hand(str(wrong), **wrong)[1])
        device = self.device("doomed", self.near.mqtt)
        # On a slow machine, the shortest terms are over before the connection begins.
        expiring = (self.by_hand("a", lasts_s=left_s) for left_s in (2, 5, 15))
        unrenewed = (self.by_hand("b", renewed_ago_s=30 - left_s) for left_s in (2, 5, 15))
        ending = [next(client for client, reply in tries if reply == "ok") for tries in (expiring, unrenewed)]
        revoked, closed = self.open("doomed"), self.open("one")
        client, _ = self.by_hand("c", "doomed", renewed_ago_s=-25)
        self.assertEqual(client.recv(100), b"doomed")
        self.fleet.run("braid thing delete doomed")
        self.near.wait_for("ends: the certificate of doomed is revoked")
        self.fleet.run(f"braid tunnel close {closed.id}")
        for ended in *ending, client:
            ended.settimeout(20)  # less than a whole lease
            ended.makefile("rb").read()
        line = "braid tunnel open one --service echo --expires {}s"
        self.assertIn(0, (self.fleet.execute(line.format(left_s), None).returncode for left_s in (2, 5, 15)))
        self.assertIn(revoked.process.wait(BOUND_S), (3, 4))
        self.assertEqual(closed.process.wait(BOUND_S), 4)
        self.assertNotIn("doomed", str(self.tables.scan(TableName=items.STORE)["Items"]))
        device.stop()
        device.start()
        device.wait_for("is revoked")

    def test_a_tunnel_outlives_a_gateway(self):
        third = Gateway(self.fleet, *self.settings).ready()
        self.device("mover", proxy(lambda: self.near.mqtt if third.process.poll() else third.mqtt))
        tunnel = self.open("mover")
        client = self.connected(tunnel)
        third.kill()
        self.assertRaises(ConnectionResetError, client.recv, 1)
        self.assertEqual(exchange(tunnel.port), b"mover")
        tunnel.process.send_signal(signal.SIGINT)
        self.assertEqual(tunnel.process.wait(BOUND_S), 0)
        self.assertNotIn(tunnel.id, self.fleet.run("braid stream describe braid-mqtt -o json"))

    def test_gateways_with_their_own_certificate_and_a_peer_address(self):
        fleet, forwarded = self.fleet, []
        certify = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        leaf = "-addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE"
        fleet.run(f"{certify} -subj /CN=own-ca -keyout own-ca.key -out own-ca.pem")
        fleet.run(f"{certify} -subj /CN=localhost -keyout own.key -out own.pem -CA own-ca.pem -CAkey own-ca.key {leaf}")
        behind_nat = proxy(lambda: forwarded.append(1) or own.mqtt)
        settings = f'tls_certificate = "own.pem"\ntls_key = "own.key"\npeer_address = "127.0.0.1:{behind_nat}"\n'
        own = Gateway(fleet, settings + self.settings[0], self.settings[1]).ready()
        fleet.run("braid thing create hidden")
        services = f'ca = "own-ca.pem"\nservices.echo = "127.0.0.1:{greeter("hidden")}"'
        device = start_device(fleet, "hidden", f"localhost:{own.mqtt}", services)
        refused = fleet.execute(f"braid tunnel open hidden --service echo --gateway localhost:{own.mqtt}", None)
        self.assertNotEqual(refused.returncode, 0)
        self.assertIn("--gateway-ca", refused.stderr)
        self.assertEqual(exchange(self.open("hidden", "--gateway-ca=own-ca.pem", port=own.mqtt).port), b"hidden")
        self.assertFalse(forwarded)
        self.assertEqual(exchange(self.open("hidden").port), b"hidden")
        self.assertTrue(forwarded)
        device.stop()
        own.stop()
        self.assertIn("hidden is offline", fleet.execute("braid tunnel open hidden --service echo", None).stderr)

    def test_in_an_outage_a_connection_lasts_as_long_as_its_lease(self):
        # On a slow machine, the shortest lease is over before the node stops.
        for left_s in 5, 15, 25:
            client, reply = self.by_hand(f"outage {left_s}", renewed_ago_s=30 - left_s)
            if reply != "ok":
                continue
            self.assertEqual(client.recv(100), b"one")
            self.fleet.node.process.send_signal(signal.SIGSTOP)
            try:
                echoed = b""
                with suppress(ConnectionError, ssl.SSLEOFError):
                    client.sendall(b"still there")
                    echoed = client.recv(100)
                    self.assertEqual(client.recv(100), b"")
            finally:
                self.fleet.node.process.send_signal(signal.SIGCONT)
            if echoed:
                break
        self.assertEqual(echoed, b"still there")
        self.assertEqual(exchange(self.open("one").port), b"one")

    def test_bad_input_is_refused(self):
        clients = [self.raw(data) for data in (b"\1\xff\xff", b"\1\0\x09{", b"\1\0\1[", frame({"other": 1}))]
        self.assertIn(b"needs a certificate", self.raw(frame({"offer": {}})).recv(100))
        self.assertIn("offers no service ssh", self.fleet.run("braid tunnel open one --service ssh", 4))
        self.fleet.run("braid tunnel open nobody --service ssh", 3)
        tunnel = self.open("one", port=self.near.mqtt)
        hello = {"open": {"secret": tunnel.id, "is_probe": False, "is_forwarded": True}}
        self.assertIn(b"refused", self.raw(frame(hello), "two").recv(1000))
        for _ in range(32):
            self.connected(tunnel)
        with connect(tunnel.port):
            tunnel.wait_for("32 connections")
        tunnel.stop()
        for client in clients:
            with suppress(ConnectionResetError):
                self.assertEqual(client.recv(1), b"")


if __name__ == "__main__":
    unittest.main()
