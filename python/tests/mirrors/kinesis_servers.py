"""Other projects' servers with Kinesis' API, and a proxy that adds the faults that only AWS has."""

import base64
import collections
import contextlib
import http.client
import http.server
import json
import socket
import subprocess
import threading
from pathlib import Path

import boto3
from cluster import free_port, wait_for
from manual import ROOT


def _kinesalite(port):
    programs = subprocess.check_output([ROOT / "scripts/pipeline-tools", "kinesalite"], text=True).strip()
    module = json.dumps(str(Path(programs).parent / "node_modules/kinesalite"))
    options = json.dumps({"createStreamMs": 0, "deleteStreamMs": 0, "updateStreamMs": 0, "shardLimit": 100})
    return ["node", "-e", f"require({module})({options}).listen({port}, '127.0.0.1')"]


def _moto(port):
    python = subprocess.check_output([ROOT / "scripts/kinesis-clients"], text=True).strip()
    return [python, "-m", "moto.server", "--host=127.0.0.1", f"--port={port}"]


@contextlib.contextmanager
def server(name, log):
    """Yields its port, and a client of it."""
    port = free_port()
    command = {"kinesalite": _kinesalite, "moto": _moto}[name](port)
    with open(log, "wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            wait_for(f"{name} listens", lambda: _listens(port))
            keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
            yield port, boto3.client("kinesis", "us-east-1", endpoint_url=f"http://127.0.0.1:{port}", **keys)
        finally:
            process.kill()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class FaultyProxy(http.server.ThreadingHTTPServer):
    """Refuses every third GetRecords as throttled, and every seventh because its iterator has expired."""

    daemon_threads = True

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream = port
        self.port = self.server_address[1]
        self.calls = collections.Counter()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *exception):
        self.shutdown()
        super().__exit__(*exception)

    def next_fault(self, operation):
        self.calls[operation] += 1
        nth = self.calls[operation]
        if operation == "GetRecords" and nth % 7 == 0:
            return "ExpiredIteratorException"
        if nth % 3 == 0:
            return "ProvisionedThroughputExceededException" if operation.startswith("Get") else "LimitExceededException"
        return None

    def rewrite(self, response):
        return response


class AgingProxy(FaultyProxy):
    """Shows all records as two days old, with the reader `behind_s` behind, and leaves out those whose numbers are `hidden`."""

    AGE_S = 2 * 86_400
    hidden = ()
    behind_s = AGE_S

    def next_fault(self, operation):
        return None

    def rewrite(self, response):
        if "Records" not in response:
            return response
        kept = [record for record in response["Records"] if int(base64.b64decode(record["Data"])) not in self.hidden]
        for record in kept:
            record["ApproximateArrivalTimestamp"] -= self.AGE_S
        return {**response, "Records": kept, "MillisBehindLatest": self.behind_s * 1_000}


class _Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        request = self.rfile.read(int(self.headers["content-length"]))
        if fault := self.server.next_fault(self.headers["x-amz-target"].split(".")[-1]):
            self.server.calls[fault] += 1
            status, body = 400, json.dumps({"__type": fault, "message": "by the test"}).encode()
        else:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.upstream)) as upstream:
                upstream.request("POST", "/", request, dict(self.headers))
                response = upstream.getresponse()
                status, body = response.status, json.dumps(self.server.rewrite(json.load(response))).encode()
        with contextlib.suppress(OSError):
            self.send_response(status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *arguments):
        pass
