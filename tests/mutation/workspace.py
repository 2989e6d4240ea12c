"""A copy of the repository that has all mutants at once, so that cargo compiles it only once."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from mutants import Instrumenter, Mutant, switches

ROOT = Path(__file__).resolve().parents[2]
SWITCH = Path(__file__).with_name("switch.rs").read_text()

# By a glob under the repository's root: a regular expression for the functions to mutate.
Sources = dict[str, str]
Message = dict[str, Any]


class Workspace:
    def __init__(self, name: str, sources: Sources) -> None:
        self.path = Path(os.environ["CARGO_TARGET_DIR"]) / "mutation" / name
        self.functions = expand(sources)
        self.mutants: list[Mutant] = []
        # The names of the mutants that the compiler has rejected. The next build needs no attempt to find them.
        self.rejected_file = self.path / "rejected.txt"
        self.rejected = set(self.rejected_file.read_text().splitlines()) if self.rejected_file.exists() else set()

    def build(self, arguments: list[str]) -> list[Path]:
        """Runs cargo, and returns the programs. Afterwards, `mutants` has the mutants that compile."""
        command = ["cargo", *arguments, "--locked", "--target-dir", "target", "--message-format", "json"]
        while True:
            self.update()
            cargo = subprocess.run(command, cwd=self.path, stdout=subprocess.PIPE, text=True, check=False)
            messages = [json.loads(line) for line in cargo.stdout.splitlines()]
            if cargo.returncode == 0:
                return [Path(message["executable"]) for message in messages if message.get("executable")]
            diagnostics = [message["message"] for message in messages if message["reason"] == "compiler-message"]
            self.reject([diagnostic for diagnostic in diagnostics if diagnostic["level"] == "error"])

    def update(self) -> None:
        """Writes only the files that have changed, because cargo goes by their times."""
        listed = subprocess.check_output(["git", "ls-files", "-co", "--exclude-standard"], cwd=ROOT, text=True)
        names = [name for name in listed.splitlines() if (ROOT / name).is_file()]
        contents = {name: (ROOT / name).read_bytes() for name in names}
        found: list[Mutant] = []
        for name, functions in self.functions.items():
            instrumenter = Instrumenter(name, functions, len(found), self.rejected)
            contents[name] = instrumenter.instrument(contents[name]).encode()
            found += instrumenter.mutants
        self.mutants = [mutant for mutant in found if mutant.name not in self.rejected]
        for crate in {name.partition("/src/")[0] for name in self.functions}:
            contents[f"{crate}/src/lib.rs"] = (
                b"#![allow(warnings)]\n" + contents[f"{crate}/src/lib.rs"] + SWITCH.encode()
            )
        for name, content in contents.items():
            copy = self.path / name
            if not copy.exists() or copy.read_bytes() != content:
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(content)
                copy.chmod((ROOT / name).stat().st_mode)

    def reject(self, errors: list[Message]) -> None:
        """Omits the mutants that have caused these errors, such as a subtraction of two `Instant`s."""
        blamed = {mutant for error in errors for mutant in self.blame(error)}
        if not blamed:
            sys.exit("".join(error["rendered"] for error in errors) + "the build failed, and no mutant is the cause")
        for mutant in self.mutants:
            if mutant.id in blamed:
                print("does not compile:", mutant.name, file=sys.stderr)
                self.rejected.add(mutant.name)
        self.rejected_file.write_text("".join(f"{name}\n" for name in sorted(self.rejected)))

    def blame(self, error: Message) -> Iterator[int]:
        """Yields the innermost switch around the first place of the error that has one."""
        spans = sorted(error["spans"], key=lambda span: not span["is_primary"])
        spans += [span for note in error["children"] for span in note["spans"]]
        for span in spans:
            if span["file_name"] not in self.functions:
                continue
            found = switches((self.path / span["file_name"]).read_bytes())
            around = [(len(extent), mutant) for mutant, extent in found if span["byte_start"] in extent]
            if around:
                yield min(around)[1]
                return


def expand(sources: Sources) -> dict[str, str]:
    """Replaces each glob by its files, apart from tests."""
    functions: dict[str, str] = {}
    for pattern, names in sources.items():
        paths = [str(path.relative_to(ROOT)) for path in ROOT.glob(pattern)]
        if not paths:
            sys.exit(f"no file matches {pattern}")
        functions |= {path: names for path in paths if "tests" not in path}
    return dict(sorted(functions.items()))
