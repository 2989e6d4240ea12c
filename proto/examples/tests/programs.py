"""Builds and runs the examples."""

import json
import os
import shutil
import subprocess

import guide
from cluster import BOUND_S, wait_for
from manual import ROOT


def copy_example(language, directory):
    """The copy is in src/example, where Go looks for the package `example`."""
    shutil.copytree(ROOT / "proto/proto", directory / "proto")
    built = shutil.ignore_patterns("bin", "braid", "google", "node_modules")
    return shutil.copytree(ROOT / "proto/examples" / language, directory / "src/example", ignore=built)


def build_typescript(directory):
    """Returns the command of each program."""
    example = copy_example("typescript", directory)
    for command in guide.commands("ts_proto_out"):
        subprocess.run(command, shell=True, cwd=example, check=True)
    return {name: ["node", example / f"{name}.ts"] for name in ("producer", "consumer")}


def build_go(directory):
    """Returns the command of each program. Debian's libraries take the place of the modules."""
    example = copy_example("go", directory)
    commands = guide.commands("go_out")
    commands.remove("go mod tidy")
    go = {"GO111MODULE": "off", "GOPATH": f"{directory}:/usr/share/gocode", "GOFLAGS": "-trimpath", "CGO_ENABLED": "0"}
    for command in [*commands, "go vet ./..."]:
        subprocess.run(command, shell=True, cwd=example, env={**os.environ, **go}, check=True)
    return {name: [example / f"bin/{name}"] for name in ("producer", "consumer")}


class Program:
    """A running example, whose output goes to files."""

    def __init__(self, command, environment, directory):
        self._output = directory / "stdout"
        self._errors = directory / "stderr"
        with self._output.open("w") as output, self._errors.open("w") as errors:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=errors, env={**os.environ, **environment}
            )

    def errors(self):
        return self._errors.read_text()

    def wait_for(self, what, condition):
        def holds():
            assert self._process.poll() is None, self.errors()
            return condition()

        wait_for(what, holds)

    def kill(self):
        self._process.kill()
        self._process.wait()

    def failure(self):
        """Waits until the program has failed, and returns what it said."""
        assert self._wait() == 1, self.errors()
        return self.errors()

    def _wait(self):
        self._process.communicate(timeout=BOUND_S)
        return self._process.returncode


class Producer(Program):
    def send(self, records):
        self._process.stdin.write("".join(f"{key}\t{data}\n" for key, data in records).encode())
        self._process.stdin.flush()

    def finish(self, records=()):
        self.send(records)
        assert self._wait() == 0, self.errors()


class Consumer(Program):
    def __init__(self, command, environment, directory, positions):
        super().__init__([*command, positions], environment, directory)
        self._positions = positions

    def wait_for_position(self, count):
        self.wait_for(f"the saved positions have passed {count} records", lambda: self._passed() >= count)

    def stop_after(self, count):
        """Kills it once it has passed `count` records. Returns those that it printed."""
        self.wait_for_position(count)
        self.kill()
        return [tuple(line.split("\t")) for line in self._output.read_text().splitlines()]

    def _passed(self):
        if not self._positions.exists():
            return 0
        return sum(position["nextOffset"] for position in json.loads(self._positions.read_text()).values())


class Examples:
    """Starts one language's programs. A stream's consumers share a file of positions."""

    def __init__(self, commands, directory):
        self._commands = commands
        self._directory = directory
        self._started = []

    def producer(self, address, stream, **environment):
        command = [*self._commands["producer"], address, stream.name, "import"]
        self._started.append(Producer(command, environment, self._new_directory()))
        return self._started[-1]

    def consumer(self, address, stream, **environment):
        command = [*self._commands["consumer"], address, stream.name]
        self._started.append(Consumer(command, environment, self._new_directory(), self.positions(stream)))
        return self._started[-1]

    def positions(self, stream):
        return self._directory / f"{stream.name}.json"

    def close(self):
        for program in self._started:
            program.kill()

    def _new_directory(self):
        directory = self._directory / f"program-{len(self._started)}"
        directory.mkdir()
        return directory
