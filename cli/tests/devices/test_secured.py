"""A gateway with the package's policy and configuration, on a cluster with certificates and access keys."""

import shutil
import socket
import ssl
import unittest
import urllib.error
import urllib.request

from fleet import ROOT, Device, Fleet, Gateway


class Secured(unittest.TestCase):
    def test_devices_and_nodes_do_not_pass_for_each_other(self):
        fleet = Fleet()
        self.addCleanup(fleet.cleanup.close)
        fleet.start_secured()
        for stream in "allowed", "forbidden":
            fleet.run(f"braid stream create {stream}")
            fleet.run(f"""braid rule create {stream} "SELECT * FROM '{stream}/#'" --stream {stream}""")
        policy = (ROOT / "packaging/gateway-policy.json").read_text().replace("STREAM", "allowed")
        (fleet.home / "policy.json").write_text(policy)
        fleet.run("braid access user set gateway --policy policy.json")
        (fleet.home / "gateway.key").write_text(fleet.run("braid access key create gateway"))
        gateway = Gateway(fleet, "", "--key-file", "gateway.key").ready()
        fleet.run("braid thing create pump")

        pump = Device(fleet, "pump", gateway.mqtt)
        self.assertEqual(pump.publish("allowed/pump", {"n": 1}, retain=True), "Success")
        self.assertEqual(pump.subscribe("allowed/pump"), "Granted QoS 1")
        self.assertEqual(pump.next_json(), {"n": 1})
        self.assertEqual(fleet.records("allowed"), [{"n": 1}])
        fleet.run("braid thing update pump --attribute site=north")
        self.assertEqual(pump.publish("forbidden/pump", {"n": 2}), "Success")
        self.assertEqual([error["ruleName"] for error in fleet.records("braid-mqtt-errors")], ["forbidden"])

        # A node's certificate is no device's.
        for suffix in "pem", "key":
            shutil.copy(fleet.home / f"cluster/node-1/node.{suffix}", fleet.home)
        fleet.run(f"mosquitto_pub {fleet.mosquitto_flags('node', gateway.mqtt)} -q 1 -t a/node -m x", None)
        gateway.wait_for("no TLS with 127.0.0.1: invalid peer certificate")

        # A device's certificate is no user's and no node's.
        context = fleet.tls("pump")
        context.load_verify_locations(fleet.home / "cluster/ca.pem")
        url = fleet.environment["BRAID_ENDPOINT"].split(",")[0]
        headers = {"x-amz-target": "Kinesis_20131202.ListStreams", "content-type": "application/x-amz-json-1.1"}
        with self.assertRaises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(urllib.request.Request(url, b"{}", headers), context=context)
        self.assertIn(b"MissingAuthenticationToken", refused.exception.read())
        context.check_hostname = False
        with (
            self.assertRaisesRegex(ssl.SSLError, "ALERT"),
            context.wrap_socket(socket.create_connection(("localhost", int(url.rpartition(":")[2]) + 1))) as peer,
        ):
            peer.recv(1)

    def test_configurations_are_checked(self):
        fleet = Fleet()
        self.addCleanup(fleet.cleanup.close)
        for name in "gateway.toml", "compose-gateway.toml":
            self.assertIn("valid", fleet.run(f"braid gateway --check --config {ROOT}/packaging/{name}"))
        for text, error in (
            ("\ufeff# a comment\r\nmqtt_port = 1", "line 2: unknown field `mqtt_port`"),
            ("publishes_per_s = 0", "publishes_per_s must be 1 to"),
            ('hosts = ["a.example:8883"]', "without ports"),
            ('mqtt_listen = "localhost:8883"', "write IP:PORT"),
            ('tcp_listen = "0.0.0.0:8883"', "mqtt_listen and tcp_listen both use port 8883"),
            ('tls_key = "key.pem"', "both tls_certificate and tls_key"),
            ('anonymous_policy = "all-topics"', "needs http_listen"),
        ):
            (fleet.home / "wrong.toml").write_text(text)
            self.assertIn(error, fleet.run("braid gateway --check --config wrong.toml", 2))


if __name__ == "__main__":
    unittest.main()
