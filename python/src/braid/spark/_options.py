"""The data source's options. Invariant: an option that the operation does not use is refused."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from braid._options import check_count
from braid._portal import run
from braid._positions import Start, starting_position
from braid._settings import Settings, load_zone
from braid._transport import Transport
from braid.v1 import braid_pb2 as v1

_UNITS = {"ms": "milliseconds", "s": "seconds", "m": "minutes", "h": "hours", "d": "days"}
_DURATION = re.compile(r"(\d{1,5}(?:\.\d+)?) ?(ms|s|m|h|d)")

# By zone and endpoints. A short task ends before it can find its zone, so it leaves what it knows to the next task of its
# process. This is global because Spark unpickles a new `Target` for each task.
_zone_addresses: dict[tuple[str | None, tuple[str, ...]], str | None] = {}


@dataclass(frozen=True)
class Target:
    """A stream and its cluster. The driver reads the CA and the key, and tasks carry them to the executors."""

    settings: Settings
    stream: str

    @contextmanager
    def connect(self) -> Iterator[Transport]:
        # An executor may be in another zone than the driver.
        settings = replace(self.settings, zone=load_zone())
        key = (settings.zone, settings.addresses)
        transport = Transport(settings, _zone_addresses.get(key))
        try:
            yield transport
        finally:
            _zone_addresses[key] = transport.zone_address
            run(transport.close())


class Options:
    """Spark's options, whose names are case-insensitive. Read those that apply, then call `refuse_others`."""

    def __init__(self, options: Mapping[str, str]) -> None:
        self._values = {name.lower(): value for name, value in options.items()}
        self._known: list[str] = []

    def target(self) -> Target:
        # Spark passes the argument of `load`, `save` and `start` as "path".
        streams = {self.text("stream"), self._values.pop("path", None)} - {None}
        if len(streams) != 1 or not (stream := streams.pop()):
            raise ValueError('name one stream: .option("stream", NAME)')
        timeout = _duration("timeout", self.text("timeout") or "60s").total_seconds()
        settings = Settings.load(self.text("endpoint"), self.text("ca"), None, self.text("keyFile"), timeout)
        return Target(settings, stream)

    def text(self, name: str) -> str | None:
        self._known.append(name)
        return self._values.pop(name.lower(), None)

    def count(self, name: str, least: int = 1) -> int | None:
        text = self.text(name)
        if text is None:
            return None
        if not text.isdecimal():
            raise ValueError(f"{name} must be a whole number, not {text!r}")
        check_count(name, int(text), least, (1 << 63) - 1)
        return int(text)

    def flag(self, name: str, *, default: bool) -> bool:
        text = self.text(name)
        if text is not None and text.lower() not in ("true", "false"):
            raise ValueError(f"{name} must be true or false, not {text!r}")
        return default if text is None else text.lower() == "true"

    def position(self, name: str, default: Start) -> v1.StartingPosition:
        text = self.text(name)
        return starting_position(default if text is None else _start(name, text), name)

    def refuse_others(self, operation: str) -> None:
        if self._values:
            unknown, known = ", ".join(sorted(self._values)), ", ".join(sorted(self._known))
            raise ValueError(f"{operation} has no option {unknown}; its options are {known}")


def _start(name: str, text: str) -> Start:
    if text == "earliest":
        return "earliest"
    if text == "latest":
        return "latest"
    if _DURATION.fullmatch(text):
        return _duration(name, text)
    try:
        time = datetime.fromisoformat(text.replace("Z", "+00:00"))
    except ValueError:
        time = None
    if time is None or time.tzinfo is None:
        allowed = "earliest, latest, a duration such as 90m, or a time with a zone such as 2026-01-31T12:00:00Z"
        raise ValueError(f"{name} must be {allowed}, not {text!r}")
    return time


def _duration(name: str, text: str) -> timedelta:
    match = _DURATION.fullmatch(text)
    if match is None:
        raise ValueError(f"{name} must be a duration such as 30s, not {text!r}")
    return timedelta(**{_UNITS[match[2]]: float(match[1])})
