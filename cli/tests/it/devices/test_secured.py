"""A gateway with the package's policy and configuration, on a cluster with certificates and access keys."""

import json
import re
import shutil
import socket
import ssl
import unittest
import urllib.error
import urllib.request

import boto3
from botocore.config import Config
from fleet import BRAID, ROOT, Device, Fleet, Gateway, Program, eventually, free_ports


class OneNode(Fleet):
    """A cluster of one node. Until `secure`, it has no cluster key and asks for no access keys."""

    def __init__(self):
        super().__init__()
        port = free_ports(3)
        self.run(f"braid cluster init cluster --node a=localhost:{port}")
        self.url, self.metrics = f"https://localhost:{port}", f"http://127.0.0.1:{port + 2}/metrics"
        self.environment.update(BRAID_ENDPOINT=self.url, BRAID_CA="cluster/ca.pem", BRAID_KEY_FILE="cluster/admin.key")
        self.config = self.home / "cluster/node-1/node.toml"
        self.complete = self.config.read_text()
        self.config.write_text(re.sub("(?m)^(cluster_key|credentials) .*", "", self.complete))
        self.node = Program(self, "node", BRAID, "node", "--config", self.config)

    def secure(self):
        self.node.stop()
        self.config.write_text(self.complete)
        self.node.start()

    def aws(self, service, key_file="cluster/admin.key"):
        key_id, secret = (self.home / key_file).read_text().strip().split(":")
        session = boto3.Session(aws_access_key_id=key_id, aws_secret_access_key=secret, region_name="us-east-1")
        ca, once = str(self.home / "cluster/ca.pem"), Config(retries={"total_max_attempts": 1})
        return session.client(service, endpoint_url=self.url, verify=ca, config=once)

    def user(self, name, flags):
        self.run(f"braid access user set {name} {flags}")
        (self.home / f"{name}.key").write_text(self.run(f"braid access key create {name}"))


def is_stored(folder, text):
    return any(text in file.read_bytes() for file in folder.rglob("*") if file.is_file())


def retained(name, size):
    return {"k": {"S": "retained"}, "n": {"S": name}, "d": {"S": "x" * size}}


def fill(tables, count, size):
    """Stores batches of retained messages until one is refused."""
    for batch in range(100):
        puts = [{"PutRequest": {"Item": retained(f"{count}.{size}.{batch}.{n}", size)}} for n in range(count)]
        try:
            tables.batch_write_item(RequestItems={"braid-devices": puts})
        except tables.exceptions.LimitExceededException:
            return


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

    def test_the_doctor_leads_to_an_encrypted_ca_and_checked_rules(self):
        fleet = OneNode()
        self.addCleanup(fleet.cleanup.close)
        fleet.run("braid thing create old")
        rule = """braid rule create echo "SELECT * FROM 'in'" --republish out"""
        fleet.run(rule)
        self.assertRegex(fleet.doctor(), "(?s)CA is stored unencrypted.*cluster_key.*encrypt-ca")
        self.assertIn("still unencrypted", fleet.run("braid thing encrypt-ca", 4))
        fleet.secure()
        fleet.run("braid thing encrypt-ca")
        self.assertIn("no known author: echo.", fleet.doctor())
        fleet.run(f"{rule} --replace")
        self.assertNotRegex(fleet.doctor(), "unencrypted|no known author")

        fleet.user("viewer", "--allow dynamodb:GetItem --allow dynamodb:Query")
        key = {"k": {"S": "authority"}, "n": {"S": "devices"}}
        item = fleet.aws("dynamodb", "viewer.key").get_item(TableName="braid-devices", Key=key)["Item"]
        self.assertRegex(item["d"]["S"], 'BEGIN CERTIFICATE.*"key":"braid-encrypted:')
        self.assertIn("dynamodb:PutItem", fleet.run("braid thing create thief --key-file viewer.key", 4))
        fleet.run("braid thing create new")
        gateway = Gateway(fleet).ready()
        for thing in "old", "new":
            self.assertEqual(Device(fleet, thing, gateway.mqtt).publish(f"t/{thing}"), "Success")
        eventually("an audit event", lambda: "keyOfDevicesCa" in fleet.run("braid audit export", None))

    def test_a_new_ca_is_on_no_disk_and_in_no_backup(self):
        fleet = OneNode()
        self.addCleanup(fleet.cleanup.close)
        fleet.secure()
        fleet.run("braid thing create pump")
        fleet.run("braid backup create backup")
        fleet.node.stop()
        data = next(fleet.home.glob("cluster/node-1/**/groups")).parent
        for folder in data / "groups/1", fleet.home / "backup":
            found = {text for text in (b"braid-encrypted:", b"PRIVATE KEY") if is_stored(folder, text)}
            self.assertEqual(found, {b"braid-encrypted:"}, folder)

        shutil.rmtree(data)
        cluster_key = fleet.home / "cluster/node-1/cluster.key"
        cluster_key.write_text("A" * 43 + "=")
        restore = f"braid restore backup --config {fleet.config}"
        self.assertIn("old cluster's key for the devices' CA", fleet.run(restore, 4))
        fleet.run(f"{restore} --allow-missing-cluster-key")
        fleet.node.start()
        eventually("the doctor's finding", lambda: "lacks the key for the devices' CA" in fleet.doctor())
        fleet.node.stop()
        shutil.copy(fleet.home / "cluster/cluster.key", cluster_key)
        fleet.node.start()
        fleet.run("braid thing create valve")

    def test_a_restored_session_has_its_queue_and_later_messages(self):
        fleet = OneNode()
        self.addCleanup(fleet.cleanup.close)
        gateway = Gateway(fleet)
        fleet.run("braid thing create pump")
        pump = Device(fleet, "pump", gateway.ready().mqtt, v5=False, clean=False)
        self.assertEqual(pump.subscribe("do/pump"), "Granted QoS 1")
        pump.close()
        self.assertEqual(Device(fleet, "pump", gateway.mqtt, "pump.app").publish("do/pump", "before"), "Success")
        gateway.stop()
        fleet.run("braid backup create backup")
        fleet.node.stop()
        shutil.rmtree(next(fleet.home.glob("cluster/node-1/**/groups")).parent)
        fleet.run(f"braid restore backup --config {fleet.config}")
        fleet.node.start()
        gateway.start()
        self.assertEqual(Device(fleet, "pump", gateway.ready().mqtt, "pump.app").publish("do/pump", "after"), "Success")
        pump = Device(fleet, "pump", gateway.mqtt, v5=False, clean=False)
        self.assertEqual([pump.next().payload, pump.next().payload], [b"before", b"after"])

    def test_rules_keep_to_their_authors_rights_and_fit_into_a_full_table(self):
        fleet = OneNode()
        self.addCleanup(fleet.cleanup.close)
        fleet.secure()
        # With an older version's bus, all items stay in the table.
        fleet.run("braid stream create braid-mqtt --shards 1")
        fleet.run("braid thing create pump")
        tables = fleet.aws("dynamodb")
        for count, size in (25, 60_000), (1, 60_000), (1, 1_000), (1, 0):
            fill(tables, count, size)
        with self.assertRaisesRegex(tables.exceptions.LimitExceededException, 'budget "devices" of account'):
            tables.put_item(TableName="braid-devices", Item=retained("last", 100))
        self.assertIn('The table budget "devices" of account 000000000000 is full', fleet.doctor())
        page = urllib.request.urlopen(fleet.metrics).read().decode()
        self.assertRegex(page, r'braid_table_budget_bytes{node="1",budget="devices",account="0{12}"} 3355\d{4}\n')
        self.assertIn('braid_table_budget_limit_bytes{node="1",budget="devices",account="all"} 67108864\n', page)
        pump = Device(fleet, "pump", Gateway(fleet).ready().mqtt, v5=False)
        self.addCleanup(pump.close)
        self.assertEqual(pump.publish("t/pump", "on", retain=True), "Success")
        self.assertIn("Messages could not be retained: 1 set aside", fleet.doctor())

        fleet.run("braid stream create bob")
        fleet.run("braid stream create ann")
        policy = {"Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]}
        policy["Statement"].append({"Effect": "Deny", "Action": "kinesis:PutRecord*", "Resource": "*:stream/bob"})
        (fleet.home / "ann.json").write_text(json.dumps(policy))
        fleet.user("ann", "--policy ann.json")
        create = """braid --key-file ann.key rule create r "SELECT * FROM '#'" --stream ann"""
        self.assertIn("stream/bob", fleet.run(f"{create} --error-stream bob", 4))
        fleet.run(create)
        fleet.run("braid thing revoke pump")

        bucket = {"RoleARN": "arn:aws:iam::000000000000:role/unused", "BucketARN": "arn:aws:s3:::lake"}
        fleet.aws("firehose").create_delivery_stream(DeliveryStreamName="lake", S3DestinationConfiguration=bucket)
        reads = "--allow 'dynamodb:*' --allow '*:Describe*'"
        fleet.user("eve", reads)
        create = """braid --key-file eve.key rule create d "SELECT * FROM '#'" --delivery lake"""
        self.assertIn("kinesis:PutRecords", fleet.run(create, 4))
        fleet.run(f"braid access user set eve {reads} --allow firehose:PutRecordBatch")
        fleet.run(create)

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
