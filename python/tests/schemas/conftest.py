import os

import pytest
from cluster import PROGRAM


@pytest.fixture(autouse=True)
def tidy(cli, monkeypatch):
    monkeypatch.setenv("PATH", os.path.dirname(PROGRAM), prepend=os.pathsep)
    yield
    for kind in ("query", "delivery"):
        for found in cli(kind, "list")[0]:
            cli(kind, "delete", found["name"], "--yes")
