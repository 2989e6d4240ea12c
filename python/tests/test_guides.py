"""Runs the commands of the tutorial and of the production guide, and checks the output that they show.

Only addresses, ports, root directories and the tutorial's PID are replaced. The guide's `apt` is skipped, `sudo` and the
change of owner are dropped, and `systemctl` becomes the unit's own command: scripts/test-deb tests the real ones.
"""

import contextlib
import re
import subprocess

from cluster import wait_for
from manual import ROOT
from terminal import Step, Terminal, free_ports, steps


def test_the_tutorial(tmp_path):
    subprocess.run([ROOT / "scripts/duckdb"], check=True, stdout=subprocess.DEVNULL)
    directory = tmp_path / "empty"
    directory.mkdir()
    port = free_ports(23)
    ports = {f":{4570 + offset}": f":{port + offset}" for offset in (0, 1, 2, 20, 21, 22)}
    endpoints = ",".join(f"127.0.0.1:{port + node}" for node in range(3))
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(Terminal(directory, tmp_path / "first.log"))
        second = stack.enter_context(Terminal(directory, tmp_path / "second.log", BRAID_ENDPOINT=endpoints))
        pids = []
        for step in steps("start/tutorial.md", ports):
            if step.command == "braid dev":
                if pids:
                    first.press_ctrl_c()
                first.start(step._replace(command=f"braid dev --port {port}"))
                pids.append(node_1_pid(first))
            else:
                # Files and diagnoses appear a moment after their cause.
                repeat = any(word in step.command for word in ("read_parquet", "doctor", "health"))
                exit_code = 4 if step.command == "braid doctor" else 0
                second.run(step._replace(command=step.command.replace("PID", pids[-1])), exit_code, repeat)
        first.press_ctrl_c()
    assert len(pids) == 2


def node_1_pid(terminal):
    return wait_for("node 1 is listed", lambda: re.search(r"node 1 .* pid (\d+)\n", terminal.printed()))[1]


def test_the_production_guide(tmp_path):
    port = free_ports(12)
    replacements = {"localhost:7170": f"localhost:{port + 9}", "/mnt/backups": str(tmp_path)}
    for node in range(3):
        address, client = f"10.0.0.{node + 1}", port + 3 * node
        replacements[f"={address}"] = f"=127.0.0.1:{client}"
        replacements[f"{address}:7070"] = f"127.0.0.1:{client}"
        replacements[f"{address}:7072"] = f"127.0.0.1:{client + 2}"
        replacements[f"on {address}"] = "on 127.0.0.1"
    # For nodes on loopback, these directories are not the default.
    replacements["--metrics 0.0.0.0"] = "--metrics 127.0.0.1 --installed-in /etc/braid --data-dir /var/lib/braid"

    with contextlib.ExitStack() as stack:
        own = stack.enter_context(Terminal(tmp_path, tmp_path / "own.log"))
        machines = [stack.enter_context(Machine(tmp_path, node)) for node in (1, 2, 3)]
        for step in steps("operate/production.md", replacements):
            if step.prompt == "node$":
                for machine in machines:
                    machine.administer(step)
            else:
                # A starved node may be slow to start, or to hear of a new key.
                repeat = "--key-file" in step.command or "health" in step.command
                own.run(step, 4 if (step.output or "").startswith("braid: ") else 0, repeat)
        assert all(machine.is_started for machine in machines)


class Machine(Terminal):
    """A node's machine, whose root is a directory."""

    def __init__(self, directory, node):
        self._root, self._folder = directory / f"machine-{node}", directory / f"orders/node-{node}"
        self.is_started = False
        self._root.mkdir()
        super().__init__(self._root, self._root / "terminal.log")

    def administer(self, step):
        command = re.sub(r"^sudo (-u braid )?| -o braid\b", "", step.command)
        if command == "apt install ./braid_*.deb":
            command = "mkdir -p /etc/braid /var/lib/braid"
        elif command == "systemctl enable --now braid":
            unit = (ROOT / "packaging/debian/service").read_text()
            command = re.search(r"^ExecStart=/usr/bin/(.*)", unit, re.MULTILINE)[1] + " 2> node.log &"
            self.is_started = True
        elif not (self._root / "node.toml").exists():
            self._copy_folder()
        self.run(step._replace(command=self._below_root(command)))

    def _copy_folder(self):
        for file in self._folder.iterdir():
            (self._root / file.name).write_text(self._below_root(file.read_text()))

    def _below_root(self, text):
        return re.sub("/etc/braid|/var/lib/braid", lambda path: f"{self._root}{path[0]}", text)


def test_output_that_differs_from_the_page_is_noticed():
    step = Step("$", "braid put", "… 3 acked\n…\nend\n")
    assert step.shows("0 stored, 3 acked\nend\n") and step.shows("0 stored, 3 acked\nmore\nend\n")
    assert not any(map(step.shows, ("0 stored, 2 acked\nend\n", "error\n 3 acked\nend\n", " 3 acked\nend\nmore\n")))


def test_a_failed_line_fails_its_block(tmp_path):
    with Terminal(tmp_path, tmp_path / "log") as terminal:
        terminal.run(Step("$", "(exit 3)\ntrue", None), exit_code=3)
        terminal.run(Step("$", "echo fine", "fine\n"))
