"""Lists a release's commands and flags, console pages, Rust APIs, Helm values and stored formats."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import helm_values
import rust_api
from formats import levels_and_formats


def record(program: Path, sources: Path, out: Path) -> None:
    (out / "flags.txt").write_text("".join(flags(program)))
    (out / "console-urls.txt").write_text("".join(console_urls(sources / "admin/console/web/src")))
    (out / "pipeline-api.txt").write_text(rust_api.listing(sources / "pipeline/spec/src"))
    (out / "admin-api.txt").write_text(rust_api.listing(sources / "admin/library/src"))
    (out / "helm-values.txt").write_text(helm_values.listing(sources / "packaging/helm/braid"))
    (out / "formats.txt").write_text("".join(f"{name}\n" for name in sorted(set(levels_and_formats(sources)))))
    (out / "golden.txt").write_text("".join(file.read_text() for file in sorted(sources.glob("core/stream/golden/*"))))


def flags(program: Path, *command: str) -> Iterator[str]:
    """A line for each command: its name, a colon, and its flags and environment variables."""
    text = subprocess.check_output([program, *command, "--help"], text=True, env={})
    options = re.findall(r"^(?:  (-\w),? | {6})(--[\w-]+)?", text, re.MULTILINE)
    names = [name for option in options for name in option if name] + re.findall(r"\[env:\s+(\w+)=", text)
    yield f"{' '.join(['braid', *command])}: {' '.join(sorted(set(names)))}\n"
    listing = "\n".join(group.partition("\n\n")[0] for group in text.split("Commands:\n")[1:])
    for name in re.findall(r"^  (\S+)", listing, re.MULTILINE):
        if name != "help":
            yield from flags(program, *command, name)


def console_urls(web: Path) -> Iterator[str]:
    """A line `/PATH` for each page, and `?NAME` for each parameter that a page reads."""
    yield from (f"{path}\n" for path in re.findall(r'(?m)^  "(/[^"]*)":', (web / "main.tsx").read_text()))
    names = {name for file in web.rglob("*.ts*") for name in re.findall(r'\bparam\("(\w+)"\)', file.read_text())}
    yield from (f"?{name}\n" for name in sorted(names))
