"""The camera: waits for one job with AWS's device SDK, and installs its file. Its argument is the MQTT port."""

import hashlib
import queue
import ssl
import sys
import urllib.request
from pathlib import Path

from awscrt.mqtt import QoS
from awsiot import iotjobs, mqtt_connection_builder

THING, CA, QOS, TIMEOUT_S = "camera", "devices-ca.pem", QoS.AT_LEAST_ONCE, 120


def install(url: str, sha256: str) -> bool:
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=CA))
    model = urllib.request.build_opener(https, urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT_S).read()
    if hashlib.sha256(model).hexdigest() != sha256:
        return False
    Path("installed.onnx").write_bytes(model)
    return True


connection = mqtt_connection_builder.mtls_from_path(
    f"{THING}.pem",
    f"{THING}.key",
    ca_filepath=CA,
    endpoint="localhost",
    port=int(sys.argv[1]),
    client_id=THING,
    enable_metrics_collection=False,
)
connection.connect().result(TIMEOUT_S)
jobs = iotjobs.IotJobsClient(connection)
heard: queue.Queue[iotjobs.StartNextJobExecutionResponse | iotjobs.NextJobExecutionChangedEvent] = queue.Queue()
request = iotjobs.StartNextPendingJobExecutionRequest(thing_name=THING)
jobs.subscribe_to_next_job_execution_changed_events(request, QOS, heard.put)[0].result(TIMEOUT_S)
jobs.subscribe_to_start_next_pending_job_execution_accepted(request, QOS, heard.put)[0].result(TIMEOUT_S)

# It asks once for a job that it has missed, and then for each one that is announced.
jobs.publish_start_next_pending_job_execution(request, QOS)
while not (execution := heard.get(timeout=TIMEOUT_S).execution) or execution.status == "QUEUED":
    if execution:
        jobs.publish_start_next_pending_job_execution(request, QOS)

file = execution.job_document["file"]
status = "SUCCEEDED" if install(file["url"], file["sha256"]) else "FAILED"
update = iotjobs.UpdateJobExecutionRequest(thing_name=THING, job_id=execution.job_id, status=status)
jobs.publish_update_job_execution(update, QOS).result(TIMEOUT_S)
connection.disconnect().result(TIMEOUT_S)
