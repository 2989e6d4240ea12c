"""`braid thing migrate`, on a secured cluster. tests/releases/test_programs.py migrates the state of a real old gateway."""

import json
import unittest

from fleet import ROOT, Device, Fleet, Gateway, eventually
from raw import DISCONNECT, WILL, Raw, again, text


class Migration(unittest.TestCase):
    def test_things_shadows_sessions_and_retained_messages_move(self):
        fleet = Fleet()
        self.addCleanup(fleet.cleanup.close)
        fleet.start_secured()
        # A bus with one shard, as an older version leaves it.
        fleet.run("braid stream create braid-mqtt --shards 1")
        fleet.run(f"braid access user set gateway --policy {ROOT}/packaging/gateway-policy.json")
        (fleet.home / "gateway.key").write_text(fleet.run("braid access key create gateway"))
        gateway = Gateway(fleet, "", "--key-file", "gateway.key")
        fleet.run(f"braid thing create raw app stolen {' '.join(f't{n}' for n in range(50))} --policy all-topics")
        fleet.run("braid thing revoke stolen")
        self.assertIn("braid thing migrate", fleet.execute("braid job create j --thing app --operation o", None).stderr)

        def connect(*arguments):
            client = Raw(gateway, *arguments)
            self.addCleanup(client.socket.close)
            return client

        def things():
            return [(it["name"], it["revoked"]) for it in json.loads(fleet.run("braid thing list -o json"))["things"]]

        app, before = Device(fleet, "app", gateway.ready().mqtt), things()
        self.assertEqual(app.subscribe("$share/g/a"), "Shared subscription not supported")
        self.assertEqual(app.publish("large", "x" * 40_000, retain=True), "Quota exceeded")
        self.assertEqual(connect("exact", 5).accepted().offer(1, "a", "").last_code(), (DISCONNECT, 0x9B))
        self.assertIn("braid thing migrate", fleet.doctor())
        away = connect("away", 4, 0).accepted().subscribe("do/#")
        away.send(DISCONNECT)
        self.assertIsNone(away.next())
        online = connect("online", 4, WILL | 0x08, text("do/will") + text("will")).accepted().subscribe("do/it")
        self.assertEqual(app.publish("do/it", "before", retain=True), "Success")
        self.assertEqual(app.publish("$aws/things/app/shadow/update", {"state": {"reported": {"a": 1}}}), "Success")
        unacknowledged = online.receive()

        self.assertGreater(json.loads(fleet.run("braid thing migrate -o json"))["items_moved"], len(before))
        self.assertEqual(app.ended(), "Server shutting down")
        eventually("the gateway's restart", lambda: gateway.log_file.read_text().count("is ready") == 2)
        self.assertEqual(json.loads(fleet.run("braid thing migrate -o json"))["items_moved"], 0)
        self.assertNotIn("braid thing migrate", fleet.doctor())
        self.assertEqual(things(), before)
        self.assertEqual(Device(fleet, "stolen", gateway.mqtt).connack, "Not authorized")
        self.assertIn('{"reported":{"a":1}}', fleet.run("braid thing describe app"))

        app = Device(fleet, "app", gateway.mqtt)
        self.addCleanup(app.close)
        self.assertEqual(app.publish("do/it", "after", qos=2), "Success")
        self.assertEqual(app.publish("large", "x" * 131_072, retain=True), "Success")
        self.assertEqual(app.subscribe("#"), "Granted QoS 1")
        self.assertEqual([app.next().payload, app.next().payload], [b"x" * 131_072, b"before"])
        away, online = (connect(name, 4, 0).accepted(session_present=True) for name in ("away", "online"))
        self.assertEqual([away.receive().payload for _ in range(3)], ["before", "will", "after"])
        self.assertEqual([online.receive(), online.receive().payload], [*again(unacknowledged), "after"])


if __name__ == "__main__":
    unittest.main()
