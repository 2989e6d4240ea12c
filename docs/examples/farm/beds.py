"""Simulates two beds, each with a sensor and a sprinkler, with AWS's device SDK. Its argument is the MQTT port."""

import json
import math
import sys
import time
from typing import Any

from awscrt.mqtt import Connection, QoS
from awsiot import mqtt_connection_builder

QOS, TIMEOUT_S, TICK_S = QoS.AT_LEAST_ONCE, 120, 0.5


def connect(thing: str) -> Connection:
    connection: Connection = mqtt_connection_builder.mtls_from_path(
        f"{thing}.pem",
        f"{thing}.key",
        ca_filepath="devices-ca.pem",
        endpoint="localhost",
        port=int(sys.argv[1]),
        client_id=thing,
        enable_metrics_collection=False,
    )
    connection.connect().result(TIMEOUT_S)
    return connection


class Bed:
    def __init__(self, name: str, moisture: float, drying_per_s: float) -> None:
        self.name = name
        self.moisture = moisture
        self.drying_per_s = drying_per_s
        self.is_watered = False
        self.sensor = connect(name)
        self.sprinkler = connect(f"{name}-sprinkler")
        self.shadow = f"$aws/things/{name}-sprinkler/shadow/update"
        self.sprinkler.subscribe(f"{self.shadow}/delta", QOS, self.obey)[0].result(TIMEOUT_S)

    def obey(self, payload: bytes, **_: Any) -> None:
        """The sprinkler gets what differs from its reported state, and reports the new one."""
        is_on = json.loads(payload)["state"]["on"]
        if is_on != self.is_watered:
            print(f"The {self.name} sprinkler is {'on' if is_on else 'off'}.", flush=True)
        self.is_watered = is_on
        self.sprinkler.publish(self.shadow, json.dumps({"state": {"reported": {"on": is_on}}}), QOS)

    def tick(self) -> None:
        change_per_s = 3 if self.is_watered else -self.drying_per_s
        self.moisture = min(max(self.moisture + change_per_s * TICK_S, 0), 90)
        reading = {"moisture": round(self.moisture + math.sin(time.time() / 3), 1)}
        self.sensor.publish(f"farm/{self.name}/soil", json.dumps(reading), QOS)[0].result(TIMEOUT_S)


beds = [Bed("north", moisture=24, drying_per_s=0.8), Bed("south", moisture=45, drying_per_s=0.04)]
while True:
    for bed in beds:
        bed.tick()
    time.sleep(TICK_S)
