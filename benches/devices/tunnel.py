"""Compares scp through a tunnel with direct scp, and measures the memory of `braid device`. Fails if a goal is missed.

As root: scripts/pipeline-tools ssh && "$(scripts/pipeline-tools mqtt)/python" benches/devices/tunnel.py PROGRAMS
"""

import argparse
import importlib
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

SHARE_MIN = 0.5
MEMORY_MAX_MIB = 20
CONNECTIONS = 32


def scp_s(field: Any, host: str, port: int, file: str) -> float:
    """To the device and back. The copies stay in memory, so that no disk evens the routes out."""
    started = time.monotonic()
    field.run(f"scp -F ssh.conf -P {port} {file} {host}:/run/there")
    field.run(f"scp -F ssh.conf -P {port} {host}:/run/there /run/back")
    elapsed = time.monotonic() - started
    field.run(f"cmp {file} /run/back")
    field.run("rm /run/there /run/back")
    return elapsed


def peak_mib(field: Any, port: int) -> float:
    """With all connections in use, during a job's download."""
    ssh = ["ssh", "-F", "ssh.conf", "-p", str(port), "127.0.0.1", "head -c 20M /dev/zero; cat >/dev/null"]
    pipe = subprocess.PIPE
    clients = [subprocess.Popen(ssh, cwd=field.home, stdin=pipe, stdout=pipe) for _ in range(CONNECTIONS)]
    assert all(client.stdout and client.stdout.read(1) for client in clients)
    field.run("braid job create model --thing cam --file /run/sent")
    field.run("braid job wait model")
    for client in clients:
        client.communicate(bytes(4 << 20))
        assert client.returncode == 0
    status = Path(f"/proc/{field.device.process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) / 1024


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory of braid, braid-gateway and braid-device")
    parser.add_argument("--megabytes", type=int, default=300)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    os.environ["BRAID"] = str(arguments.programs / "braid")
    sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "cli/tests/it/devices"))
    remote = importlib.import_module("remote")
    remote.isolate()
    field = remote.Field()
    with field.cleanup:
        field.start()
        field.start_sshd(field.DEVICE)
        Path("/run/sent").write_bytes(os.urandom(arguments.megabytes * 10**6))
        routes = {"direct": (field.DEVICE, 22)}
        for name, gateway in ("one gateway", field.near), ("two gateways", field.far):
            routes[name] = "127.0.0.1", remote.Tunnel(field, "cam", "ssh", "--gateway", gateway).port
        rounds = [[scp_s(field, *route, "/run/sent") for route in routes.values()] for _ in range(arguments.rounds)]
        rates = [2 * arguments.megabytes / statistics.median(times) for times in zip(*rounds)]
        for name, rate in zip(routes, rates):
            print(f"scp with its login, {name}: {rate:.0f} MB/s, {rate / rates[0]:.0%} of direct")
        memory = peak_mib(field, routes["one gateway"][1])
        print(f"braid device, with {CONNECTIONS} connections and a download: at most {memory:.1f} MiB resident")
    return int(min(rates) < SHARE_MIN * rates[0] or memory > MEMORY_MAX_MIB)


if __name__ == "__main__":
    sys.exit(main())
