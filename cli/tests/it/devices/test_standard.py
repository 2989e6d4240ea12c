"""The MUSTs of MQTT, packet by packet: resends, wills, and what ends a connection."""

import socket
import unittest
from typing import NamedTuple

from fleet import BOUND_S, Device, Fleet, Gateway

CLEAN, WILL, WILL_QOS_1, WILL_QOS_2, WILL_RETAIN, PASSWORD = 0x02, 0x04, 0x08, 0x10, 0x20, 0x40
CONNACK, PUBACK, SUBACK, UNSUBACK, PINGRESP, DISCONNECT = 0x20, 0x40, 0x90, 0xB0, 0xD0, 0xE0
EXPIRY_0 = b"\x26\0\x01k\0\x01v\x02\0\0\0\0"

fleet = Fleet()
gateways = []


def setUpModule():
    unittest.addModuleCleanup(fleet.cleanup.close)
    fleet.start_dev("--no-gateway", "--no-worker")
    gateways.extend(Gateway(fleet) for _ in range(2))
    fleet.run("braid thing create raw --policy all-topics")
    for gateway in gateways:
        gateway.ready()


def text(value):
    return len(value).to_bytes(2) + value.encode()


class Received(NamedTuple):
    payload: str
    packet_id: int
    dup: bool
    retain: bool


class Raw:
    """A connection that has sent its CONNECT. Its packets are shorter than 128 bytes."""

    def __init__(self, client_id, level=4, flags=CLEAN, tail=b"", gateway=None):
        plain = socket.create_connection(("127.0.0.1", (gateway or gateways[0]).mqtt), BOUND_S)
        self.socket, self.level = fleet.tls("raw").wrap_socket(plain, server_hostname="localhost"), level
        session = self.properties(b"" if flags & CLEAN else b"\x11\0\0\0\x3c")
        self.send(0x10, text("MQTT") + bytes([level, flags, 0, 60]) + session + text(client_id) + tail)

    def properties(self, encoded=b""):
        return bytes([len(encoded)]) + encoded if self.level == 5 else b""

    def send(self, first, body=b""):
        self.socket.sendall(bytes([first, len(body)]) + body)

    def read(self, count):
        data = b""
        while len(data) < count and (more := self.socket.recv(count - len(data))):
            data += more
        return data

    def next(self):
        """A packet's first byte and its body, or None at the end."""
        header = self.read(2)
        return (header[0], self.read(header[1])) if header else None

    def expect(self, first):
        packet = self.next()
        assert packet and packet[0] == first, packet
        return packet[1]

    def accepted(self, session_present=False):
        assert self.expect(CONNACK)[:2] == bytes([session_present, 0])
        return self

    def last_code(self):
        """The type and the reason code of the packet before the end. None if there is none."""
        with self.socket:
            packet = self.next()
            assert packet is None or self.next() is None
        return packet and (packet[0], packet[1][packet[0] == CONNACK])

    def subscribe(self, topic_filter):
        self.send(0x82, b"\0\x01" + self.properties() + text(topic_filter) + b"\x01")
        assert self.expect(SUBACK)[-1] == 1
        return self

    def publish(self, topic, payload, retain=False, properties=b""):
        self.send(0x32 | retain, text(topic) + b"\0\x01" + self.properties(properties) + payload.encode())
        assert self.expect(PUBACK)[2:3] in (b"", b"\0")

    def receive(self):
        first, body = self.next()
        assert first & 0xF6 == 0x32, (first, body)
        rest = body[2 + body[1] :]
        payload = rest[3 + rest[2] :] if self.level == 5 else rest[2:]
        return Received(payload.decode(), int.from_bytes(rest[:2]), bool(first & 0x08), bool(first & 0x01))

    def acknowledge(self, message):
        self.send(PUBACK, message.packet_id.to_bytes(2))
        self.send(0xC0)
        self.expect(PINGRESP)


def again(*messages):
    return [message._replace(dup=True) for message in messages]


class Standard(unittest.TestCase):
    def connect(self, client_id, *arguments, resumes=False, **options):
        client = Raw(client_id, *arguments, **options)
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
        # This one has not seen the connection begin. The other has told it by the time that it stores a later message.
        late = Gateway(fleet).ready()
        self.connect("witness", gateway=gateways[1]).publish("witness", "")
        take_over(late)
        self.assertEqual(self.connect("latecomer").subscribe("status/plug").receive().payload, "Online")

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
            (("c", 5, CLEAN | WILL | WILL_QOS_2, will), 0x9B),
            (("c", 5, CLEAN | WILL, wild), 0x82),
            (("c", 4, CLEAN | WILL_QOS_1), None),
            (("c", 4, CLEAN | WILL_RETAIN), None),
            (("c", 5, CLEAN | WILL_QOS_1), 0x82),
            (("c", 5, CLEAN | WILL_RETAIN), 0x82),
            (("c", 4, CLEAN | PASSWORD, text("secret")), None),
        ):
            with self.subTest(arguments):
                self.assertEqual(Raw(*arguments).last_code(), code and (CONNACK, code))
        self.connect("password", 5, CLEAN | PASSWORD, text("secret"))
        self.connect("lowered", 4, CLEAN | WILL | WILL_QOS_2, will[1:])

    def test_a_wrong_packet_ends_the_connection(self):
        publish = text("a") + b"\0\x01"
        cases = (
            (4, 0x82, b"\0\x01" + text("a") + b"\x01" + text("b") + b"\x05", None),
            (5, 0x82, b"\0\x01\0" + text("a") + b"\x41", 0x82),
            (5, 0x82, b"\0\x01\x02\x0b\x01" + text("a") + b"\x01", 0xA1),
            (4, 0xA2, b"\0\x01", None),
            (5, 0xA2, b"\0\x01\0", 0x82),
            (5, 0x32, publish + b"\x06\x08" + text("a/#"), 0x82),
            (5, 0x32, publish + b"\x02\x0b\x01", 0x82),
            (5, 0x32, publish + b"\x03\x23\0\x01", 0x94),
            (5, 0x34, publish + b"\0", 0x9B),
        )
        for number, (level, first, body, code) in enumerate(cases):
            with self.subTest((level, first, body)):
                client = self.connect(f"wrong{number}", level)
                client.send(first, body)
                self.assertEqual(client.last_code(), code and (DISCONNECT, code))


if __name__ == "__main__":
    unittest.main()
