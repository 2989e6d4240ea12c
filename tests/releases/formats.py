"""Finds the feature levels and the stored formats in the sources of a version."""

import re
from collections.abc import Iterator
from pathlib import Path

PRODUCT_FOLDERS = ("admin", "cli", "client", "core", "ingest", "node", "pipeline")
LEVEL = re.compile(r"pub const \w+: Level = Level\((\d+)\);")
# A format's version is a small number, in a constant with VERSION or FORMAT in its name.
VERSION = re.compile(r'const \w*(?:VERSION|FORMAT)\w*: [^=]+= "?(\d{1,2})(?:"?;|u32)')
ITEM_KIND = re.compile(r'const KIND: [^=]+= "([\w-]+)";')


def levels_and_formats(sources: Path) -> Iterator[str]:
    """Such as `level 9`, `node/src/tier/format.rs 1`, or `item shadow` for a kind of the devices' items."""
    levels = LEVEL.findall((sources / "core/stream/src/level.rs").read_text())
    yield from (f"level {level}" for level in range(1, max(map(int, levels)) + 1))
    for folder in PRODUCT_FOLDERS:
        for file in (sources / folder).glob("**/src/**/*.rs"):
            code = file.read_text()
            # Lower versions are only read.
            if versions := VERSION.findall(code):
                yield f"{file.relative_to(sources)} {max(map(int, versions))}"
            if folder == "ingest":
                yield from (f"item {kind}" for kind in ITEM_KIND.findall(code))
