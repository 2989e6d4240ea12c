"""Drops packets on loopback, in the network namespace that scripts/test-soak has made."""

import contextlib
import itertools
import subprocess
from collections.abc import Iterable, Iterator

from .processes import StepError

_tables = itertools.count()


def enable_loopback() -> None:
    """Refuses any namespace but a new one, so that a run can neither harm nor reach the machine's network."""
    with open("/proc/net/route") as routes:
        has_routes = len(routes.readlines()) > 1
    links_up = subprocess.check_output(["ip", "-oneline", "link", "show", "up"])
    if has_routes or links_up:
        raise StepError("the soak needs a new network namespace: start it with scripts/test-soak")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def to_ports(ports: Iterable[int], from_group: int | None = None) -> str:
    """Matches the packets to these ports, of all processes or of those with one group id."""
    match = f"tcp dport {{ {', '.join(map(str, ports))} }}"
    if from_group is None:
        return match
    return f"meta skgid {from_group} {match}"


@contextlib.contextmanager
def dropping(*matches: str) -> Iterator[None]:
    table = f"soak{next(_tables)}"
    rules = "".join(f"{match} drop\n" for match in matches)
    _nft(f"table inet {table} {{\nchain output {{\ntype filter hook output priority 0\n{rules}}}\n}}\n")
    try:
        yield
    finally:
        _nft(f"delete table inet {table}\n")


def _nft(script: str) -> None:
    subprocess.run(["nft", "--file", "-"], input=script, text=True, check=True)
