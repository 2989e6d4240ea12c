"""Prints the values that a Helm chart takes, with their types and choices: helm_values.py CHART_DIRECTORY"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any


def listing(chart: Path) -> str:
    schema = json.loads((chart / "values.schema.json").read_text())
    return "".join(f"{line}\n" for line in values(".Values", schema, schema["definitions"]))


def values(path: str, schema: dict[str, Any], definitions: dict[str, Any]) -> Iterator[str]:
    if "$ref" in schema:
        schema = definitions[schema["$ref"].removeprefix("#/definitions/")]
    types = schema.get("type", [])
    yield from (f"{path}: {name}" for name in ([types] if isinstance(types, str) else types))
    yield from (f"{path} = {choice}" for choice in schema.get("enum", []))
    yield from (f"{path}.{name}" for name in schema.get("propertyNames", {}).get("enum", []))
    for name, member in schema.get("properties", {}).items():
        yield from values(f"{path}.{name}", member, definitions)


if __name__ == "__main__":
    print(listing(Path(sys.argv[1])), end="")
