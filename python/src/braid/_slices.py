"""Records in the log's own encoding, as AppendSlices takes them and FetchRecords returns them. Pure.

A record's *frame* is its header, its metadata if it has any, its key and its data. A slice, or a run, is a concatenation of frames.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Iterator
from itertools import chain, repeat

from braid._records import Record, with_metadata
from braid._sequence import sequence_numbers
from braid.v1 import braid_pb2 as v1

# The flags, a spare byte, and the lengths of the key and the data.
HEADER = struct.Struct("<BxHI")
_FLAG_HASH_KEY = 1
_FLAG_METADATA = 4
_HASH_KEY_BYTES = 16
_METADATA_LENGTH = struct.Struct("<H")


def frame_with_metadata(key: bytes, data: bytes, metadata: bytes) -> bytes:
    header = HEADER.pack(_FLAG_METADATA, len(key), len(data))
    return b"".join((header, _METADATA_LENGTH.pack(len(metadata)), metadata, key, data))


def split(records: bytes) -> tuple[list[str], list[bytes], dict[int, bytes]]:
    """Returns the records' keys, their data, and by index the metadata of those that have any."""
    keys: list[str] = []
    data = []
    metadata = {}
    # This takes half the time of slicing `records`.
    read = io.BytesIO(records).read
    unpack = HEADER.unpack
    header_bytes = HEADER.size
    while header := read(header_bytes):
        flags, key_bytes, data_bytes = unpack(header)
        if flags:
            if flags & _FLAG_HASH_KEY:
                read(_HASH_KEY_BYTES)
            if flags & _FLAG_METADATA:
                metadata[len(keys)] = read(*_METADATA_LENGTH.unpack(read(_METADATA_LENGTH.size)))
        keys.append(read(key_bytes).decode())
        data.append(read(data_bytes))
    return keys, data, metadata


def decode(shard_id: str, encoded: v1.EncodedRecords) -> Iterator[Record]:
    """Decodes a run only when its records are asked for: they take several times the memory of their encoding."""
    return chain.from_iterable(_decode_runs(shard_id, encoded))


def _decode_runs(shard_id: str, encoded: v1.EncodedRecords) -> Iterator[Iterator[Record]]:
    first = encoded.first
    offset = first.offset
    for run in encoded.runs:
        keys, data, metadata = split(run.records)
        arrival_ms = run.arrival_ms
        numbers = sequence_numbers(first, offset, arrival_ms // 1000)
        offset += len(keys)
        # Unlike `Record(...)`, this runs no Python code for each record.
        records = map(tuple.__new__, repeat(Record), zip(keys, data, repeat(shard_id), numbers, repeat(arrival_ms)))
        if metadata:
            yield map(with_metadata, records, map(metadata.get, range(len(keys)), repeat(b"")))
        else:
            yield records
