"""A webhook's receiver, and an alert's transitions."""

import contextlib
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from cluster import wait_for


class Request(NamedTuple):
    headers: dict
    body: str
    status: int


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        status = self.server.status
        self.server.requests.append(Request({name.lower(): text for name, text in self.headers.items()}, body, status))
        time.sleep(self.server.delay_s)
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *arguments):
        pass


@contextlib.contextmanager
def webhook():
    """Yields a server with `url` and `requests`. It responds with its `status`, after `delay_s`."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url = f"http://127.0.0.1:{server.server_port}/hook"
        server.requests = []
        server.status = 200
        server.delay_s = 0
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def transitions(client, stream, name, count=0):
    """Waits until the alert has written at least so many to the stream's default output."""

    def written():
        records = map(json.loads, client.stream(f"{stream.name}.alerts").to_arrow()["data"].to_pylist())
        return [record for record in records if record["alert"] == name]

    wait_for(f"{name} has {count} transitions", lambda: len(written()) >= count)
    return written()
