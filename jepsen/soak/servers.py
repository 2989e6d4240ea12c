"""Braid's counterparts: PostgreSQL, an S3 server and a webhook's receiver."""

import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from .processes import BOUND_S, ROOT, StepError

# As scripts/pipeline-server sets them up.
BUCKET = "lake"
S3_KEY_ID = "braid"
S3_SECRET = "secret"
POSTGRES_PASSWORD = "secret"


class Server:
    """A running scripts/pipeline-server."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._script = subprocess.Popen(
            [ROOT / "scripts/pipeline-server", kind], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.port = int(self._response())
        self.address = f"127.0.0.1:{self.port}"

    def command(self, command: str) -> None:
        print(command, file=self._script.stdin, flush=True)
        self._response()

    def close(self) -> None:
        self._script.communicate(timeout=BOUND_S)

    def _response(self) -> str:
        assert self._script.stdout
        line: str = self._script.stdout.readline()
        if not line:
            raise StepError(f"{self._kind} has failed")
        return line


class Postgres(Server):
    def __init__(self) -> None:
        super().__init__("postgres")
        programs = subprocess.check_output([ROOT / "scripts/pipeline-tools", "postgres"], text=True).strip()
        self._psql = f"{programs}/psql"

    def url(self, database: str) -> str:
        return f"postgres://braid@{self.address}/{database}"

    def execute(self, database: str, sql: str) -> str:
        """Raises CalledProcessError if a statement or the connection fails."""
        return subprocess.run(
            [self._psql, "-XAtq", "--set=ON_ERROR_STOP=1", self.url(database)],
            input=sql,
            capture_output=True,
            text=True,
            env={"PGPASSWORD": POSTGRES_PASSWORD},
            timeout=BOUND_S,
            check=True,
        ).stdout

    def rows(self, database: str, table: str) -> list[dict[str, Any]]:
        """A table that does not exist yet has no rows."""
        if not self.execute(database, f"SELECT to_regclass('{table}')").strip():
            return []
        lines = self.execute(database, f"SELECT row_to_json(t) FROM {table} t").splitlines()
        return [json.loads(line) for line in lines]


class Webhook:
    """Keeps the JSON bodies of the requests to each path."""

    def __init__(self) -> None:
        bodies: dict[str, list[Any]] = {}

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                length = int(self.headers["content-length"])
                body = self.rfile.read(length)
                # The nemesis may have killed the worker in mid-request.
                if len(body) < length:
                    return
                bodies.setdefault(self.path.lstrip("/"), []).append(json.loads(body))
                self.send_response(200)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, format: str, *arguments: Any) -> None:
                pass

        self.bodies = bodies
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
