"""Iceberg's REST protocol in front of pyiceberg's SQL catalog, which parses, checks and applies every request."""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from pyiceberg import exceptions
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import CommitTableRequest

TOKEN = "secret"
STATUSES = {
    exceptions.UnauthorizedError: 401,
    exceptions.NoSuchTableError: 404,
    exceptions.NamespaceAlreadyExistsError: 409,
    exceptions.TableAlreadyExistsError: 409,
    exceptions.CommitFailedException: 409,
    exceptions.CommitStateUnknownException: 504,
}


class RestCatalog(HTTPServer):
    def __init__(self, directory):
        super().__init__(("127.0.0.1", 0), Handler)
        self.tables = SqlCatalog("test", uri=f"sqlite:///{directory}/catalog.db", warehouse=directory.as_uri())
        self.url = f"http://127.0.0.1:{self.server_port}"
        # For each of the next commits, a function that gets the commit to carry out.
        self.interceptors = []
        threading.Thread(target=self.serve_forever).start()

    def __exit__(self, *exception):
        self.shutdown()
        self.server_close()

    def call(self, path, body):
        if path == "/v1/config?warehouse=main":
            return {"defaults": {}, "overrides": {"prefix": "p"}}
        name = tuple(path.removeprefix("/v1/p/namespaces").split("/")[1::2])
        if not name:
            self.tables.create_namespace(tuple(body["namespace"]))
            return body
        if len(name) == 1:
            name, spec = (*name, body["name"]), PartitionSpec.model_validate(body["partition-spec"])
            schema = Schema.model_validate(body["schema"])
            self.tables.create_table(name, schema, body["location"], spec, properties=body["properties"])
        elif body:
            request = CommitTableRequest.model_validate(body)
            run = self.interceptors.pop(0) if self.interceptors else lambda commit: commit()
            run(lambda: self.tables.commit_table(self.tables.load_table(name), request.requirements, request.updates))
        table = self.tables.load_table(name)
        return {"metadata-location": table.metadata_location, "metadata": json.loads(table.metadata.model_dump_json())}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
        try:
            if self.headers["Authorization"] != f"Bearer {TOKEN}":
                raise exceptions.UnauthorizedError("wrong token")
            status, response = 200, self.server.call(self.path, body)
        except tuple(STATUSES) as error:
            status, response = STATUSES[type(error)], {"error": {"message": str(error)}}
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())

    def do_GET(self):
        self.do_POST()
