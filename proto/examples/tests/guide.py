"""The commands of docs/use/grpc.md."""

import re

from manual import ROOT


def commands(containing):
    """The lines of the only shell block that contains this text."""
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/use/grpc.md").read_text(), re.DOTALL)
    [block] = [block for block in blocks if containing in block]
    return block.replace("\\\n", "").splitlines()
