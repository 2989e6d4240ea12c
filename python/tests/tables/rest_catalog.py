"""Iceberg's REST protocol in front of pyiceberg's SQL catalog, which parses, checks and applies every request.

It also refuses what Polaris and the older catalogs of Iceberg Java refuse.
"""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, unquote

from pyiceberg import exceptions
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import CommitTableRequest

TOKEN = "secret"
CLIENT = {"grant_type": "client_credentials", "client_id": "braid", "client_secret": "s&c:r=t"}
STATUSES = {
    exceptions.BadRequestError: 400,
    exceptions.UnauthorizedError: 401,
    exceptions.NoSuchNamespaceError: 404,
    exceptions.NoSuchTableError: 404,
    exceptions.NamespaceAlreadyExistsError: 409,
    exceptions.TableAlreadyExistsError: 409,
    exceptions.CommitFailedException: 409,
    exceptions.CommitStateUnknownException: 504,
}


class RestCatalog(HTTPServer):
    request_queue_size = 128

    def __init__(self, directory):
        super().__init__(("127.0.0.1", 0), Handler)
        self.tables = SqlCatalog("test", uri=f"sqlite:///{directory}/catalog.db", warehouse=directory.as_uri())
        self.url = f"http://127.0.0.1:{self.server_port}"
        # For each of the next commits, a function that gets the commit to carry out.
        self.interceptors = []
        self.chooses_locations = False
        self.tokens = {TOKEN}
        self.token_lifetime_s = 3600
        # The path and the scope of each request that has got a token.
        self.grants = []
        threading.Thread(target=self.serve_forever).start()

    def __exit__(self, *exception):
        self.shutdown()
        self.server_close()

    def grant(self, path, form):
        scope = form.pop("scope")
        if form != CLIENT:
            return 401, {"error": "invalid_client"}
        self.grants.append((path, scope))
        self.tokens.add(token := f"token-{len(self.grants)}")
        return 200, {"access_token": token, "token_type": "bearer", "expires_in": self.token_lifetime_s}

    def call(self, path, body):
        if path == "/v1/config?warehouse=main":
            return {"defaults": {}, "overrides": {"prefix": "p"}}
        parts = [unquote(part) for part in path.removeprefix("/v1/p/namespaces").split("/")[1::2]]
        if not parts:
            return self.create_namespace(body)
        name = (*parts[0].split("\x1f"), *parts[1:])
        if len(parts) == 1:
            name, spec = (*name, body["name"]), PartitionSpec.model_validate(body["partition-spec"])
            schema = Schema.model_validate(body["schema"])
            location = None if self.chooses_locations else body["location"]
            self.tables.create_table(name, schema, location, spec, properties=body["properties"])
        elif body:
            request = CommitTableRequest.model_validate(body)
            check_updates(self.tables.load_table(name), request)
            run = self.interceptors.pop(0) if self.interceptors else lambda commit: commit()
            run(lambda: self.tables.commit_table(self.tables.load_table(name), request.requirements, request.updates))
        table = self.tables.load_table(name)
        return {"metadata-location": table.metadata_location, "metadata": json.loads(table.metadata.model_dump_json())}

    def create_namespace(self, body):
        *parent, _ = namespace = tuple(body["namespace"])
        if parent:
            self.tables.load_namespace_properties(tuple(parent))
        self.tables.create_namespace(namespace)
        return body


def check_updates(table, request):
    for requirement in request.requirements:
        requirement.validate(table.metadata)
    for update in request.updates:
        if update.action == "remove-snapshots" and len(update.snapshot_ids) > 1:
            raise exceptions.BadRequestError("Invalid set of snapshot ids to remove. Expected one value")
        if update.action == "add-spec" and any(update.spec.fields == spec.fields for spec in table.specs().values()):
            raise exceptions.BadRequestError("Cannot set last added spec: no spec has been added")
        if update.action == "add-schema" and update.schema_ in table.schemas().values():
            raise exceptions.BadRequestError("Cannot set last added schema: no schema has been added")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        try:
            if self.headers["Content-Type"] == "application/x-www-form-urlencoded":
                status, response = self.server.grant(self.path, dict(parse_qsl(body.decode())))
            elif self.headers["Authorization"] in {f"Bearer {token}" for token in self.server.tokens}:
                status, response = 200, self.server.call(self.path, json.loads(body or "null"))
            else:
                raise exceptions.UnauthorizedError("wrong token")
        except tuple(STATUSES) as error:
            status, response = STATUSES[type(error)], {"error": {"message": str(error)}}
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())

    def do_GET(self):
        self.do_POST()
