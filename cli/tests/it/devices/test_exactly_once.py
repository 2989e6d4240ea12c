"""While gateways and nodes die or stall: QoS 2 is once in each stream, wills are sent, and a shared subscription loses nothing."""

import itertools
import json
import random
import signal
import threading
import time
import unittest
from collections import Counter
from contextlib import suppress

from fleet import ROOT, Device, Fleet, Gateway, eventually
from paho.mqtt import client as mqtt

WINDOW = 10


class Roamer(threading.Thread):
    """A paho client that reconnects to the next gateway, as it would behind a load balancer."""

    def __init__(self, test, name, topic_filter=None, clean=False):
        super().__init__(name=name, daemon=True)
        self.gateways = itertools.cycle(test.random.sample(test.gateways, len(test.gateways)))
        self.is_sending, self.is_subscribed, self.sent, self.completed, self.received = False, False, 0, 0, []
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, clean)
        self.client.tls_set_context(test.fleet.tls("app"))
        self.client.on_message = lambda _client, _data, message: self.received.append(message.payload.decode())
        self.client.on_publish = lambda *_: setattr(self, "completed", self.completed + 1)
        self.client.on_subscribe = lambda *_: setattr(self, "is_subscribed", True)
        if topic_filter:
            self.client.on_connect = lambda client, *_: client.subscribe(topic_filter, 2)
        self.start()

    def keep_releases(self):
        """After a failed attempt to connect, paho 2.1 would publish a released message again, which MQTT forbids."""
        for message in self.client._out_messages.values():
            if message.state == mqtt.mqtt_ms_resend_pubrel:
                message.state = mqtt.mqtt_ms_wait_for_pubcomp

    def run(self):
        for gateway in self.gateways:
            self.keep_releases()
            with suppress(OSError):
                self.client.connect("localhost", gateway.mqtt, keepalive=4)
                while self.client.loop(0.02) == mqtt.MQTT_ERR_SUCCESS:
                    while self.is_sending and self.client.is_connected() and self.sent < self.completed + WINDOW:
                        self.client.publish(f"farm/{self.name}", json.dumps([self.name, self.sent]), 2)
                        self.sent += 1
            time.sleep(0.1)


class ExactlyOnce(unittest.TestCase):
    def setUp(self):
        self.fleet, self.random, self.wills = Fleet(), random.Random(1), set()
        self.addCleanup(self.fleet.cleanup.close)
        self.nodes, run = self.fleet.start_secured(), self.fleet.run
        for stream in "s-first", "s-second", "s-events":
            run(f"braid stream create {stream} --shards 3")
        run("""braid rule create first "SELECT * FROM 'farm/#'" --stream s-first --republish hop/${topic(2)}""")
        run("""braid rule create second "SELECT * FROM 'hop/#'" --stream s-second --key ${newuuid()}""")
        run("""braid rule create wills "SELECT VALUE topic() FROM 'will/#'" --stream s-events""")
        run("""braid rule create ends "SELECT VALUE clientId FROM '$aws/events/+/disconnected/+'" --stream s-events""")
        run("braid thing create app --policy all-topics")
        policy = (ROOT / "packaging/gateway-policy.json").read_text().replace("STREAM", "s-*")
        (self.fleet.home / "policy.json").write_text(policy)
        run("braid access user set gateway --policy policy.json")
        (self.fleet.home / "gateway.key").write_text(run("braid access key create gateway"))
        settings = "connections_per_thing = 100\npublishes_per_s = 50"
        self.gateways = [Gateway(self.fleet, settings, "--key-file", "gateway.key").ready() for _ in range(3)]

    def wait_for_progress(self):
        before = [sensor.completed for sensor in self.sensors]
        eventually("progress", lambda: all(it.completed > then + 2 * WINDOW for it, then in zip(self.sensors, before)))

    def kill_gateway(self, gateway):
        for _ in range(5):
            name = f"mortal-{len(self.wills)}"
            mortal = Device(self.fleet, "app", gateway.mqtt, name, prepare=lambda it, n=name: it.will_set(f"will/{n}"))
            self.assertEqual(mortal.connack, "Success")
            self.wills |= {name, f"will/{name}"}
        gateway.kill()
        self.wait_for_progress()
        gateway.start()
        gateway.ready()

    def test_nothing_is_lost_or_stored_twice(self):
        members = [Roamer(self, f"member-{n}", "$share/crew/farm/#", clean=n > 0) for n in range(3)]
        reader = Roamer(self, "reader", "farm/sensor-0")
        eventually("the subscriptions", lambda: all(client.is_subscribed for client in (reader, *members)))
        self.sensors = [Roamer(self, f"sensor-{n}") for n in range(6)]
        for sensor in self.sensors:
            sensor.is_sending = True

        for node, stalled in zip(self.nodes, self.gateways):
            self.wait_for_progress()
            node.kill()
            self.wait_for_progress()
            for gateway in self.gateways:
                self.kill_gateway(gateway)
            node.start()
            # It wakes up with writes that another gateway has made meanwhile.
            stalled.process.send_signal(signal.SIGSTOP)
            try:
                self.wait_for_progress()
            finally:
                stalled.process.send_signal(signal.SIGCONT)
            self.fleet.run("braid cluster health --wait=50s")

        for sensor in self.sensors:
            sensor.is_sending = False
        eventually("the last PUBCOMP", lambda: all(sensor.completed == sensor.sent for sensor in self.sensors))
        eventually("every will and event", lambda: self.wills <= set(self.fleet.records("s-events")))
        sent = {it.name: [json.dumps([it.name, number]) for number in range(it.sent)] for it in self.sensors}
        expected = Counter(itertools.chain(*sent.values()))
        for stream in "s-first", "s-second":
            stored = Counter(map(json.dumps, self.fleet.records(stream)))
            self.assertEqual((stored - expected, expected - stored), ({}, {}))
        eventually("the group's messages", lambda: set().union(*(it.received for it in members)) == set(expected))
        eventually("the reader's messages", lambda: set(reader.received) == set(sent["sensor-0"]))
        self.assertEqual(len(reader.received), len(sent["sensor-0"]))
        shared = sum(len(member.received) for member in members)
        print(f"{len(expected)} messages once in each stream; the group got {shared}; {len(self.wills) // 2} wills")


if __name__ == "__main__":
    unittest.main()
