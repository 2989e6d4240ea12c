"""A record's headers and its producer's time, in the encoding of core/stream/src/metadata.rs. Pure.

flags u8 | time_ms u64, if flag 1 | for each header: name bytes u8 | value bytes u16 | name | value
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta, timezone
from typing import Union

from braid.v1 import braid_pb2 as v1

Headers = Union[Mapping[str, Union[str, bytes]], Iterable[tuple[str, Union[str, bytes]]]]

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)

_FLAG_TIME = 1
_TIME = struct.Struct("<Q")
_LENGTHS = struct.Struct("<BH")
# The limits of core/stream/src/limits.rs. A node refuses a whole slice for one record beyond them.
_HEADERS_MAX = 64
_NAME_BYTES_MAX = 255
_METADATA_BYTES_MAX = 16 << 10
_TIME_MS_MAX = (1 << 36) * 1000 - 1


def encode(headers: Headers | None = None, producer_time: datetime | None = None) -> bytes:
    """Refuses bad arguments. Without headers and a time, the encoding is empty."""
    pairs = [] if headers is None else _to_pairs(headers)
    return _pack(pairs, None if producer_time is None else _to_ms(producer_time))


def from_message(message: v1.RecordMetadata) -> bytes:
    pairs = [(header.name.encode(), header.value) for header in message.headers]
    return _pack(pairs, message.producer_time_ms if message.HasField("producer_time_ms") else None)


def to_message(metadata: bytes) -> v1.RecordMetadata | None:
    if not metadata:
        return None
    headers = [v1.Header(name=name, value=value) for name, value in decode_headers(metadata)]
    return v1.RecordMetadata(headers=headers, producer_time_ms=decode_time_ms(metadata))


def decode_time_ms(metadata: bytes) -> int | None:
    if not metadata or not metadata[0] & _FLAG_TIME:
        return None
    return int(_TIME.unpack_from(metadata, 1)[0])


def decode_headers(metadata: bytes) -> list[tuple[str, bytes]]:
    headers = []
    position = 1 if decode_time_ms(metadata) is None else 1 + _TIME.size
    while position < len(metadata):
        name_bytes, value_bytes = _LENGTHS.unpack_from(metadata, position)
        name_start = position + _LENGTHS.size
        value_start = name_start + name_bytes
        position = value_start + value_bytes
        headers.append((metadata[name_start:value_start].decode(), metadata[value_start:position]))
    return headers


def _pack(pairs: list[tuple[bytes, bytes]], time_ms: int | None) -> bytes:
    if not pairs and time_ms is None:
        return b""
    start = b"\0" if time_ms is None else bytes([_FLAG_TIME]) + _TIME.pack(time_ms)
    size = len(start) + sum(_LENGTHS.size + len(name) + len(value) for name, value in pairs)
    if size > _METADATA_BYTES_MAX:
        raise ValueError(f"the headers have {size:,} bytes; a record takes at most {_METADATA_BYTES_MAX:,}")
    return start + b"".join([_LENGTHS.pack(len(name), len(value)) + name + value for name, value in pairs])


def _to_pairs(headers: Headers) -> list[tuple[bytes, bytes]]:
    pairs = [_to_pair(header) for header in (headers.items() if isinstance(headers, Mapping) else headers)]
    if len(pairs) > _HEADERS_MAX:
        raise ValueError(f"a record takes at most {_HEADERS_MAX} headers, not {len(pairs)}")
    return pairs


def _to_pair(header: object) -> tuple[bytes, bytes]:
    if not isinstance(header, (tuple, list)) or len(header) != 2:
        raise TypeError("headers must be a mapping, or (name, value) pairs")
    name, value = header
    if not isinstance(name, str):
        raise TypeError(f"a header's name must be a str, not {type(name).__name__}")
    if not isinstance(value, (bytes, str, bytearray, memoryview)):
        raise TypeError(f"the value of header {name!r} must be bytes or a str, not {type(value).__name__}")
    encoded = name.encode()
    if len(encoded) > _NAME_BYTES_MAX:
        raise ValueError(f"a header's name must have at most {_NAME_BYTES_MAX} bytes, not {len(encoded)}")
    return encoded, value.encode() if isinstance(value, str) else bytes(value)


def _to_ms(time: datetime) -> int:
    if not isinstance(time, datetime):
        raise TypeError(f"producer_time must be a datetime, not {type(time).__name__}")
    if time.utcoffset() is None:
        raise ValueError(f"producer_time needs a time zone: {time!r}")
    time_ms = (time - EPOCH) // timedelta(milliseconds=1)
    if not 0 <= time_ms <= _TIME_MS_MAX:
        raise ValueError(f"producer_time must be between the years 1970 and 4147, not {time.isoformat()}")
    return time_ms
