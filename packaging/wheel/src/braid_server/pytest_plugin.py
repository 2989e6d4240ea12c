"""The fixtures that pytest finds when this package is installed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import pytest

from braid_server._node import Node

# They would send a client to another cluster, another region or a real account.
FOREIGN_VARIABLES = ("BRAID_CA", "BRAID_KEY", "BRAID_KEY_FILE", "AWS_REGION", "AWS_SESSION_TOKEN", "AWS_PROFILE")


@pytest.fixture(scope="session")
def braid_settings() -> Mapping[str, object]:
    """The node's settings. Override this fixture in conftest.py to change them."""
    return {}


@pytest.fixture(scope="session")
def braid_session_node(braid_settings: Mapping[str, object]) -> Iterator[Node]:
    """One node for the whole session. Its endpoint never changes."""
    with Node(braid_settings) as node:
        yield node


@pytest.fixture
def braid_node(braid_session_node: Node, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    """The session's node, with the environment that points clients to it. It is emptied after the test."""
    for name in FOREIGN_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    for name, value in braid_session_node.environment.items():
        monkeypatch.setenv(name, value)
    yield braid_session_node
    braid_session_node.reset()
