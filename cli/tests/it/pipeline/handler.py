"""A Lambda handler that appends its records' ids to the file `handled`, and fails while the file `down` exists."""

import base64
import re
from pathlib import Path


def handle(event, context):
    if Path("down").exists():
        Path("failed").touch()
        raise RuntimeError("the handler's database is down")
    ids = [re.search(rb"\d+", base64.b64decode(record["kinesis"]["data"]))[0] for record in event["Records"]]
    # A kill can cut the write short. Such a line lacks its full stop.
    with open("handled", "ab", buffering=0) as log:
        log.write(b"\n" + b" ".join(ids) + b".")
