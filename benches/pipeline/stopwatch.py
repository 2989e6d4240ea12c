"""A Lambda handler that logs each record's id, and when it got the record."""

import base64
import json
import os
import time
from typing import Any


def handler(event: dict[str, Any], _context: object) -> None:
    now = time.monotonic()
    ids = [json.loads(base64.b64decode(record["kinesis"]["data"]))["id"] for record in event["Records"]]
    # One write, because several processes append.
    with open(os.environ["LOG"], "ab", buffering=0) as log:
        log.write("".join(f"{record_id} {now}\n" for record_id in ids).encode())
