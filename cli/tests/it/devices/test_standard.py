"""The MUSTs of MQTT, packet by packet: resends, wills, and what ends a connection."""

import unittest

from fleet import Device, Fleet, Gateway
from raw import (
    CLEAN,
    CONNACK,
    DISCONNECT,
    PASSWORD,
    PUBCOMP,
    PUBREC,
    PUBREL,
    SUBACK,
    UNSUBACK,
    WILL,
    WILL_QOS_1,
    WILL_QOS_2,
    WILL_RETAIN,
    Raw,
    again,
    text,
)

EXPIRY_0 = b"\x26\0\x01k\0\x01v\x02\0\0\0\0"

fleet = Fleet()
gateways = []


def setUpModule():
    unittest.addModuleCleanup(fleet.cleanup.close)
    gateways.extend(fleet.start_two_gateways("raw"))


class Standard(unittest.TestCase):
    def connect(self, client_id, *arguments, resumes=False, gateway=None, **options):
        client = Raw(gateway or gateways[0], client_id, *arguments, **options)
        self.addCleanup(client.socket.close)
        return client.accepted(resumes)

    def test_a_resumed_session_resends_with_the_packet_ids_and_dup(self):
        boss = self.connect("boss")
        for level in 4, 5:
            name = f"valve{level}"
            for setting in "a", "b", "c":
                boss.publish(f"config/{name}/{setting}", setting, retain=True)
            valve = self.connect(name, level, 0).subscribe(f"do/{name}")
            for command in "done", "early":
                boss.publish(f"do/{name}", command)
            done, early = valve.receive(), valve.receive()
            valve.acknowledge(done)
            valve.subscribe(f"config/{name}/+")
            a, b, c = (valve.receive() for _ in range(3))
            valve.acknowledge(a)
            boss.publish(f"do/{name}", "late")
            unacknowledged = [early, b, c, valve.receive()]
            self.assertEqual(
                [(message.payload, message.dup, message.retain) for message in unacknowledged],
                [("early", False, False), ("b", False, True), ("c", False, True), ("late", False, False)],
            )

            # A takeover, from a connection that its gateway believes alive.
            valve = self.connect(name, level, 0, gateway=gateways[1], resumes=True)
            self.assertEqual([valve.receive() for _ in range(4)], again(*unacknowledged))
            valve.acknowledge(early)
            valve.acknowledge(b)
            valve.send(0xA2, b"\0\x02" + valve.properties() + text(f"config/{name}/+"))
            valve.expect(UNSUBACK)
            valve.send(DISCONNECT)
            self.assertIsNone(valve.next())
            boss.publish(f"do/{name}", "queued")
            valve = self.connect(name, level, 0, resumes=True)
            self.assertEqual([valve.receive() for _ in range(2)], again(*unacknowledged[2:]))
            self.assertEqual(valve.receive()._replace(packet_id=0), ("queued", 0, False, False))

    def test_the_packet_ids_outlive_a_killed_gateway(self):
        doomed, boss = Gateway(fleet).ready(), self.connect("foreman")
        boss.publish("work/pump", "retained", retain=True)
        pump = self.connect("pump", 4, 0, gateway=doomed).subscribe("work/pump")
        sent = [pump.receive()]
        boss.publish("work/pump", "live")
        sent.append(pump.receive())
        doomed.kill()
        pump = self.connect("pump", 4, 0, resumes=True)
        self.assertEqual([pump.receive() for _ in sent], again(*sent))

    def test_after_a_takeover_the_will_comes_before_the_new_messages(self):
        heir = self.connect("heir").subscribe("status/plug")
        will = {"flags": CLEAN | WILL | WILL_QOS_1 | WILL_RETAIN, "tail": text("status/plug") + text("Offline")}

        def take_over(gateway):
            self.connect("plug", **will, gateway=gateway).publish("status/plug", "Online", retain=True)
            self.assertEqual([heir.receive().payload for _ in range(2)], ["Offline", "Online"])

        self.connect("plug", **will)
        take_over(gateways[0])
        take_over(gateways[1])
        # This one has not seen the connection begin.
        late = Gateway(fleet).ready()
        take_over(late)
        self.assertEqual(self.connect("latecomer").subscribe("status/plug").receive().payload, "Online")

    def test_only_resuming_the_session_cancels_a_delayed_will(self):
        heir, a_minute = self.connect("patient-heir").subscribe("status/lamp"), b"\x05\x18\0\0\0\x3c"
        for words, resumes in ("cancelled", False), ("sent", True):
            self.connect("lamp", 5, WILL | WILL_QOS_1, a_minute + text("status/lamp") + text(words), resumes=resumes)
        self.connect("lamp", 5, gateway=gateways[1]).publish("status/lamp", "clean start")
        self.assertEqual([heir.receive().payload for _ in range(2)], ["sent", "clean start"])

    def test_qos_2_is_once_each_way_across_a_killed_gateway(self):
        fleet.run("braid stream create once")
        fleet.run("""braid rule create once "SELECT * FROM 'once/#'" --stream once""")
        doomed = Gateway(fleet).ready()
        reader = self.connect("once-reader", 5, 0, gateway=doomed).subscribe("once/#", 2)
        meter = self.connect("meter", 4, 0, gateway=doomed)
        meter.offer(7, "once/a", "1").offer(7, "once/a", "1").expect_id(PUBREC, 7).expect_id(PUBREC, 7)
        # The session names this one's record, but does not say that it is stored.
        meter.offer(8, "once/a", "2").expect_id(PUBREC, 8)
        released, unacknowledged = reader.receive(2), reader.receive(2)
        reader.send(PUBREC, released.packet_id.to_bytes(2))
        reader.expect_id(PUBREL, released.packet_id)
        doomed.kill()

        meter = self.connect("meter", 4, 0, resumes=True)
        meter.release(7).offer(8, "once/a", "2").expect_id(PUBREC, 8).release(8)
        meter.offer(7, "once/a", "1").expect_id(PUBREC, 7)
        # A client that has lost its state.
        meter.offer(7, "once/a", "3").expect_id(PUBREC, 7)
        self.assertEqual(fleet.records("once"), [1, 2, 1, 3])
        reader = self.connect("once-reader", 5, 0, resumes=True).expect_id(PUBREL, released.packet_id)
        reader.send(PUBCOMP, released.packet_id.to_bytes(2))
        self.assertEqual([reader.receive(2)], again(unacknowledged))
        self.assertEqual([reader.receive(2).payload for _ in range(2)], ["1", "3"])

    def test_the_receive_maximum_counts_messages_until_their_pubrel(self):
        client = self.connect("hoarder", 5)
        for packet_id in range(1, 101):
            client.offer(packet_id, "hoard", "").expect_id(PUBREC, packet_id)
        client.release(1).offer(101, "hoard", "").expect_id(PUBREC, 101)
        self.assertEqual(client.offer(102, "hoard", "").last_code(), (DISCONNECT, 0x93))

    def test_aliases_and_subscription_identifiers(self):
        client, alias = self.connect("terse", 5, properties=b"\x22\0\x01"), b"\x23\0\x01"
        client.subscribe("$app/#", 0, b"\x0b\x05").subscribe("$app/a", 0, b"\x0b\x06")
        writer = self.connect("terser", 5)
        for topic in "$app/a", "", "$app/b":
            writer.publish(topic, "x", properties=alias)
        both = client.properties(alias + b"\x0b\x05\x0b\x06") + b"x"
        self.assertEqual(
            [client.expect(0x30) for _ in range(3)],
            [text("$app/a") + both, text("") + both, text("$app/b") + b"\x02\x0b\x05x"],
        )

    def test_a_shared_subscription_gives_the_others_what_a_member_has_not_acknowledged(self):
        boss, group = self.connect("dealer"), "$share/crew/tasks/+"
        boss.publish("tasks/old", "retained", retain=True)
        quitter = self.connect("quitter").subscribe(group)
        stayer = self.connect("stayer", 5, 0, gateway=gateways[1]).subscribe(group)
        for number in range(4):
            boss.publish("tasks/new", str(number))
        done, undone, *own = (member.receive() for member in (quitter, quitter, stayer, stayer))
        self.assertEqual(sorted(message.payload for message in (done, undone, *own)), list("0123"))
        quitter.acknowledge(done)
        quitter.socket.close()
        self.assertEqual(stayer.receive().payload, undone.payload)
        for message in own:
            stayer.acknowledge(message)

        # Nobody is online, and a persistent session keeps the group alive.
        stayer.send(DISCONNECT)
        self.assertIsNone(stayer.next())
        boss.publish("tasks/new", "waited")
        heir, owed = self.connect("crew-heir").subscribe(group), {undone.payload, "waited"}
        self.assertEqual({heir.receive().payload for _ in owed}, owed)
        stayer = self.connect("stayer", 5, 0, resumes=True).subscribe("stayer")
        boss.publish("stayer", "nothing before")
        self.assertEqual(stayer.receive().payload, "nothing before")
        stayer.send(0x82, b"\0\x01\0" + text("$share/crew") + b"\x01")
        self.assertEqual(stayer.expect(SUBACK)[-1], 0x8F)

    def test_a_client_that_reconnects_without_acknowledging_loses_nothing(self):
        boss, client = self.connect("nag"), self.connect("flapper", 4, 0).subscribe("flap")
        # Beyond the number of segments that a queue may have.
        for count in range(1, 13):
            boss.publish("flap", str(count))
            self.assertEqual([int(client.receive().payload) for _ in range(count)], list(range(1, count + 1)))
            client.send(DISCONNECT)
            self.assertIsNone(client.next())
            client = self.connect("flapper", 4, 0, resumes=True, gateway=gateways[count % 2])

    def test_wills_and_disconnect_events_outlive_a_killed_gateway(self):
        doomed, heir = Gateway(fleet).ready(), Device(fleet, "raw", gateways[0].mqtt, "executor")
        self.addCleanup(heir.close)
        for topic_filter in "last/#", "$aws/events/presence/disconnected/vanished":
            heir.subscribe(topic_filter)
        for name in "returning", "vanished":
            self.connect(name, 4, CLEAN | WILL, text("last/words") + text(name), gateway=doomed)
        doomed.kill()
        self.connect("returning").publish("last/words", "online")
        *words, event = sorted((heir.next() for _ in range(4)), key=lambda message: b"vanished" in message.payload)
        self.assertEqual([message.payload for message in words], [b"returning", b"online", b"vanished"])
        self.assertIn(b'"disconnectReason":"SERVER_ERROR"', event.payload)

    def test_the_bus_carries_a_message_only_to_the_gateways_of_its_subscribers(self):
        writer, reader = (Device(fleet, "raw", gateways[n].mqtt, f"bulky-{n}") for n in (0, 1))
        reader.subscribe("bulk/wanted")

        def messages_on_the_bus(topic):
            counters = [(gateways[0], "written"), (gateways[0], "read"), (gateways[1], "read")]
            before = [gateway.bus_bytes(direction) for gateway, direction in counters]
            self.assertEqual([writer.publish(topic, "x" * 100_000), writer.publish("bulk/wanted")], ["Success"] * 2)
            while reader.next().payload:
                pass
            return [(gateway.bus_bytes(way) - then) // 100_000 for (gateway, way), then in zip(counters, before)]

        self.assertEqual(messages_on_the_bus("bulk/unwanted"), [0, 0, 0])
        self.assertEqual(messages_on_the_bus("bulk/wanted"), [1, 0, 1])

    def test_a_message_expiry_interval_of_0_is_accepted(self):
        will = bytes([len(EXPIRY_0)]) + EXPIRY_0 + text("brief/will") + text("gone")
        reader = Device(fleet, "raw", gateways[0].mqtt, "reader")
        self.addCleanup(reader.close)
        self.assertEqual(reader.subscribe("brief/#"), "Granted QoS 1")
        brief = self.connect("brief", 5, CLEAN | WILL, will)
        brief.publish("brief/expiring", "x", properties=EXPIRY_0)
        brief.publish("brief/lasting", "x")
        # On a slow machine the first one expires on its way.
        if (message := reader.next()).topic != "brief/lasting":
            self.assertEqual(message.properties.MessageExpiryInterval, 1)

    def test_a_wrong_connect_is_refused(self):
        will, wild = b"\0" + text("a") + text("b"), b"\x06\x08" + text("a/#") + text("a") + text("b")
        for arguments, code in (
            (("c", 6), 0x01),
            (("", 4, 0), 0x02),
            (("c", 5, CLEAN | WILL, wild), 0x82),
            (("c", 4, CLEAN | WILL_QOS_1), None),
            (("c", 4, CLEAN | WILL_RETAIN), None),
            (("c", 5, CLEAN | WILL_QOS_1), 0x82),
            (("c", 5, CLEAN | WILL_RETAIN), 0x82),
            (("c", 4, CLEAN | PASSWORD, text("secret")), None),
        ):
            with self.subTest(arguments):
                self.assertEqual(Raw(gateways[0], *arguments).last_code(), code and (CONNACK, code))
        self.connect("password", 5, CLEAN | PASSWORD, text("secret"))
        self.connect("exact", 5, CLEAN | WILL | WILL_QOS_2, will)

    def test_a_wrong_packet_ends_the_connection(self):
        publish = text("a") + b"\0\x01"
        cases = (
            (4, 0x82, b"\0\x01" + text("a") + b"\x01" + text("b") + b"\x05", None),
            (5, 0x82, b"\0\x01\0" + text("a") + b"\x41", 0x82),
            (5, 0x82, b"\0\x01\0" + text("$share/g/a") + b"\x05", 0x82),
            (4, 0xA2, b"\0\x01", None),
            (5, 0xA2, b"\0\x01\0", 0x82),
            (5, 0x32, publish + b"\x06\x08" + text("a/#"), 0x82),
            (5, 0x32, publish + b"\x02\x0b\x01", 0x82),
            (5, 0x32, publish + b"\x03\x23\0\x21", 0x94),
            (5, 0x32, text("") + b"\0\x01\x03\x23\0\x01", 0x82),
            (5, DISCONNECT, b"\0\x05\x11\0\0\0\x09", 0x82),
        )
        for number, (level, first, body, code) in enumerate(cases):
            with self.subTest((level, first, body)):
                client = self.connect(f"wrong{number}", level)
                client.send(first, body)
                self.assertEqual(client.last_code(), code and (DISCONNECT, code))


if __name__ == "__main__":
    unittest.main()
