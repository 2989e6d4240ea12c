"""An LwM2M device over OpenSSL's DTLS. It appends each request to the file `meter.requests`: meter.py PORT"""

import itertools
import json
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

METHODS = {1: "read", 2: "execute", 3: "write"}
ACKNOWLEDGEMENT, CHANGED, CONTENT = 0x60, 68, 69
OBSERVE, PATH, PAYLOAD_MARKER = 6, 11, 255
# A confirmable POST to /rd?ep=meter&lwm2m=1.1.
REGISTRATION = b"\x41\x02\0\1t\xb2rd\x48ep=meter\x09lwm2m=1.1\xff</3/0>"
# Encoded options: the content format, without and with Observe before it.
SENML = b"\xc1\x6e"
OBSERVED_SENML = b"\x60\x61\x6e"


def parse_options(data: bytes) -> list[tuple[int, bytes]]:
    options = []
    number = 0
    rest = iter(data)
    while (head := next(rest, PAYLOAD_MARKER)) != PAYLOAD_MARKER:
        delta, length = (size + next(rest) if size == 13 else size for size in divmod(head, 16))
        number += delta
        options.append((number, bytes(itertools.islice(rest, length))))
    return options


def respond(request: bytes) -> bytes:
    token_length = request[0] % 16
    id_and_token = request[2 : 4 + token_length]
    options = parse_options(request[4 + token_length :])
    path = "".join(f"/{value.decode()}" for number, value in options if number == PATH)
    method = "observe" if OBSERVE in dict(options) else METHODS[request[1]]
    with Path("meter.requests").open("a") as log:
        print(method, path, file=log)
    if method in ("execute", "write"):
        return bytes([ACKNOWLEDGEMENT | token_length, CHANGED]) + id_and_token
    header = bytes([ACKNOWLEDGEMENT | token_length, CONTENT]) + id_and_token
    payload = bytes([PAYLOAD_MARKER]) + json.dumps([{"n": path, "v": 87}]).encode()
    return header + (OBSERVED_SENML if method == "observe" else SENML) + payload


def serve(port: int) -> None:
    """Returns if no gateway listens. OpenSSL ends with its input, so also when this process is killed."""
    command = f"openssl s_client -quiet -no_ign_eof -nocommands -dtls1_2 -mtu 1400 -connect 127.0.0.1:{port}"
    command += f" -cipher PSK-AES128-CCM8@SECLEVEL=0 -psk_identity meter -psk {Path('meter.psk').read_text()}"
    link, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with subprocess.Popen(command.split(), stdin=other_end, stdout=other_end), link, suppress(ConnectionError):
        other_end.close()
        link.send(REGISTRATION)
        while packet := link.recv(2048):
            if packet[1] in METHODS:
                link.send(respond(packet))


if __name__ == "__main__":
    while True:
        serve(int(sys.argv[1]))
        time.sleep(0.5)
