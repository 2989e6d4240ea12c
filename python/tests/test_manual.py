"""What docs/use/python.md shows: its examples, and its ways to install the package."""

import os
import shutil
import subprocess
import sys

from cluster import BOUND_S
from manual import ROOT, examples


def run(*command, **environment):
    ended = subprocess.run(
        command, env=os.environ | environment, capture_output=True, text=True, timeout=2 * BOUND_S, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def test_the_examples_run(cluster, client):
    aws = {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any", "AWS_DEFAULT_REGION": "us-east-1"}
    output = run(
        sys.executable, "-c", examples("use/python.md", cluster), BRAID_ENDPOINT=",".join(cluster.endpoints), **aws
    )
    for line in ("user-7 {'page': '/cart'}", "stored=1000, skipped=0", "stored=0, skipped=1000", "{'order': 600}"):
        assert line in output
    assert 'stream_name: "visits"' in output
    assert client.stream("visits").to_arrow().num_rows == 5


def test_it_installs_from_a_git_url(cluster, tmp_path):
    repository, target = tmp_path / "repository", tmp_path / "installed"
    for directory in ("python", "proto/proto"):
        shutil.copytree(ROOT / directory, repository / directory)
    shutil.copy(ROOT / "Cargo.toml", repository)
    git = ("git", "-C", repository, "-c", "user.name=test", "-c", "user.email=test@localhost")
    for arguments in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "Test"]):
        run(*git, *arguments)
    url = f"git+file://{repository}#subdirectory=python"
    run(sys.executable, "-m", "pip", "install", "--no-index", "--no-build-isolation", "--no-deps", "-t", target, url)
    assert (target / "braid/py.typed").exists() and (target / "braid/v1/braid_pb2.pyi").exists()
    example = ROOT / "proto/python/examples/streams.py"
    assert run(sys.executable, example, cluster.endpoints[0], "greetings", PYTHONPATH=str(target)).count("hello") == 10
