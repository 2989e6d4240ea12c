"""Adds the programs to the wheel, and names the platform on which they run.

WHEEL_FILES is a directory with the layout of the tarball: the programs, and their engines in lib/.
"""

import os
import re
import subprocess
from pathlib import Path
from typing import Any

from hatchling.builders.config import BuilderConfig
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PROGRAMS = ("braid", "braid-worker", "braid-gateway")
ENGINES = ("duckdb", "libjq.so.1")
MACHINES = {"Advanced Micro Devices X86-64": "x86_64", "AArch64": "aarch64"}

# The libraries that a manylinux wheel may expect on every system (PEP 600), as far as these programs use any.
SYSTEM_LIBRARY = re.compile(r"(libc|libm|libdl|librt|libpthread|libgcc_s|libstdc\+\+|libz|ld-linux[\w-]*)\.so\.\d+")


def platform_tag(files: list[Path]) -> str:
    """manylinux with the newest glibc that a file needs; plain linux if one needs any other library."""
    headers = subprocess.check_output(
        ["readelf", "--file-header", "--dynamic", "--version-info", *files],
        text=True,
        env={**os.environ, "LC_ALL": "C"},
    )
    machines = set(re.findall(r"Machine: +(.+)", headers))
    if len(machines) != 1 or not machines <= MACHINES.keys():
        raise ValueError(f"the files must all be for x86-64 or all for AArch64, but are for {sorted(machines)}")
    machine = MACHINES[machines.pop()]
    libraries = re.findall(r"Shared library: \[(.+)\]", headers)
    if not all(SYSTEM_LIBRARY.fullmatch(library) for library in libraries):
        return f"linux_{machine}"
    glibc_minor = max(int(minor) for minor in re.findall(r"Name: GLIBC_2\.(\d+)", headers))
    return f"manylinux_2_{glibc_minor}_{machine}"


class AddPrograms(BuildHookInterface[BuilderConfig]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if "WHEEL_FILES" not in os.environ:
            raise ValueError("WHEEL_FILES is not set: scripts/server-wheel builds this wheel")
        files = Path(os.environ["WHEEL_FILES"])
        programs = [files / name for name in PROGRAMS]
        engines = [files / "lib" / name for name in ENGINES]
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform_tag(programs + engines)}"
        build_data["shared_scripts"] = {str(program): program.name for program in programs}
        # The programs look for their engines in ../lib/braid.
        build_data["shared_data"] = {str(engine): f"lib/braid/{engine.name}" for engine in engines}
        licences = [files / "LICENSE", *files.glob("lib/*-LICENSE")]
        build_data["extra_metadata"] = {str(licence): licence.name for licence in licences}
