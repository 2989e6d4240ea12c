"""The suites of .config/suites.toml, and the state of the files that concern each."""

import hashlib
import subprocess
from dataclasses import dataclass
from pathlib import Path

import tomllib

ROOT = Path(__file__).resolve().parents[2]


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", "-c", "core.quotePath=true", *arguments], cwd=ROOT, text=True)


@dataclass(frozen=True)
class Suite:
    name: str
    about: str
    command: list[str]
    paths: list[str]
    needs_root: bool
    ci_seconds: int | None

    def fingerprint(self) -> str | None:
        """A hash of the names and contents of the suite's files, or None if one of them has uncommitted changes.

        It identifies a pass. A commit's id would not: a rebase changes it, and a shallow clone does not have it.
        """
        if git("status", "--porcelain", "--untracked-files=no", "--", *self.paths):
            return None
        files = git("ls-files", "--stage", "--", *self.paths)
        return hashlib.sha256(files.encode()).hexdigest()[:16]


def load_suites() -> dict[str, Suite]:
    config = tomllib.loads((ROOT / ".config/suites.toml").read_text())
    suites = {}
    for name, entry in config["suites"].items():
        command = entry.get("command", [f"scripts/test-{name}"])
        paths = [command[0], *config["common_paths"], *entry["paths"]]
        needs_root = entry.get("needs_root", False)
        suites[name] = Suite(name, entry["about"], command, paths, needs_root, entry.get("ci_seconds"))
    return suites
