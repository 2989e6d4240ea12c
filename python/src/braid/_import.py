"""Resumable imports: which records of an input the stream lacks. Pure.

A record's number is its position in the input, and its bookmark has a hash chain of the input so far. The format is that
of client/src/producer/import.rs, so this client and `braid put --producer` can resume each other's imports.
Invariant: no record is released before the input has matched the newest stored checksum.

The checksum leaves out trace headers and the producer's time, because a rerun has another trace and another clock.
"""

from __future__ import annotations

import hashlib
import struct
from bisect import bisect_right
from datetime import datetime
from typing import NamedTuple, Optional, Union

from braid import _metadata
from braid._errors import BraidError
from braid._hash_keys import md5
from braid._inbox import Data, Inbox
from braid._metadata import Headers
from braid._options import check_count
from braid._sender import Session

InputRecord = Union[
    tuple[str, Data], tuple[str, Data, Optional[Headers]], tuple[str, Data, Optional[Headers], Optional[datetime]]
]

# The input's number, the highest record number of earlier inputs, and the hash chain.
_BOOKMARK = struct.Struct(">QQ16s")
# A crash loses no more than the producer's buffer. These are held until the input is verified.
_HELD_BYTES_MAX = 256 << 20
_ENTRY_OVERHEAD_BYTES = 400
_TRACE_HEADERS = (b"traceparent", b"tracestate")


class ImportSummary(NamedTuple):
    """How many records this run stored, and how many it skipped because an earlier run had stored them."""

    stored: int
    skipped: int


class Numbered(NamedTuple):
    """A record of an import."""

    partition_key: str
    data: bytes
    number: int
    bookmark: bytes
    metadata: bytes


def check_input(inbox: Inbox, record: InputRecord) -> tuple[str, bytes, bytes]:
    """Refuses a bad record. Returns its key, its data and its encoded metadata."""
    partition_key, data, *rest = record
    if len(rest) > 2:
        raise ValueError(f"a record has a key, data, headers and a time at most, not {2 + len(rest)} items")
    metadata = _metadata.encode(*rest) if rest else b""
    return partition_key, inbox.check(partition_key, data, metadata), metadata


class Import:
    """Numbers the records of one input, and compares them with what earlier runs have stored."""

    def __init__(self, session: Session | None, input_number: int) -> None:
        if session is None:
            raise TypeError("an import needs the name of a producer")
        check_count("input_number", input_number, 0, (1 << 64) - 1)
        opened = session.opened
        if not opened.keeps_bookmarks:
            needs = "an import needs feature level 7: `braid cluster upgrade --finalize` raises it"
            raise BraidError(needs, reason="UNSUPPORTED")
        self._stored = sorted(
            (
                _hash_key(stored.hash_key_range.starting_hash_key),
                _hash_key(stored.hash_key_range.ending_hash_key),
                stored.number,
            )
            for stored in opened.stored
        )
        self._starts = [start for start, _, _ in self._stored]
        self._newest = max((stored.number for stored in opened.stored), default=0)
        bookmarks = [receipt.bookmark for receipt in opened.receipts if receipt.last_number == self._newest]
        self._expected = max(bookmarks, default=b"")
        current, base, _ = _BOOKMARK.unpack(self._expected or bytes(_BOOKMARK.size))
        if input_number < current:
            raise _conflict(f"the producer has moved on to input number {current}, and this is {input_number}")
        if input_number == current and self._newest and not self._expected:
            raise _conflict("the producer has stored records without a checksum: use another name or input number")
        self._input_number = input_number
        self._base = base if input_number == current else self._newest
        self._position = self._skipped = self._held_bytes = 0
        self._checksum = bytes(16)
        self._held: list[Numbered] = []

    def push(self, partition_key: str, data: bytes, metadata: bytes) -> list[Numbered]:
        """Takes the input's next record, and returns the records to send now."""
        self._position += 1
        key = partition_key.encode()
        position, key_bytes = self._position.to_bytes(8, "big"), len(key).to_bytes(8, "big")
        hashed = md5(key).digest()
        chained = b"".join((self._checksum, position, hashed, key_bytes, key, data))
        self._checksum = hashlib.sha256(chained).digest()[:16]
        if metadata:
            self._add_headers(metadata)
        bookmark = _BOOKMARK.pack(self._input_number, self._base, self._checksum)
        entry = Numbered(partition_key, data, self._base + self._position, bookmark, metadata)
        if entry.number > self._newest:
            return [entry]
        if entry.number <= self._stored_number(hashed):
            self._skipped += 1
        else:
            self._held.append(entry)
            self._held_bytes += len(key) + len(data) + len(metadata) + _ENTRY_OVERHEAD_BYTES
        if self._held_bytes > _HELD_BYTES_MAX:
            raise self._mismatch(f"has over {_HELD_BYTES_MAX >> 20} MiB before there that the stream lacks")
        if entry.number < self._newest:
            return []
        if entry.bookmark != self._expected:
            raise self._mismatch("differs from it in data, keys, headers or order")
        held, self._held = self._held, []
        return held

    def finish(self) -> ImportSummary:
        """Call this at the end of the input."""
        if self._base + self._position < self._newest:
            raise self._mismatch(f"ends at {self._position}")
        return ImportSummary(self._position - self._skipped, self._skipped)

    def _add_headers(self, metadata: bytes) -> None:
        """Each header is a link of its own in the chain, with the position 0, which no record has."""
        for text, value in _metadata.decode_headers(metadata):
            name = text.encode()
            if name.lower() not in _TRACE_HEADERS:
                chained = b"".join((self._checksum, bytes(8), len(name).to_bytes(8, "big"), name, value))
                self._checksum = hashlib.sha256(chained).digest()[:16]

    def _stored_number(self, hashed: bytes) -> int:
        index = bisect_right(self._starts, hashed) - 1
        return self._stored[index][2] if index >= 0 and hashed <= self._stored[index][1] else 0

    def _mismatch(self, how: str) -> BraidError:
        stored = self._newest - self._base
        return _conflict(f"the producer has stored other input, up to record {stored}: this input {how}")


def _hash_key(decimal: str) -> bytes:
    return int(decimal).to_bytes(16, "big")


def _conflict(message: str) -> BraidError:
    return BraidError(message, reason="NUMBER_PASSED")
