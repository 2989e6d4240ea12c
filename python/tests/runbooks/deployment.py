"""A secured, tiered cluster that is set up from the manual, and the shells in which its operator types the pages' commands.

Each machine is a directory, and its address 10.0.0.N is a port on loopback. `sudo` changes no user, and `systemctl` runs
the unit's own command: scripts/test-deb tests the real ones.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess

from cluster import BOUND_S, PROGRAM, wait_for
from load import Load
from manual import ROOT
from pages import find, steps
from terminal import Terminal, free_ports

# The code of the pages that has been typed.
TYPED = set()

# A machine takes a port for clients, one for nodes and one for metrics. The last address is the drill's.
_MACHINES = 7
_PORTS_EACH = 3

_SYSTEM = """
sudo() { if [ "$1" = -u ]; then shift 2; fi; "$@"; }
systemctl() {
  case "$*" in
    'enable braid') ;;
    'stop braid') if [ -n "$node" ]; then kill $node; wait $node; fi ;;
    'restart braid')
      # After `braid node stop`, the process may be gone already.
      if [ -n "$node" ]; then kill $node 2>/dev/null || true; fi
      systemctl start braid ;;
    'start braid' | 'enable --now braid')
      # systemd holds a start back until the stopping process has ended.
      if [ -n "$node" ]; then wait $node; fi
      env -i PATH="$PATH" EXEC_START >>node.log 2>&1 &
      node=$! ;;
    *) false ;;
  esac
}
"""


def substitute(text, replacements):
    pattern = "|".join(map(re.escape, sorted(replacements, key=len, reverse=True)))
    return re.sub(pattern, lambda old: str(replacements[old[0]]), text) if replacements else text


class Shell(Terminal):
    def __init__(self, directory, replacements):
        directory.mkdir(parents=True, exist_ok=True)
        super().__init__(directory, directory / "terminal.log")
        self.directory = directory
        self.replacements = replacements

    def begin(self, code, placeholders=None, flags=""):
        """Types a page's command with values for its placeholders, and with the flags that the page says to add."""
        placeholders = placeholders or {}
        assert all(old in code.text for old in placeholders), f"{code} lacks one of {list(placeholders)}"
        TYPED.add(code)
        self._command = substitute(f"{code.text} {flags}".strip(), self.replacements | placeholders)
        self.type(self._command)

    def finish(self, exit_code=0):
        """Waits for the command, and returns what it has printed."""
        actual = self.exit_code()
        print(f"{self.directory.name}$ {self._command}\n{self.printed()[:3000]}", end="")
        assert actual == exit_code, f"`{self._command}` exits with {actual}:\n{self.printed()}"
        return self.printed()

    def do(self, code, placeholders=None, flags="", exit_code=0):
        self.begin(code, placeholders, flags)
        return self.finish(exit_code)

    def follow(self, section):
        return "".join(self.do(step) for step in steps(section))

    def repeat(self, code, until, placeholders=None, flags="", exit_code=0):
        """Repeats a command until it has this exit code, and prints these words."""

        def prints_them():
            self.begin(code, placeholders, flags)
            return self.exit_code() == exit_code and until in self.printed()

        try:
            wait_for(f"`{code}` prints {until!r}", prints_them)
        finally:
            print(f"{self.directory.name}$ {self._command}\n{self.printed()[:3000]}", end="")
        return self.printed()

    def watch(self, code, until):
        """Runs a command that does not end by itself."""
        self.begin(code)
        wait_for(f"`{code}` prints {until!r}", lambda: until in self.printed())
        os.killpg(self._bash.pid, signal.SIGINT)
        assert self.exit_code() in (0, 130), self.printed()

    def enter(self, command, exit_code=0):
        """Runs a command that is not from a page."""
        self._command = substitute(command, self.replacements)
        self.type(self._command)
        return self.finish(exit_code)


class Machine(Shell):
    def __init__(self, directory, port, replacements):
        self.address = f"127.0.0.1:{port}"
        self.files = directory / "etc/braid"
        self.data = directory / "var/lib/braid"
        self.files.mkdir(parents=True)
        self.data.mkdir(parents=True)
        own = {"/etc/braid": self.files, "/var/lib/braid": self.data, "-o braid": f"-o {os.getuid()}"}
        super().__init__(directory, replacements | own)
        unit = (ROOT / "packaging/debian/service").read_text()
        start = re.search(r"^ExecStart=/usr/bin/(.*)", unit, re.MULTILINE)[1]
        self._send(_SYSTEM.replace("EXEC_START", substitute(start, own)))

    def receive(self, file):
        shutil.copy(file, self.files)

    def configure(self, settings):
        """Adds settings above the tables of node.toml."""
        file = self.files / "node.toml"
        file.write_text(substitute(settings, self.replacements) + file.read_text())

    def replace_members(self, tables):
        file = self.files / "node.toml"
        file.write_text(file.read_text().partition("\n[[cluster]]")[0] + tables)

    def crash(self):
        self.enter("kill -9 $node; wait $node || node=")


class Deployment(contextlib.ExitStack):
    """`nodes` has the machines of the cluster's members, by their node ids."""

    def __init__(self, directory, bucket):
        super().__init__()
        self.directory = directory
        self.bucket = bucket
        self.folder = directory / "operator/orders"
        self.nodes = {}
        self._first_port = free_ports(_MACHINES * _PORTS_EACH)
        self._replacements = {
            "/mnt/backups": directory.parent,
            "localhost:7170": f"localhost:{self.port(_MACHINES)}",
            # For nodes on loopback, these directories are not the default.
            "--metrics 0.0.0.0": "--metrics 127.0.0.1 --installed-in /etc/braid --data-dir /var/lib/braid",
            **bucket.replacements,
        }
        for host in range(1, _MACHINES):
            self._replacements[f"10.0.0.{host}"] = f"127.0.0.1:{self.port(host)}"
            self._replacements[f"10.0.0.{host}:7070"] = f"127.0.0.1:{self.port(host)}"
        self.operator = self.enter_context(Shell(self.folder.parent, self._replacements))
        self.load = self.enter_context(Load(self))

    def port(self, host):
        return self._first_port + (host - 1) * _PORTS_EACH

    def new_machine(self, node):
        machine = Machine(self.directory / f"machine-{node}", self.port(node), self._replacements)
        self.nodes[node] = self.enter_context(machine)
        return machine

    def init(self, placeholders=None, flags=""):
        self.operator.do(*steps("production.md#3-make-certificates-and-keys"), placeholders, flags)

    def install(self, node):
        """Installs a node's folder on a new machine, with the bucket's settings. Does not start the node."""
        machine = self.new_machine(node)
        folder = self.folder / f"node-{node}"
        for file in folder.iterdir():
            (machine.directory / file.name).write_text(substitute(file.read_text(), machine.replacements))
        section = "production.md#4-start-the-nodes"
        machine.do(find(section, "node.key"), {} if (folder / "ca.key").exists() else {" ca.key": ""})
        machine.do(find(section, "node.pem"))
        machine.configure(find("tiered-storage.md#turn-it-on", "object_store = ").text)
        (machine.files / "s3.key").write_text(self.bucket.KEY)
        machine.do(find(section, "--check"))
        return machine

    def start(self):
        section = "production.md#4-start-the-nodes"
        for machine in self.nodes.values():
            machine.do(find(section, "systemctl"))
        self.operator.do(find(section, "BRAID_ENDPOINT"))
        self.operator.do(find(section, "BRAID_CA"))
        self.operator.do(find(section, "cluster health"))
        self.give_addresses()

    def found(self, placeholders=None, flags=""):
        """Starts a new cluster. From then on, records of `clicks` are written, read and moved to the bucket."""
        self.init(placeholders, flags)
        for node in range(1, len(list(self.folder.glob("node-*"))) + 1):
            self.install(node)
        self.start()
        create = find("production.md#5-give-each-application-a-key", "braid stream create")
        self.operator.do(create, flags="--local-retention 0s")
        self.load.start()

    def join(self, node, zone, flags=""):
        invite, join, *start = steps("security.md#add-a-node")
        invitation = self.operator.do(invite).split()[0]
        machine = self.new_machine(node)
        place = {"braid://…": invitation, "eu-1a=10.0.0.4": f"{zone}={machine.address}"}
        machine.do(join, place, f"{flags} --installed-in /etc/braid --data-dir /var/lib/braid")
        for step in start:
            machine.do(step)
        self.wait_until_ready(machine)
        self.give_addresses()

    def wait_until_ready(self, machine):
        ready = find("operations.md#start", "braid node ready")
        self.operator.repeat(ready, "", {"HOST:PORT": f"https://{machine.address}"})

    def variables(self):
        return {
            "BRAID_ENDPOINT": ",".join(f"https://{machine.address}" for machine in self.nodes.values()),
            "BRAID_CA": str(self.folder / "ca.pem"),
            "BRAID_KEY_FILE": str(self.folder / "admin.key"),
        }

    def give_addresses(self):
        for shell in (self.operator, *self.nodes.values()):
            shell._send("export " + " ".join(f"{name}={value}" for name, value in self.variables().items()))

    def braid(self, command):
        """Returns the standard output of a command that must succeed."""
        environment = os.environ | self.variables()
        return subprocess.check_output([PROGRAM, *command.split()], env=environment, text=True, timeout=BOUND_S)

    def ask(self, command):
        return json.loads(self.braid(f"{command} -o json"))

    def restart_each(self):
        """Restarts one node at a time, as for an upgrade."""
        _install, *restart = steps("upgrade.md#2-upgrade-each-node")
        for node, machine in self.nodes.items():
            for step in restart:
                machine.do(step, {"NODE": node} if "NODE" in step.text else {})

    def stop(self):
        for machine in self.nodes.values():
            machine.enter("systemctl stop braid")

    def wait_for_objects(self):
        wait_for("`clicks` has objects", lambda: self.ask("stream describe clicks")["storage"]["objects"])

    def restart_all_and_find_each_record_once(self):
        self.wait_for_objects()
        self.load.stop()
        for machine in self.nodes.values():
            machine.crash()
        for machine in self.nodes.values():
            machine.enter("systemctl start braid")
        self.operator.do(find("production.md#4-start-the-nodes", "cluster health"))
        self.load.assert_stored()
        self.operator.follow("verify.md#verify-the-replicas")
