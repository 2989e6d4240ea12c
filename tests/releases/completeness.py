"""Prints the feature levels, stored formats and commands that lack a recording: completeness.py BRAID

What a release has must be in a recording. What is newer must be in the recorder, so that the next release records it.
"""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from entries import COMMANDS_LEFT_OUT, FORMATS_LEFT_OUT, MOVED_FOLDERS, STORED_BY
from formats import levels_and_formats

RELEASES = Path(__file__).resolve().parent


def read(*patterns: str) -> str:
    return "".join(file.read_text() for pattern in patterns for file in RELEASES.glob(pattern))


def recorder() -> str:
    return read("record_node.py", "scenario*.py")


def repeated_commands() -> str:
    """The recorder, without the node's commands whose output it does not keep."""
    return "".join(re.findall(r'(?ms)^(?:READS|OTHERS) = """.*?"""', read("record_node.py"))) + read("scenario*.py")


def released_formats() -> set[str]:
    """Returns their names with today's paths."""
    names = read("*/formats.txt")
    for old, new in MOVED_FOLDERS.items():
        names = names.replace(old, new)
    return set(names.splitlines())


def missing_formats(names: set[str]) -> Iterator[str]:
    released = released_formats()
    history = read("**/history.txt")
    for path in sorted({name.split()[0] for name in released} - {name.split()[0] for name in names}):
        yield f"{path}: a released format has left this file; add it to MOVED_FOLDERS in tests/releases/entries.py"
    for name in sorted(names - FORMATS_LEFT_OUT.keys()):
        if name not in STORED_BY:
            yield f"{name}: make the recorder store it, and name that command in tests/releases/entries.py"
        elif STORED_BY[name] not in recorder():
            yield f"{name}: the recorder does not run `{STORED_BY[name]}`"
        elif name in released and STORED_BY[name] not in history:
            yield f"{name}: it is released, but no recording has run `{STORED_BY[name]}`"


def replayed_scripts() -> Iterator[str]:
    """A command that has printed only an error does not count."""
    for line in read("**/values.jsonl", "**/keys.jsonl").splitlines():
        command, documents = json.loads(line)
        if [list(document) for document in documents] != [["error"]]:
            yield f"braid {command}"
    for line in read("**/steps.jsonl").splitlines():
        yield json.loads(line)["script"]


def command_names(program: Path) -> set[str]:
    """From the synopses of the manual pages. Without the commands that only group others."""
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([program, "man", directory], check=True, capture_output=True)
        pages = "".join(page.read_text() for page in Path(directory).iterdir())
    names = set(re.findall(r"SYNOPSIS\n\\fBbraid ([\w -]+)\\fR", pages.replace("\\-", "-")))
    return names - {name.rpartition(" ")[0] for name in names}


def missing_commands(names: set[str]) -> Iterator[str]:
    released = re.findall(r"(?m)^braid ([^:]+):", read("*/flags.txt"))
    replayed = "\n".join(replayed_scripts())
    for name in sorted(names - COMMANDS_LEFT_OUT.keys()):
        if name in released:
            if not re.search(rf"braid {name}(?![\w-])", replayed):
                yield f"braid {name}: it is released, but no recording has its output"
        elif not re.search(rf'(?m)(^\d+ |^ +"|braid ){name}(?![\w-])', repeated_commands()):
            yield f"braid {name}: add it to OTHERS in tests/releases/record_node.py, or to a scenario"


if __name__ == "__main__":
    formats = set(levels_and_formats(RELEASES.parents[1]))
    commands = command_names(Path(sys.argv[1]))
    assert {"level 14", "item shadow"} <= formats and "stream create" in commands, "the search has stopped working"
    for problem in [*missing_formats(formats), *missing_commands(commands)]:
        print(problem)
