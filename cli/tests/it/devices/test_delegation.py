"""A user with the package's delegated policy runs one group's jobs and one thing's tunnels, and nothing else."""

import json
import unittest

import items
from botocore.exceptions import ClientError
from fleet import BOUND_S, ROOT, Gateway, eventually
from remote import Tunnel, connect, execution, serve, start_device
from test_secured import OneNode

NOT_FOUND, REFUSED = 3, 4


class Delegation(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.fleet = fleet = OneNode()
        cls.addClassCleanup(fleet.cleanup.close)
        fleet.secure()
        (fleet.home / "password").write_text("correct horse")
        fleet.run("braid thing create cam --attribute site=north")
        fleet.run("braid thing create plug --attribute site=north --password-file password")
        fleet.run("braid thing create vault --attribute site=south")
        for user in "technician", "leaver":
            fleet.user(user, f"--policy {ROOT}/packaging/delegated-policy.json")
        cls.gateway = Gateway(fleet).ready()
        service = serve(lambda client: (client.sendall(b"hello"), client.recv(1)))
        settings = f'services.echo = "127.0.0.1:{service}"\nhandlers.check.command = ["true"]'
        for thing in "cam", "vault":
            start_device(fleet, thing, f"localhost:{cls.gateway.mqtt}", settings)

    def run_as_technician(self, line, exit_code=0):
        return self.fleet.run(f"braid --key-file technician.key {line}", exit_code)

    def test_jobs_of_one_group(self):
        run = self.run_as_technician
        self.fleet.run("braid job create south --things site=south --operation check")
        run("job create north --things site=north --operation check")
        self.assertIn("SUCCEEDED", execution(self.fleet, "north"))
        self.assertRegex(run("job executions north"), "(?i)cam +succeeded")
        self.assertNotIn("south", run("job list"))
        for line in (
            "job create other --things site=south --operation check",
            "job create other --thing vault --operation check",
            "job create other --thing cam --operation check",
            "job describe south",
            "job cancel south",
            "job delete south",
        ):
            code = self.fleet.execute(f"braid --key-file technician.key {line}", None).returncode
            self.assertIn(code, (NOT_FOUND, REFUSED), line)
        run("job cancel north")
        run("job wait north", 1)
        run("job delete north")
        self.assertRegex(self.fleet.run("braid job list"), "south")
        eventually("an audit event", lambda: "CreateJob" in self.fleet.run("braid audit export", None))

    def test_no_job_gets_around_a_deny(self):
        policy = json.loads((ROOT / "packaging/delegated-policy.json").read_text().replace("site=north", "*"))
        deny = {"Effect": "Deny", "Action": "iot:CreateJob", "Resource": "arn:aws:iot:*:*:thinggroup/site=north"}
        (self.fleet.home / "most.json").write_text(json.dumps({"Statement": [*policy["Statement"], deny]}))
        self.fleet.user("most", "--policy most.json")
        create = "braid --key-file most.key job create most --things site=south --operation check"
        self.assertIn("Deny of iot:CreateJob", self.fleet.execute(f"{create} --continuous", None).stderr)
        self.fleet.run(create)

    def test_tunnels_of_one_thing_end_with_the_right(self):
        for thing in "vault", "plug":
            code = self.fleet.execute(
                f"braid --key-file leaver.key tunnel open {thing} --service echo", None
            ).returncode
            self.assertIn(code, (NOT_FOUND, REFUSED), thing)
        others = Tunnel(self.fleet, "vault", "echo")
        tunnel = Tunnel(self.fleet, "cam", "echo", "--key-file=leaver.key")
        client = self.enterContext(connect(tunnel.port))
        self.assertEqual(client.recv(100), b"hello")
        self.assertNotIn(others.id, self.run_as_technician("tunnel list"))
        self.assertNotEqual(
            self.fleet.execute(f"braid --key-file leaver.key tunnel close {others.id}", None).returncode, 0
        )
        self.run_as_technician(f"tunnel close {Tunnel(self.fleet, 'cam', 'echo').id}")
        for text in tunnel.id, '"closed"':
            eventually("an audit event", lambda text=text: text in self.fleet.run("braid audit export", None))
        self.fleet.run("braid access user set leaver --replace --allow kinesis:ListStreams")
        self.assertEqual(tunnel.process.wait(BOUND_S), REFUSED)
        self.assertIsNone(others.process.poll())

    def test_the_registry_stays_closed(self):
        self.fleet.run("""braid rule create echo "SELECT * FROM 'in'" --republish out""")
        for line in "thing create mine", "thing update vault --attribute site=north", "thing revoke cam", "rule list":
            code = self.fleet.execute(f"braid --key-file technician.key {line}", None).returncode
            self.assertIn(code, (NOT_FOUND, REFUSED), line)
        tables = self.fleet.aws("dynamodb", "technician.key")
        admins = self.fleet.aws("dynamodb")
        plug = {"TableName": items.home("thing"), "Key": items.key("thing", "plug")}
        stored = admins.get_item(**plug)["Item"]
        longest = max(json.dumps(json.loads(stored["d"]["S"])).split('"'), key=len)
        self.assertNotIn(longest, tables.get_item(**plug)["Item"]["d"]["S"])
        authority = tables.get_item(TableName=items.TABLE, Key=items.key("authority", "devices"))["Item"]
        self.assertNotRegex(authority["d"]["S"], "PRIVATE KEY|braid-encrypted")
        for call in (
            lambda: tables.scan(TableName=items.TABLE),
            lambda: tables.put_item(TableName=plug["TableName"], Item=stored),
            lambda: tables.delete_item(**plug),
        ):
            self.assertRaisesRegex(ClientError, "AccessDenied", call)


if __name__ == "__main__":
    unittest.main()
