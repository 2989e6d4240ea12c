"""Records in the log's own encoding, as AppendSlices takes them and FetchRecords returns them. Pure."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import chain, repeat

from braid._delivery import Entry
from braid._records import Record
from braid._sequence import sequence_numbers
from braid.v1 import braid_pb2 as v1

# The flags, a spare byte, and the lengths of the key and the data. No flag is set without an explicit hash key.
_HEADER = struct.Struct("<2xHI")


def encode(entries: Iterable[Entry]) -> bytes:
    pack = _HEADER.pack
    parts: list[bytes] = []
    for entry in entries:
        key = entry.key
        data = entry.data
        parts += (pack(len(key), len(data)), key, data)
    return b"".join(parts)


def decode(shard_id: str, encoded: v1.EncodedRecords) -> Iterator[Record]:
    """Decodes a run only when its records are asked for: they take several times the memory of their encoding."""
    return chain.from_iterable(_decode_runs(shard_id, encoded))


def _decode_runs(shard_id: str, encoded: v1.EncodedRecords) -> Iterator[Iterator[Record]]:
    first = encoded.first
    offset = first.offset
    for run in encoded.runs:
        keys, data = _split(run.records)
        arrival_ms = run.arrival_ms
        numbers = map(str, sequence_numbers(first, offset, arrival_ms // 1000, len(keys)))
        offset += len(keys)
        # Unlike `Record(...)`, this runs no Python code for each record.
        yield map(tuple.__new__, repeat(Record), zip(keys, data, repeat(shard_id), numbers, repeat(arrival_ms)))


def _split(run: bytes) -> tuple[list[str], list[bytes]]:
    keys, data = [], []
    unpack = _HEADER.unpack_from
    end, length = 0, len(run)
    while end < length:
        key_bytes, data_bytes = unpack(run, end)
        start = end + 8
        middle = start + key_bytes
        end = middle + data_bytes
        keys.append(run[start:middle].decode())
        data.append(run[middle:end])
    return keys, data
