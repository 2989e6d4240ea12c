"""Where a cluster is and how to authenticate: a client's arguments and the BRAID_* variables, checked."""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Union

from braid._options import check_timeout

File = Union[str, "os.PathLike[str]"]

_DEV_CLUSTER = "127.0.0.1:4570,127.0.0.1:4571,127.0.0.1:4572"
_ENDPOINT = re.compile(r"(?:(?P<scheme>https?)://)?(?P<host>[\w.-]+|\[[\da-fA-F:.]+\]):(?P<port>\d{1,5})/?", re.ASCII)
_ZONE = re.compile(r"[\w.-]{1,64}", re.ASCII)
# A bundle of all public CAs has a quarter of this size.
_FILE_BYTES_MAX = 1 << 20


@dataclass(frozen=True)
class Settings:
    """Holds the contents of files, not their paths, so it also works on another machine."""

    addresses: tuple[str, ...]
    ca_pem: bytes | None
    key: str | None = field(repr=False)
    timeout: float
    request_timeout: float
    zone: str | None = None

    @classmethod
    def load(
        cls,
        endpoints: str | Sequence[str] | None,
        ca: File | None,
        key: str | None,
        key_file: File | None,
        timeout: float,
        request_timeout: float = 10,
        zone: str | None = None,
    ) -> Settings:
        """Takes each missing argument from the environment, as the `braid` command does."""
        check_timeout("timeout", timeout)
        check_timeout("request_timeout", request_timeout)
        if endpoints is None:
            endpoints = os.environ.get("BRAID_ENDPOINT") or _DEV_CLUSTER
        parsed = [_parse_endpoint(text) for text in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)]
        if not parsed:
            raise ValueError("endpoints is empty")
        uses_tls = {endpoint["scheme"] == "https" for endpoint in parsed}
        if len(uses_tls) > 1:
            raise ValueError("either all endpoints begin with https://, or none")
        if ca is not None and False in uses_tls:
            raise ValueError("ca needs endpoints that begin with https://")
        ca_pem = _load_ca(ca) if True in uses_tls else None
        key = _load_key(key, key_file)
        if key and not ca_pem and not all(_is_loopback(endpoint["host"]) for endpoint in parsed):
            raise ValueError("an access key is not sent in clear text: use endpoints that begin with https://")
        addresses = tuple(f"{endpoint['host']}:{endpoint['port']}" for endpoint in parsed)
        return cls(addresses, ca_pem, key, timeout, request_timeout, load_zone(zone))


def _parse_endpoint(text: str) -> re.Match[str]:
    endpoint = _ENDPOINT.fullmatch(text.strip())
    if endpoint is None or not 0 < int(endpoint["port"]) < 1 << 16:
        raise ValueError(f"endpoint {text!r} is not host:port or https://host:port")
    return endpoint


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def _load_ca(file: File | None) -> bytes:
    file = file or os.environ.get("BRAID_CA")
    if not file:
        raise ValueError("an endpoint begins with https://, but no CA certificate is configured: set ca or BRAID_CA")
    pem = _read(file)
    if "-----BEGIN CERTIFICATE-----" not in pem:
        raise ValueError(f"{file} has no PEM certificate")
    return pem.encode()


def _load_key(key: str | None, file: File | None) -> str | None:
    if key is not None and file is not None:
        raise ValueError("give key or key_file, not both")
    if key is None and file is None:
        key, file = os.environ.get("BRAID_KEY") or None, os.environ.get("BRAID_KEY_FILE") or None
    if key is None and file is not None:
        key = _read(file)
    if key is None:
        return None
    key = key.lstrip("\ufeff").strip()
    key_id, _, secret = key.partition(":")
    if not key_id or not secret:
        raise ValueError("an access key is ID:SECRET; neither may be empty")
    return key


def load_zone(zone: str | None = None) -> str | None:
    """The given zone, or that of this process's environment."""
    if zone is None:
        zone = os.environ.get("BRAID_CLIENT_ZONE") or None
    if zone is not None and not _ZONE.fullmatch(zone):
        raise ValueError(f"zone {zone!r} is not 1 to 64 of [a-zA-Z0-9_.-]")
    return zone


def _read(file: File) -> str:
    with open(file, "rb") as opened:
        content = opened.read(_FILE_BYTES_MAX + 1)
    if len(content) > _FILE_BYTES_MAX:
        raise ValueError(f"{file} is larger than {_FILE_BYTES_MAX >> 20} MiB")
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise ValueError(f"{file} is not UTF-8 text") from None
