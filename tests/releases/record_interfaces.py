"""Lists a release's commands and flags, its console's pages, and the Rust API of braid-pipeline."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pipeline_api


def record(program: Path, sources: Path, out: Path) -> None:
    (out / "flags.txt").write_text("".join(flags(program)))
    if (sources / "admin/console").exists():
        (out / "console-urls.txt").write_text("".join(console_urls(sources / "admin/console/web/src")))
    if (sources / "pipeline/spec").exists():
        (out / "pipeline-api.txt").write_text(pipeline_api.listing(sources / "pipeline/spec/src"))


def flags(program: Path, *command: str) -> Iterator[str]:
    """A line for each command: its name, a colon, and its flags and environment variables."""
    text = subprocess.check_output([program, *command, "--help"], text=True, env={})
    options = re.findall(r"^(?:  (-\w),? | {6})(--[\w-]+)?", text, re.MULTILINE)
    names = [name for option in options for name in option if name] + re.findall(r"\[env:\s+(\w+)=", text)
    yield f"{' '.join(['braid', *command])}: {' '.join(sorted(set(names)))}\n"
    listing = text.partition("Commands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (\S+)", listing, re.MULTILINE):
        if name != "help":
            yield from flags(program, *command, name)


def console_urls(web: Path) -> Iterator[str]:
    """A line `/PATH` for each page, and `?NAME` for each parameter that a page reads."""
    yield from (f"{path}\n" for path in re.findall(r'(?m)^  "(/[^"]*)":', (web / "main.tsx").read_text()))
    names = {name for file in web.rglob("*.ts*") for name in re.findall(r'\bparam\("(\w+)"\)', file.read_text())}
    yield from (f"?{name}\n" for name in sorted(names))
