"""A function for transforms and triggers, as it would run in Lambda."""

import base64
from pathlib import Path


def shout(event, _context):
    def transform(record):
        data = base64.b64decode(record["data"])
        result = {b"drop": "Dropped", b"fail": "ProcessingFailed"}.get(data, "Ok")
        outcome = {"recordId": record["recordId"], "result": result, "data": base64.b64encode(data.upper()).decode()}
        return outcome | ({"metadata": {"otfMetadata": {"operation": "delete"}}} if b"obsolete" in data else {})

    if "Records" in event:
        Path("mapped").write_bytes(b"".join(base64.b64decode(record["kinesis"]["data"]) for record in event["Records"]))
        return None
    return {"records": [transform(record) for record in event["records"]]}
