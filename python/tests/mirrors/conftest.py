import pytest
from links import Link
from manual import ROOT
from sites import Site


@pytest.fixture
def first(tmp_path):
    with Site(tmp_path / "first") as site:
        yield site


@pytest.fixture
def second(tmp_path):
    with Site(tmp_path / "second") as site:
        site.start_worker()
        yield site


@pytest.fixture
def link(first):
    """The way to the first site."""
    with Link(first) as started:
        yield started


@pytest.fixture
def orders(first):
    return first.create("orders")


@pytest.fixture
def mirror(second, link, orders):
    """The copy of `orders` that the mirror `dr` keeps."""
    second.run("mirror", "create", "dr", "--from", link.endpoints, "--stream", "orders")
    return second.stream("orders")


@pytest.fixture
def mirror_policy():
    """For the key with which the other site mirrors `orders`."""
    policy = (ROOT / "packaging/mirror-policy.json").read_text()
    return policy.replace("STREAM", "orders").replace("APPLICATION", "app-polling")
