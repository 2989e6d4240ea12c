"""A scripted LwM2M 1.1 device, over OpenSSL's DTLS or over plain UDP."""

import itertools
import json
import os
import socket
import subprocess
import threading
from collections import namedtuple
from contextlib import suppress

from fleet import Gateway, eventually

CON, NON, ACK, RST = range(4)
GET, POST, PUT, DELETE = range(1, 5)
CREATED, DELETED, CHANGED, CONTENT, CONTINUE = 65, 66, 68, 69, 95
BAD_REQUEST, BAD_OPTION, FORBIDDEN, NOT_FOUND, TOO_LARGE = 128, 130, 131, 132, 141
OBSERVE, PATH, FORMAT, QUERY, BLOCK2, BLOCK1 = 6, 11, 12, 15, 23, 27
SENML = (FORMAT, 110)
Packet = namedtuple("Packet", "kind code id token options payload", defaults=(b"", (), b""))


def encode(packet):
    data = bytes([0x40 | packet.kind << 4 | len(packet.token), packet.code, *divmod(packet.id, 256)]) + packet.token
    last = 0
    for option, given in sorted(packet.options, key=lambda pair: pair[0]):
        value = given.encode() if isinstance(given, str) else given.to_bytes(4, "big").lstrip(b"\0")
        sizes, last = (option - last, len(value)), option
        data += bytes([min(sizes[0], 13) << 4 | min(sizes[1], 13), *(size - 13 for size in sizes if size > 12)]) + value
    return data + (packet.payload and b"\xff" + packet.payload)


def decode(data):
    end, options, option = 4 + data[0] % 16, [], 0
    rest = iter(data[end:])
    while (head := next(rest, 255)) != 255:
        delta, length = (size + next(rest) if size == 13 else size for size in divmod(head, 16))
        option, value = option + delta, bytes(itertools.islice(rest, length))
        options.append((option, value.decode() if option in (PATH, QUERY) else int.from_bytes(value, "big")))
    return Packet(data[0] >> 4 & 3, data[1], data[2] * 256 + data[3], data[4:end], options, bytes(rest))


def start_gateway(fleet, *flags, settings=""):
    (fleet.home / "files").mkdir(exist_ok=True)
    settings += 'lwm2m_listen = "127.0.0.1:0"\nplain_lwm2m_listen = "127.0.0.1:0"\n[files]\nlocation = "files"\n'
    return find_ports(Gateway(fleet, settings, *flags).ready())


def find_ports(gateway):
    gateway.coaps, gateway.coap = (int(gateway.wait_for(rf"{x}lwm2m_listen: .*:(\d+)")[1]) for x in " _")
    return gateway


def udp(port, source="127.0.0.1"):
    link = socket.socket(type=socket.SOCK_DGRAM)
    link.bind((source, 0))
    link.connect(("127.0.0.1", port))
    return link


class Meter:
    def __init__(self, fleet, name):
        self.fleet, self.name, self.ids = fleet, name, itertools.count(1)
        self.values = {"/3/0/0": "long " * 300, "/3/0/9": 87, "/3303/0/5700": 21.5, "/5/0/3": 0, "/5/0/5": 1}
        self.replies, self.tokens, self.written, self.executed, self.ignores = {}, {}, {}, [], ()

    def connect(self, gateway, **environment):
        """From a new address."""
        key = self.fleet.home / f"{self.name}.psk"
        if key.exists():
            self.link, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            command = f"openssl s_client -quiet -dtls1_2 -mtu 1400 -connect 127.0.0.1:{gateway.coaps}"
            command += f" -cipher PSK-AES128-CCM8@SECLEVEL=0 -psk_identity {self.name} -psk {key.read_text()}"
            self.openssl = subprocess.Popen(command.split(), stdin=theirs, stdout=theirs, env=os.environ | environment)
            self.fleet.cleanup.callback(self.openssl.kill)
        else:
            self.link = udp(gateway.coap)
        self.sent_bytes, self.received_bytes, self.ignores = 0, 0, ()
        threading.Thread(target=self.serve, args=[self.link], daemon=True).start()
        return self

    def serve(self, link):
        responses = {}
        with suppress(OSError):
            while (data := link.recv(2048)) and link is self.link:
                self.received_bytes += len(data)
                packet = decode(data)
                if packet.kind in (ACK, RST) or packet.code >= CREATED:
                    self.replies[packet.id] = packet
                elif packet.code not in self.ignores:
                    code, *rest = responses[data] = responses.get(data) or self.respond(packet)
                    link.send(encode(Packet(ACK, code, packet.id, packet.token, *rest)))

    def respond(self, request):
        path, options = "".join(f"/{value}" for key, value in request.options if key == PATH), dict(request.options)
        if request.code == POST:
            self.executed.append(path)
            self.values["/5/0/3"] = 3 if path == "/5/0/2" else 0
            return [CHANGED]
        if request.code == PUT:
            block = options.get(BLOCK1, 0)
            self.written[path] = self.written.get(path, b"")[: block // 16 * (16 << block % 8)] + request.payload
            if path == "/5/0/0":
                self.values.update({"/5/0/3": 1 if block & 8 else 2, "/5/0/5": 0})
            # It asks for blocks of 256 bytes.
            return [CONTINUE, [(BLOCK1, block & ~7 | 4)]] if block & 8 else [CHANGED]
        if path not in self.values:
            return [NOT_FOUND]
        index = options.get(BLOCK2, 0) // 16
        rest = self.senml(path)[index * 256 :]
        extra = [SENML, (BLOCK2, index * 16 + 8 * (len(rest) > 256) + 4)]
        if OBSERVE in options:
            self.tokens[path] = request.token
            extra.append((OBSERVE, 0))
        return [CONTENT, extra, rest[:256]]

    def senml(self, path):
        return json.dumps(
            [{"n": path, "vs" if isinstance(self.values[path], str) else "v": self.values[path]}]
        ).encode()

    def send(self, packet):
        self.replies.pop(packet.id, None)
        self.sent_bytes += self.link.send(encode(packet))

    def call(self, packet):
        self.send(packet)
        return eventually("a reply", lambda: self.replies.get(packet.id))

    def request(self, path, payload=b"", options=(), method=POST):
        options = [*((PATH, part) for part in path.split("/")), *options]
        return self.call(Packet(CON, method, next(self.ids), b"t", options, payload)).code

    def register(self):
        return self.request("rd", b"</3/0>,</5/0>", [(QUERY, part) for part in (f"ep={self.name}", "lwm2m=1.1", "Q")])

    def update(self):
        return self.request(f"rd/{self.name}")

    def notification(self, path, value):
        self.values[path], number = value, next(self.ids)
        return Packet(CON, CONTENT, number, self.tokens[path], [(OBSERVE, number), SENML], self.senml(path))
