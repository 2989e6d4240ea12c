"""One half of a publication with QoS 2, which no MQTT library can interrupt: qos2.py PORT offer|resend"""

import socket
import sys
from pathlib import Path

CONNECT, CONNACK, PUBLISH, PUBREC, PUBREL, PUBCOMP = 0x10, 0x20, 0x34, 0x50, 0x62, 0x70
DUPLICATE = 0x08
PACKET_ID = b"\0\7"
# MQTT 3.1.1, a user name and a password, a persistent session, and a keep-alive of 60 s.
CONNECT_HEADER = b"\0\4MQTT\4\xc0\0\x3c"


def text(value: str) -> bytes:
    return len(value).to_bytes(2, "big") + value.encode()


def main(port: int, resends: bool) -> None:
    with socket.create_connection(("127.0.0.1", port), timeout=60) as link, link.makefile("rb") as responses:

        def exchange(kind: int, body: bytes, expected_kind: int, expected_body: bytes) -> None:
            link.sendall(bytes([kind, len(body)]) + body)
            response = responses.read(4)
            assert response == bytes([expected_kind, 2]) + expected_body, response

        login = text("till") + text("till") + text(Path("password").read_text().strip())
        exchange(CONNECT, CONNECT_HEADER + login, CONNACK, bytes([resends, 0]))
        message = text("shop/till/sales") + PACKET_ID + b"first"
        exchange(PUBLISH | (DUPLICATE if resends else 0), message, PUBREC, PACKET_ID)
        if resends:
            exchange(PUBREL, PACKET_ID, PUBCOMP, PACKET_ID)


if __name__ == "__main__":
    main(int(sys.argv[1]), resends=sys.argv[2] == "resend")
