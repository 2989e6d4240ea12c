"""An MQTT client that sends and expects single packets."""

import socket
from typing import NamedTuple

from fleet import BOUND_S

CLEAN, WILL, WILL_QOS_1, WILL_QOS_2, WILL_RETAIN, PASSWORD = 0x02, 0x04, 0x08, 0x10, 0x20, 0x40
CONNACK, PUBACK, SUBACK, UNSUBACK, PINGRESP, DISCONNECT = 0x20, 0x40, 0x90, 0xB0, 0xD0, 0xE0
PUBREC, PUBREL, PUBCOMP = 0x50, 0x62, 0x70
PINGREQ = 0xC0


def text(value):
    return len(value).to_bytes(2) + value.encode()


class Received(NamedTuple):
    payload: str
    packet_id: int
    dup: bool
    retain: bool


class Raw:
    """A connection that has sent its CONNECT. It reads only packets that are shorter than 128 bytes."""

    def __init__(self, gateway, client_id, level=4, flags=CLEAN, tail=b"", properties=b""):
        plain = socket.create_connection(("127.0.0.1", gateway.mqtt), BOUND_S)
        self.socket, self.level = gateway.fleet.tls("raw").wrap_socket(plain, server_hostname="localhost"), level
        session = self.properties(properties + (b"" if flags & CLEAN else b"\x11\0\0\0\x3c"))
        self.send(0x10, text("MQTT") + bytes([level, flags, 0, 60]) + session + text(client_id) + tail)

    def properties(self, encoded=b""):
        return bytes([len(encoded)]) + encoded if self.level == 5 else b""

    def send(self, first, body=b""):
        high, low = divmod(len(body), 128)
        length = [low | 0x80, high] if high else [low]
        self.socket.sendall(bytes([first, *length]) + body)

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

    def subscribe(self, topic_filter, qos=1, properties=b""):
        self.send(0x82, b"\0\x01" + self.properties(properties) + text(topic_filter) + bytes([qos]))
        assert self.expect(SUBACK)[-1] == qos
        return self

    def publish(self, topic, payload, retain=False, properties=b""):
        self.send(0x32 | retain, text(topic) + b"\0\x01" + self.properties(properties) + payload.encode())
        assert self.expect(PUBACK)[2:3] in (b"", b"\0")

    def offer(self, packet_id, topic, payload):
        """Publishes with QoS 2, and reads no response."""
        self.send(0x34, text(topic) + packet_id.to_bytes(2) + self.properties() + payload.encode())
        return self

    def expect_id(self, first, packet_id):
        assert (body := self.expect(first))[:2] == packet_id.to_bytes(2) and body[2:3] in (b"", b"\0"), body
        return self

    def release(self, packet_id):
        self.send(PUBREL, packet_id.to_bytes(2))
        return self.expect_id(PUBCOMP, packet_id)

    def receive(self, qos=1):
        first, body = self.next()
        assert first & 0xF6 == 0x30 | qos << 1, (first, body)
        rest = body[2 + body[1] :]
        payload = rest[3 + rest[2] :] if self.level == 5 else rest[2:]
        return Received(payload.decode(), int.from_bytes(rest[:2]), bool(first & 0x08), bool(first & 0x01))

    def acknowledge(self, message):
        self.send(PUBACK, message.packet_id.to_bytes(2))
        self.ping()

    def ping(self):
        """Nothing else has come."""
        self.send(PINGREQ)
        self.expect(PINGRESP)


def again(*messages):
    return [message._replace(dup=True) for message in messages]
