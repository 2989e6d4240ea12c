"""Shared subscriptions choose a member that may and can receive, on any gateway."""

import json
import time
import unittest

from fleet import Device, Fleet, eventually
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

fleet = Fleet()
gateways = []


def setUpModule():
    unittest.addModuleCleanup(fleet.cleanup.close)
    gateways.extend(fleet.start_two_gateways("app demoted picky"))


def payloads(device):
    return {int(message.payload) for message in list(device.messages.queue)}


class Sharing(unittest.TestCase):
    def connect(self, thing, client_id, gateway, limits=None, **options):
        properties = Properties(PacketTypes.CONNECT)
        for name, value in (limits or {}).items():
            setattr(properties, name, value)
        device = Device(fleet, thing, gateways[gateway].mqtt, client_id, properties=properties, **options)
        self.addCleanup(device.close)
        return device

    def member(self, thing, topic, gateway, **options):
        device = self.connect(thing, f"{topic}-{gateway}", gateway, **options)
        self.assertEqual(device.subscribe(f"$share/g/{topic}"), "Granted QoS 1")
        return device

    def publish(self, topic, numbers, width=0):
        sender = self.connect("app", "", 0)
        for number in numbers:
            self.assertEqual(sender.publish(topic, str(number).ljust(width)), "Success")

    def gets(self, device, numbers):
        eventually(f"{numbers}", lambda: payloads(device) >= set(numbers))

    def test_a_member_that_loses_its_right_takes_nothing_away(self):
        demoted, other = self.member("demoted", "rights", 0), self.member("app", "rights", 1)
        fleet.run("braid thing update demoted --own-topics")
        self.publish("rights", range(20))
        self.gets(other, range(20))
        self.assertEqual(payloads(demoted), set())

    def test_a_member_passes_on_what_it_may_not_receive(self):
        allow = {"Effect": "Allow", "Action": ["iot:Connect", "iot:Subscribe"], "Resource": "*"}
        (fleet.home / "deaf.json").write_text(json.dumps({"Statement": [allow]}))
        fleet.run("braid thing policy set deaf deaf.json")
        fleet.run("braid thing update picky --policy deaf")
        picky, other = self.member("picky", "deaf", 0), self.member("app", "deaf", 1)
        self.publish("deaf", range(20))
        self.gets(other, range(20))
        self.assertEqual(payloads(picky), set())

    def test_a_message_goes_to_a_member_that_takes_its_size_or_is_counted(self):
        def dropped():
            return sum(gateway.dropped(reason) for gateway in gateways for reason in ("too_large", "no_member"))

        self.member("app", "sizes", 0, limits={"MaximumPacketSize": 200})
        large = self.member("app", "sizes", 1, limits={"MaximumPacketSize": 2000})
        self.publish("sizes", range(10), width=1000)
        self.gets(large, range(10))
        before = dropped()
        self.publish("sizes", [10], width=3000)
        eventually("the drop", lambda: dropped() == before + 1)

    def test_a_busy_member_keeps_only_what_it_has_room_for(self):
        busy = self.member("app", "busy", 0, limits={"ReceiveMaximum": 1}, options={"manual_ack": True})
        idle = self.member("app", "busy", 1)
        self.publish("busy", range(60))
        eventually("all but one", lambda: len(payloads(idle)) == 59)
        self.assertEqual(payloads(busy) | payloads(idle), set(range(60)))

    def test_a_backlog_does_not_circle_between_slow_members(self):
        def written():
            return sum(gateway.bus_bytes("written") for gateway in gateways)

        slow = {"limits": {"ReceiveMaximum": 1}, "options": {"manual_ack": True}}
        members, before = [self.member("app", "slow", 0, **slow)], written()
        self.publish("slow", range(80), width=5000)
        published, received = written() - before, set()
        members.append(self.member("app", "slow", 1, **slow))

        def take_turns():
            time.sleep(0.1)
            for member in members:
                if not member.messages.empty():
                    received.add(int((message := member.next()).payload))
                    member.client.ack(message.mid, 1)
            return len(received) == 80

        eventually("all messages", take_turns)
        self.assertLess(written() - before, 3 * published)

    def test_a_queue_is_a_group(self):
        device = self.connect("app", "queue", 1)
        self.assertEqual(device.subscribe("$queue/t/1"), "Granted QoS 1")
        self.publish("t/1", [7])
        self.gets(device, [7])


if __name__ == "__main__":
    unittest.main()
