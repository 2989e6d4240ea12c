"""Records in the log's own encoding, as AppendSlices takes them and FetchRecords returns them. Pure.

A record's *frame* is its header, its key and its data. A slice, or a run, is a concatenation of frames.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Iterator
from itertools import chain, repeat

from braid._records import Record
from braid._sequence import sequence_numbers
from braid.v1 import braid_pb2 as v1

# The flags, a spare byte, and the lengths of the key and the data. No flag is set without an explicit hash key.
HEADER = struct.Struct("<2xHI")


def split(records: bytes) -> tuple[list[str], list[bytes]]:
    """Returns the records' keys and their data."""
    keys, data = [], []
    # This takes half the time of slicing `records`.
    read = io.BytesIO(records).read
    unpack = HEADER.unpack
    header_bytes = HEADER.size
    while header := read(header_bytes):
        key_bytes, data_bytes = unpack(header)
        keys.append(read(key_bytes).decode())
        data.append(read(data_bytes))
    return keys, data


def decode(shard_id: str, encoded: v1.EncodedRecords) -> Iterator[Record]:
    """Decodes a run only when its records are asked for: they take several times the memory of their encoding."""
    return chain.from_iterable(_decode_runs(shard_id, encoded))


def _decode_runs(shard_id: str, encoded: v1.EncodedRecords) -> Iterator[Iterator[Record]]:
    first = encoded.first
    offset = first.offset
    for run in encoded.runs:
        keys, data = split(run.records)
        arrival_ms = run.arrival_ms
        numbers = sequence_numbers(first, offset, arrival_ms // 1000)
        offset += len(keys)
        # Unlike `Record(...)`, this runs no Python code for each record.
        yield map(tuple.__new__, repeat(Record), zip(keys, data, repeat(shard_id), numbers, repeat(arrival_ms)))
