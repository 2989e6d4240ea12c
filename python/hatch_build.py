"""Build hook: generates `braid.v1` from braid.proto, so that the repository holds no generated code."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class GenerateMessages(BuildHookInterface[Any]):
    """Adds the generated package to a wheel, and its source to a source distribution."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        root = Path(self.root)
        protos = root / "proto" if (root / "PKG-INFO").exists() else root.parent / "proto/proto"
        source = "braid/v1/braid.proto"
        self.scratch = Path(tempfile.mkdtemp())
        if self.target_name == "sdist":
            build_data["force_include"][str(protos / source)] = f"proto/{source}"
            return
        # Only an editable installation writes to the checkout, so that several builds can run at once.
        out = root / "src" if version == "editable" else self.scratch
        outputs = [f"--{kind}_out={out}" for kind in ("python", "pyi", "grpc_python")]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", f"-I{protos}", *outputs, source], check=True)
        (out / "braid/v1/__init__.py").touch()
        if out == self.scratch:
            build_data["force_include"][str(out / "braid/v1")] = "braid/v1"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        shutil.rmtree(self.scratch)
