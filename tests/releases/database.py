"""An empty PostgreSQL server on loopback."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parents[2] / "scripts"


@contextmanager
def postgres(port: int | None = None) -> Iterator[dict[str, str]]:
    """Yields the variables with which scripts reach it."""
    command = [str(SCRIPTS / "pipeline-server"), "postgres"]
    environment = os.environ | {"PIPELINE_SERVER_PORT": str(port or "")}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout
        url = f"postgres://braid@127.0.0.1:{int(server.stdout.readline())}/postgres"
        yield {"DATABASE": url, "PGPASSWORD": "secret"}
