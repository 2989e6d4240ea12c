"""What the scenarios share: a cluster, its gateways, and paho clients that record what happens to them."""

import json
import os
import queue
import random
import re
import shlex
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import boto3
from botocore.config import Config
from paho.mqtt import client as mqtt

BRAID = Path(os.environ["BRAID"]).resolve()
ROOT = Path(__file__).resolve().parents[4]
BOUND_S = 60

for name in [name for name in os.environ if re.match(r"BRAID_|AWS_|.*_proxy$", name, re.IGNORECASE)]:
    del os.environ[name]
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)


def eventually(what, find):
    """Returns the first result of `find` that is true."""
    deadline = time.monotonic() + BOUND_S
    while not (found := find()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.01)
    return found


def free_ports(count):
    """The first of consecutive ports, below those that the kernel hands out."""
    while True:
        first = random.randrange(11_000, 20_000)
        try:
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return first


class Program:
    def __init__(self, fleet, name, *command):
        self.fleet, self.command, self.log_file = fleet, [str(word) for word in command], fleet.home / f"{name}.log"
        self.start()
        fleet.cleanup.callback(self.stop)

    def start(self):
        with self.log_file.open("wb") as log:
            self.process = subprocess.Popen(
                self.command, cwd=self.fleet.home, env=self.fleet.environment, stdout=log, stderr=log
            )

    def wait_for(self, pattern):
        def find():
            assert self.process.poll() is None, self.log_file.read_text()
            return re.search(pattern, self.log_file.read_text())

        return eventually(f"{pattern} in {self.log_file.name}", find)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.terminate()
        return self.process.wait()


class Gateway(Program):
    """Keeps its ports when it is started again."""

    def __init__(self, fleet, settings="", *flags):
        first = free_ports(6)
        self.mqtt, self.https, self.http, self.tcp, self.udp, self.metrics = range(first, first + 6)
        ports = ("mqtt", "https", "http", "tcp", "udp", "metrics")
        listen = "".join(f'{kind}_listen = "127.0.0.1:{getattr(self, kind)}"\n' for kind in ports)
        (fleet.home / f"gateway-{first}.toml").write_text(listen + settings)
        super().__init__(fleet, f"gateway-{first}", BRAID, "gateway", "--config", f"gateway-{first}.toml", *flags)

    def ready(self):
        self.wait_for("is ready")
        return self

    def find_metric(self, series):
        metrics = urllib.request.urlopen(f"http://127.0.0.1:{self.metrics}/metrics").read().decode()
        return re.search(rf"{series} (\d+)", metrics)

    def bus_bytes(self, direction):
        return int(self.find_metric(f'bus_bytes_total{{direction="{direction}"}}')[1])

    def dropped(self, reason):
        found = self.find_metric(f'dropped_total{{reason="{reason}"}}')
        return int(found[1]) if found else 0


class Fleet:
    def __init__(self):
        self.cleanup = ExitStack()
        self.home = Path(self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="braid-devices.")))
        self.environment = {**os.environ, "PATH": f"{BRAID.parent}:{os.environ['PATH']}:/usr/sbin"}
        self.ca = str(self.home / "devices-ca.pem")

    def start_dev(self, *flags):
        self.port = free_ports(23)
        self.environment["BRAID_ENDPOINT"] = ",".join(f"127.0.0.1:{self.port + node}" for node in range(3))
        self.dev = Program(self, "dev", BRAID, "dev", "--no-console", f"--port={self.port}", *flags)
        self.dev.wait_for("Stop: Ctrl-C")

    def start_two_gateways(self, things):
        """On a new cluster, where these things may use all topics. Returns when the gateways are ready."""
        self.start_dev("--no-gateway", "--no-worker")
        gateways = [Gateway(self) for _ in range(2)]
        self.run(f"braid thing create {things} --policy all-topics")
        return [gateway.ready() for gateway in gateways]

    def start_secured(self):
        """Returns the nodes of a cluster with certificates and access keys."""
        ports = range(first := free_ports(9), first + 9, 3)
        nodes = " ".join(f"--node {zone}=localhost:{port}" for zone, port in zip("abc", ports))
        self.run(f"braid cluster init cluster {nodes} --metrics off")
        self.environment["BRAID_ENDPOINT"] = ",".join(f"https://localhost:{port}" for port in ports)
        self.environment.update(BRAID_CA="cluster/ca.pem", BRAID_KEY_FILE="cluster/admin.key")
        return [Program(self, f"node-{n}", BRAID, "node", "--config", f"cluster/node-{n}/node.toml") for n in (1, 2, 3)]

    def run(self, line, exit_code=0):
        """Returns stdout, or stderr if the command is expected to fail. `exit_code=None` takes any."""
        done = self.execute(line, exit_code)
        return done.stderr if exit_code else done.stdout

    def doctor(self, flags=""):
        """Its first whole report. On a busy machine, a part may time out."""

        def whole():
            report = self.run(f"braid doctor {flags}", None)
            return "could not be examined" not in report and report

        return eventually("a whole report of the doctor", whole)

    def stderr(self, line):
        return self.execute(line, 0).stderr

    def execute(self, line, exit_code):
        done = subprocess.run(
            shlex.split(line),
            cwd=self.home,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=BOUND_S,
            check=False,
        )
        assert exit_code in (done.returncode, None), f"{line}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done

    def records(self, stream):
        return [json.loads(line) for line in self.run(f"braid get {stream} --lines").splitlines()]

    def files(self, thing):
        return str(self.home / f"{thing}.pem"), str(self.home / f"{thing}.key")

    def mosquitto_flags(self, thing, port):
        return f"-h localhost -p {port} --cafile devices-ca.pem --cert {thing}.pem --key {thing}.key"

    def tls(self, thing=None):
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        if thing:
            context.load_cert_chain(*self.files(thing))
        return context

    def iot_data(self, url, key="test:test", thing=None):
        key_id, secret = key.split(":")
        config = Config(retries={"total_max_attempts": 1}, client_cert=thing and self.files(thing))
        session = boto3.Session(aws_access_key_id=key_id, aws_secret_access_key=secret, region_name="us-east-1")
        return session.client("iot-data", endpoint_url=url, verify=self.ca, config=config)


class Device:
    """A paho client. `prepare` may set its options before it connects."""

    def __init__(self, fleet, thing, port, client_id=None, v5=True, clean=True, prepare=None, options=None, **connect):
        self.messages, self.connacks, self.ends = queue.Queue(), queue.Queue(), queue.Queue()
        self.acks = {}
        version = {"protocol": mqtt.MQTTv5} if v5 else {"clean_session": clean}
        options = {"reconnect_on_failure": False, **version, **(options or {})}
        self.client = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, thing if client_id is None else client_id, **options
        )
        self.client.tls_set_context(fleet.tls(thing))
        self.client.on_connect = lambda _client, _data, flags, code, _properties: self.connacks.put((flags, code))
        self.client.on_disconnect = lambda _client, _data, _flags, code, _properties: self.ends.put(code)
        self.client.on_message = lambda _client, _data, message: self.messages.put(message)
        self.client.on_publish = self.client.on_subscribe = self.acknowledged
        if prepare:
            prepare(self.client)
        self.client.connect("localhost", port, **({"clean_start": clean} if v5 else {}), **connect)
        self.client.loop_start()
        eventually("a CONNACK", lambda: self.connacks.qsize() or self.ends.qsize())
        flags, self.connack = self.connacks.get_nowait()
        self.session_present = flags.session_present

    def acknowledged(self, _client, _data, packet_id, code, _properties):
        self.acks[packet_id] = code

    def wait(self, packet_id):
        """The reason code of a PUBACK or SUBACK, or None if the connection ends first."""
        eventually("an acknowledgment", lambda: packet_id in self.acks or not self.ends.empty())
        return self.acks.pop(packet_id, None)

    def publish(self, topic, payload="", qos=1, **more):
        payload = json.dumps(payload) if isinstance(payload, dict) else payload
        return self.wait(self.client.publish(topic, payload, qos=qos, **more).mid)

    def subscribe(self, topic_filter, **options):
        return self.wait(self.client.subscribe(topic_filter, **(options or {"qos": 1}))[1])[0]

    def next(self):
        return self.messages.get(timeout=BOUND_S)

    def next_json(self):
        return json.loads(self.next().payload)

    def ended(self):
        return self.ends.get(timeout=BOUND_S)

    def drop(self):
        """Ends the connection without a DISCONNECT."""
        self.client.socket().shutdown(socket.SHUT_RDWR)
        self.ended()

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()
