"""A Celery application. BRAID_ENDPOINT and STREAM name its stream, and QUEUE the directory of its broker."""

import os
from pathlib import Path

import braid
from celery import Celery

queue = os.environ["QUEUE"]
app = Celery("jobs", broker="filesystem://")
app.conf.broker_transport_options = {
    "data_folder_in": queue,
    "data_folder_out": queue,
    "control_folder": f"{queue}/control",
}

stream = braid.Client().stream(os.environ["STREAM"])
if os.environ["BEFORE_FORK"] == "connected":
    stream.describe()
elif os.environ["BEFORE_FORK"] == "closed":
    with braid.Client() as client:
        client.streams()


@app.task
def put(number):
    try:
        with stream.producer() as producer:
            producer.put("key", str(number))
    except RuntimeError as error:
        Path(f"{queue}.error").write_text(str(error))
