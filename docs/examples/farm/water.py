"""A Lambda handler: runs a bed's sprinkler while its alert fires, through the sprinkler's shadow."""

import base64
import json
import os
from typing import Any

import boto3

# The gateway of `braid dev` takes any key.
iot = boto3.client(
    "iot-data",
    endpoint_url=os.environ["GATEWAY"],
    region_name="us-east-1",
    aws_access_key_id="farm",
    aws_secret_access_key="farm",
)


def handler(event: dict[str, Any], context: object) -> None:
    """A trigger may repeat an event. Asking for the same state twice does no harm."""
    for record in event["Records"]:
        transition = json.loads(base64.b64decode(record["kinesis"]["data"]))
        command = {"state": {"desired": {"on": transition["state"] == "firing"}}}
        iot.update_thing_shadow(thingName=f"{transition['key']['bed']}-sprinkler", payload=json.dumps(command))
