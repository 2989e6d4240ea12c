"""The hash key of a partition key: its MD5, which compares as the 128-bit number does."""

from __future__ import annotations

import functools
import hashlib
import importlib
from collections.abc import Callable

md5: Callable[[bytes], hashlib._Hash]
try:
    # For a short key, CPython's own MD5 takes a third of the time of OpenSSL's. Some builds leave it out.
    md5 = importlib.import_module("_md5").md5
except ImportError:
    md5 = functools.partial(hashlib.md5, usedforsecurity=False)
