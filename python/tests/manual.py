"""The examples in docs/."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def examples(page, cluster):
    """The page's Python code, with the addresses of `braid dev` replaced by the cluster's."""
    code = "".join(re.findall(r"```python\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL))
    return re.sub(r"127\.0\.0\.1:457(\d)", lambda address: cluster.endpoints[int(address[1])], code)
