"""What the scenarios and the benchmark of tunnels share."""

import json
import os
import re
import socket
import sys
import threading
from contextlib import suppress
from pathlib import Path

from fleet import BOUND_S, BRAID, Fleet, Gateway, Program, eventually, free_ports


def serve(handle):
    """Runs `handle` for each connection to the port that it returns."""
    listener = socket.create_server(("127.0.0.1", 0))

    def run(connection):
        with connection, suppress(OSError):
            handle(connection)

    def accept():
        while True:
            threading.Thread(target=run, args=listener.accept()[:1], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener.getsockname()[1]


def copy(source, target, most=float("inf")):
    with suppress(OSError):
        while most > 0 and (data := source.recv(1 << 16)):
            target.sendall(data)
            most -= len(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def connect(port):
    return socket.create_connection(("127.0.0.1", port), BOUND_S)


def frame(value):
    text = json.dumps(value).encode()
    return b"\1" + len(text).to_bytes(2, "big") + text


def proxy(next_port, most=lambda: float("inf"), most_to_server: float = float("inf")):
    """A TCP load balancer. It drops both directions at the server's FIN.

    It cuts a connection after `most()` bytes to the client, or `most_to_server` bytes to the server.
    """

    def forward(client):
        with connect(next_port()) as server:
            threading.Thread(target=copy, args=(client, server, most_to_server), daemon=True).start()
            copy(server, client, most())
            server.shutdown(socket.SHUT_RDWR)

    return serve(forward)


def start_device(fleet, thing, gateway, settings, *prefix):
    head = f'thing = "{thing}"\ngateway = "{gateway}"\nstate_dir = "{thing}-state"\n'
    (fleet.home / f"{thing}.toml").write_text(head + settings)
    device = Program(fleet, thing, *prefix, BRAID, "device", "--config", f"{thing}.toml")
    device.wait_for("ready for")
    return device


def execution(fleet, job):
    """Waits for the end of the job's only execution, and returns its JSON as text."""

    def ended():
        text = fleet.run(f"braid job executions {job} -o json")
        return re.search("SUCCEEDED|FAILED|REJECTED", text) and text

    return eventually(f"the end of {job}", ended)


class Tunnel(Program):
    def __init__(self, fleet, thing, service, *flags):
        self.port = free_ports(1)
        flags = f"--service={service}", f"--listen=127.0.0.1:{self.port}", "-ojson", *flags
        super().__init__(fleet, f"tunnel-{self.port}", BRAID, "tunnel", "open", thing, *flags)
        self.id = json.loads(self.wait_for(r"\{.*listen.*\}")[0])["tunnel"]


def isolate():
    """Runs this program again in a network namespace of its own. It needs root."""
    if not os.environ.get("IS_ISOLATED"):
        os.execvpe("unshare", ["unshare", "--net", "--mount", *sys.orig_argv], {**os.environ, "IS_ISOLATED": "1"})


class Field(Fleet):
    """After `isolate`: two gateways, and the device cam in a second namespace, with an sshd on its loopback."""

    GATEWAY, DEVICE = "192.0.2.1", "192.0.2.2"

    def start(self):
        self.run("ip link set lo up")
        self.run("mount -t tmpfs tmpfs /run")
        Path("/run/sshd").mkdir()
        for line in (
            "netns add field",
            "link add office type veth peer name field netns field",
            f"address add {self.GATEWAY}/30 dev office",
            "link set office up",
            f"-n field address add {self.DEVICE}/30 dev field",
            "-n field link set field up",
            "-n field link set lo up",
        ):
            self.run(f"ip {line}")
        self.start_dev("--no-gateway")
        self.run("braid thing create cam")
        (self.home / "files").mkdir()
        (self.home / "near.toml").write_text(
            f'mqtt_listen = "{self.GATEWAY}:8883"\nhttps_listen = "{self.GATEWAY}:8443"\n'
            f'hosts = ["{self.GATEWAY}"]\nfiles.location = "{self.home}/files"\n'
        )
        Program(self, "near", BRAID, "gateway", "--config", "near.toml").wait_for("is ready")
        far = Gateway(self, f'files.location = "{self.home}/files"').ready()
        self.near, self.far = f"{self.GATEWAY}:8883", f"localhost:{far.mqtt}"
        for key in "host", "user":
            self.run(f"ssh-keygen -q -t ed25519 -N '' -f {key}")
        (self.home / "known").write_text("* " + (self.home / "host.pub").read_text())
        (self.home / "ssh.conf").write_text(
            "IdentityFile user\nIdentitiesOnly yes\nIdentityAgent none\nUserKnownHostsFile known\nBatchMode yes\n"
        )
        (self.home / "sshd.conf").write_text(
            f"HostKey {self.home}/host\nAuthorizedKeysFile {self.home}/user.pub\nStrictModes no\nPidFile none\n"
            "PasswordAuthentication no\nMaxStartups 100\nSubsystem sftp internal-sftp\n"
        )
        self.start_sshd("127.0.0.1")
        settings = 'services.ssh = "127.0.0.1:22"\nhandlers.download.command = ["true"]'
        self.device = start_device(self, "cam", self.near, settings, "ip", "netns", "exec", "field")

    def start_sshd(self, address):
        line = f"ip netns exec field /usr/sbin/sshd -D -e -f {self.home}/sshd.conf -o ListenAddress={address}"
        Program(self, f"sshd-{address}", *line.split()).wait_for("Server listening")
