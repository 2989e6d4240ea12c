"""A temporary git repository with copies of the scripts under test.

Its PATH has only basic tools and the test's stand-ins, so a script can't reach the real cargo, apt-get or sudo.
"""

import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BASIC_TOOLS = "awk bash cat cut dirname git grep ln mktemp nproc rm sed sleep sort touch"
TIMEOUT_SECONDS = 120


class CheckoutTest(unittest.TestCase):
    def setUp(self) -> None:
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.root = self.home / "checkout"
        self.bin = self.home / "bin"
        self.root.mkdir()
        self.bin.mkdir()
        for tool in BASIC_TOOLS.split():
            (self.bin / tool).symlink_to(shutil.which(tool) or self.fail(f"{tool} is not installed"))
        (self.bin / "python3").symlink_to(sys.executable)
        self.environment = {"HOME": str(self.home), "PATH": str(self.bin), "GIT_CONFIG_NOSYSTEM": "1"}
        (self.home / ".gitconfig").write_text("[user]\nname = Test\nemail = test@example.com\n")
        (self.home / "calls").touch()
        self.git("init", "--quiet", "--initial-branch=main")

    def copy_scripts(self, *names: str) -> None:
        (self.root / "scripts").mkdir(exist_ok=True)
        for name in names:
            source = ROOT / "scripts" / name
            copy = shutil.copytree if source.is_dir() else shutil.copy
            copy(source, self.root / "scripts" / name)

    def write(self, path: str | Path, text: str) -> None:
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def write_script(self, path: str | Path, body: str) -> None:
        """Writes a script that notes its call, and then runs `body`."""
        self.write(path, f'#!/usr/bin/env bash\necho "${{0##*/}}" "$@" >>"$HOME/calls"\n{body}\n')
        (self.root / path).chmod(0o755)

    def stand_in(self, program: str, body: str = "") -> None:
        # Writing through a link would overwrite the real program.
        (self.bin / program).unlink(missing_ok=True)
        self.write_script(self.bin / program, body)

    def calls(self, prefix: str) -> list[str]:
        """The noted calls that begin with `prefix`, since the last `run_script`."""
        return [line for line in (self.home / "calls").read_text().splitlines() if line.startswith(prefix)]

    def git(self, *arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=self.root, env=self.environment, text=True).strip()

    def commit(self) -> None:
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", "Change files")

    def run_script(self, name: str, *arguments: str, status: int = 0, **variables: str) -> str:
        """Runs a script without a terminal, checks its exit code, and returns all of its output."""
        (self.home / "calls").write_text("")
        result = subprocess.run(
            [self.root / "scripts" / name, *arguments],
            cwd=self.home,
            env=self.environment | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        self.assertEqual(result.returncode, status, result.stdout)
        return result.stdout
