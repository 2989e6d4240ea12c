"""Accesses a destination with its usual client: clients.py FUNCTION LOCATION. The readers print one id per row."""

import json
import sys
import tempfile
import urllib.request

import boto3
import duckdb
from botocore.config import Config


def read_directory(directory):
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    database.execute("SET enable_progress_bar = false")
    for (id_,) in database.execute("SELECT id FROM read_parquet(?)", [f"{directory}/**/*.parquet"]).fetchall():
        print(id_)


def read_bucket(endpoint):
    session = boto3.Session("braid", "secret", region_name="us-east-1")
    bucket = session.resource("s3", endpoint_url=endpoint, config=Config(proxies={})).Bucket("lake")
    with tempfile.TemporaryDirectory() as directory:
        for index, stored in enumerate(bucket.objects.all()):
            if stored.key.endswith(".parquet"):
                with open(f"{directory}/{index}.parquet", "wb") as copy:
                    copy.write(stored.get()["Body"].read())
        read_directory(directory)


def call(method, url, body=None):
    data = body and json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))


def create_index(endpoint):
    call("PUT", f"{endpoint}/events", {"mappings": {"properties": {"amount": {"type": "long"}}}})


def read_index(endpoint):
    call("POST", f"{endpoint}/events/_refresh")
    page = call("POST", f"{endpoint}/events/_search?scroll=5m", {"size": 10_000, "sort": "_doc"})
    while hits := page["hits"]["hits"]:
        for hit in hits:
            print(hit["_source"]["id"])
        page = call("POST", f"{endpoint}/_search/scroll", {"scroll": "5m", "scroll_id": page["_scroll_id"]})


if __name__ == "__main__":
    globals()[sys.argv[1]](sys.argv[2])
