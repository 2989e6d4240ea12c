"""What the scenarios and the benchmark of telemetry share."""

import json
import socket
from contextlib import suppress

from fleet import BOUND_S, eventually
from remote import start_device


class Probe:
    """A thing with a running `braid device`, and a stream of its own that has all its messages."""

    def __init__(self, fleet, name, port, settings="", stream_flags=""):
        self.fleet, self.name, self.topic = fleet, name, f"soil/{name}"
        fleet.run(f"braid thing create {name}")
        fleet.run(f"braid stream create {name} {stream_flags}")
        fleet.run(f"""braid rule create {name} "SELECT * FROM '+/{name}/#'" --stream {name} --key {name}""")
        self.state = fleet.home / f"{name}-state"
        self.device = start_device(fleet, name, f"localhost:{port}", f"[telemetry]\n{settings}")

    def start(self):
        self.device.start()
        self.device.wait_for("ready for telemetry")

    def connect(self):
        link = socket.socket(socket.AF_UNIX)
        link.settimeout(BOUND_S)
        link.connect(str(self.state / "telemetry.sock"))
        return link

    def request(self, number, **more):
        return json.dumps({"topic": self.topic, "payload": {"n": number}, **more}).encode() + b"\n"

    def send(self, lines, interrupt=lambda: None):
        """The replies that come before the connection ends. `interrupt` runs while they are awaited."""
        replies = []
        with self.connect() as link, link.makefile() as reader, suppress(ConnectionError):
            link.sendall(b"".join(lines))
            link.shutdown(socket.SHUT_WR)
            interrupt()
            replies.extend(line.strip() for line in reader)
        return replies

    def status(self):
        return json.loads(self.fleet.run(f"braid device --config {self.name}.toml --status"))

    def drained(self):
        """The stream's records, once the buffer is empty."""
        eventually("an empty buffer", lambda: self.status()["waiting"] == 0)
        return self.fleet.records(self.name)
