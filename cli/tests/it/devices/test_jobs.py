"""Jobs and their files on `braid dev`. The scenarios have their own things, and run at once."""

import hashlib
import json
import queue
import random
import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

from awscrt import mqtt5, mqtt_request_response
from awscrt.mqtt import QoS
from awsiot import iotjobs, mqtt5_client_builder, mqtt_connection_builder
from fleet import BOUND_S, ROOT, Device, Fleet, eventually
from jobs import Worker, describe, download, histories
from logins import aws

MODEL = random.Random(1).randbytes(1_500_000)
FAILED, USAGE, NOT_FOUND, REFUSED = 1, 2, 3, 4
fleet = Fleet()
run, equal = fleet.run, TestCase().assertEqual


def worker(thing, flags=""):
    run(f"braid thing create {thing} {flags}")
    return Worker(fleet, thing, fleet.port + 5)


def reaches(job, **counts):
    eventually(f"{job} to have {counts}", lambda: counts.items() <= describe(fleet, job)["progress"].items())


def status(url, **headers):
    with download(fleet, url, headers) as response:
        return response.status


def sdk_options(thing):
    certificate, key = fleet.files(thing)
    tls = {"cert_filepath": certificate, "pri_key_filepath": key, "ca_filepath": fleet.ca}
    return {
        "endpoint": "localhost",
        "port": fleet.port + 5,
        "client_id": thing,
        "enable_metrics_collection": False,
        **tls,
    }


def run_the_manual():
    (fleet.home / "model.onnx").write_bytes(MODEL)
    (fleet.home / "job.json").write_text('{"operation": "reboot"}')
    page = (ROOT / "docs/use/remote-devices.md").read_text()
    section = page.split("## Jobs\n")[1].split("\n## ")[0]
    for block in re.findall(r"```sh\n(.*?)```", section, re.DOTALL):
        run(f"bash -ec {shlex.quote(block)}")


def awsiotsdk_finds_the_job_that_it_has_missed():
    reaches("model-7", queued=1)
    heard = queue.Queue()
    client = mqtt5_client_builder.mtls_from_path(
        **sdk_options("cam"), on_lifecycle_connection_success=heard.put, on_lifecycle_stopped=heard.put
    )
    client.start()
    heard.get(timeout=BOUND_S)
    jobs = iotjobs.IotJobsClientV2(client, mqtt_request_response.ClientOptions(4, 2, BOUND_S))
    pending = jobs.get_pending_job_executions(iotjobs.GetPendingJobExecutionsRequest(thing_name="cam")).result()
    equal([job.job_id for job in pending.queued_jobs], ["model-7"])
    started = jobs.start_next_pending_job_execution(iotjobs.StartNextPendingJobExecutionRequest(thing_name="cam"))
    document = started.result().execution.job_document
    assert download(fleet, document["file"].pop("url")).read() == MODEL
    file = {"name": "model.onnx", "size": len(MODEL), "sha256": hashlib.sha256(MODEL).hexdigest()}
    equal(document, {"operation": "download", "file": file})
    names = {"thing_name": "cam", "job_id": "model-7"}

    def update(**request):
        return jobs.update_job_execution(iotjobs.UpdateJobExecutionRequest(**names, **request))

    equal(update(status="FAILED", expected_version=1).exception().modeled_error.code, "VersionMismatch")
    done = update(
        status="SUCCEEDED", expected_version=2, status_details={"a": "\x1b[2J"}, include_job_execution_state=True
    )
    equal(done.result().execution_state.version_number, 3)
    equal(update(status="FAILED").exception().modeled_error.code, "TerminalStateReached")
    equal(
        jobs.describe_job_execution(iotjobs.DescribeJobExecutionRequest(**names)).result().execution.status, "SUCCEEDED"
    )
    client.stop()
    assert isinstance(heard.get(timeout=BOUND_S), mqtt5.LifecycleStoppedData)
    assert "1 succeeded" in run("braid job wait model-7")
    assert "\x1b" not in run("braid job executions model-7")


def awsiotsdk_is_notified_of_each_next_job():
    run("braid thing create gate")
    connection = mqtt_connection_builder.mtls_from_path(**sdk_options("gate"))
    connection.connect().result(BOUND_S)
    jobs, nexts, lists, qos = iotjobs.IotJobsClient(connection), queue.Queue(), queue.Queue(), QoS.AT_LEAST_ONCE
    request = iotjobs.NextJobExecutionChangedSubscriptionRequest(thing_name="gate")
    jobs.subscribe_to_next_job_execution_changed_events(request, qos, nexts.put)[0].result(BOUND_S)
    jobs.subscribe_to_job_executions_changed_events(request, qos, lists.put)[0].result(BOUND_S)
    for count, job in enumerate(["open", "close"], 1):
        run(f"braid job create {job} --thing gate --operation {job} --retries 1")
        equal(len(lists.get(timeout=BOUND_S).jobs["QUEUED"]), count)
    reaches("close", queued=1)
    for job, outcome in ("open", "FAILED"), ("close", "SUCCEEDED"), ("open", "SUCCEEDED"):
        equal(nexts.get(timeout=BOUND_S).execution.job_document, {"operation": job})
        update = iotjobs.UpdateJobExecutionRequest(thing_name="gate", job_id=job, status=outcome)
        jobs.publish_update_job_execution(update, qos).result(BOUND_S)
    equal(nexts.get(timeout=BOUND_S).execution, None)
    connection.disconnect().result(BOUND_S)


def a_bad_release_stops_at_its_threshold():
    names = [f"bad-{n}" for n in range(10)]
    run(f"braid thing create {' '.join(names)} --attribute ring=bad")
    watcher = worker("watcher", "--policy all-topics")
    watcher.subscribe("$aws/events/job/bad/+")
    run("braid job create bad --things ring=bad --operation flash --abort-above 20%")
    reaches("bad", queued=10)
    *failing, busy, late = (Worker(fleet, name, fleet.port + 5) for name in names[:5])
    busy.start()
    for count, device in enumerate(failing, 1):
        equal(describe(fleet, "bad")["status"], "in_progress")
        device.ask("bad/update", status="FAILED")
        reaches("bad", failed=count)
    assert "execution" not in late.ask("start-next")
    assert "code" not in busy.ask("bad/update", status="SUCCEEDED")
    assert "aborted: 1 succeeded, 3 failed, 6 canceled" in run("braid job wait bad", FAILED)
    equal([watcher.next_json()["status"] for _ in range(2)], ["IN_PROGRESS", "ABORTED"])


def offline_things_do_not_dilute_the_failures():
    names = [f"far-{n}" for n in range(12)]
    run(f"braid thing create {' '.join(names)} --attribute ring=far")
    run("braid job create far --things ring=far --continuous --operation o --abort-failed 50% --abort-min-finished 3")
    reaches("far", queued=12)
    for name, outcome, counts in zip(names, ("FAILED", "SUCCEEDED"), ({"failed": 1}, {"succeeded": 1})):
        Worker(fleet, name, fleet.port + 5).ask("far/update", status=outcome)
        reaches("far", **counts)
        equal(describe(fleet, "far")["status"], "in_progress")
    Worker(fleet, names[2], fleet.port + 5).ask("far/update", status="FAILED")
    assert "aborted: 1 succeeded, 2 failed, 9 canceled" in run("braid job wait far", FAILED)


def a_job_reaches_no_namesake_and_no_thing_that_has_left():
    run("braid thing create twin-1 twin-2 twin-3 --attribute hw=a")
    run("braid job create hw-a --things hw=a --operation o --rate 15/min")
    run("braid thing delete twin-3")
    run("braid thing create twin-3 --attribute hw=b --dir again")
    reaches("hw-a", queued=2, removed=1)
    assert "execution" not in Worker(fleet, "twin-3", fleet.port + 5, "again/twin-3").ask("start-next")

    device = worker("mover", "--attribute ring=beta")
    run("braid job create beta --things ring=beta --continuous --operation o")
    reaches("beta", queued=1)
    run("braid thing update mover --attribute ring=stable")
    reaches("beta", removed=1)
    assert "execution" not in device.ask("start-next")


def older_clients_need_no_subscription_and_send_numbers_as_text():
    run("braid thing create plain")
    run("braid job create plain --thing plain --operation o")
    reaches("plain", queued=1)
    device = Device(fleet, "plain", fleet.port + 5)
    device.publish("$aws/things/plain/jobs/start-next", {})
    equal(device.next_json()["execution"]["jobId"], "plain")
    update = {"status": "SUCCEEDED", "executionNumber": "1", "expectedVersion": "2"}
    device.publish("$aws/things/plain/jobs/plain/update", update)
    equal(device.next().topic, "$aws/things/plain/jobs/plain/update/accepted")


def boto3_runs_a_job_over_https():
    run("braid thing create web")
    run("braid job create web --thing web --operation fetch")
    reaches("web", queued=1)
    jobs = aws("iot-jobs-data", f"https://localhost:{fleet.port + 6}", None, fleet.ca, fleet.files("web"))
    equal([job["jobId"] for job in jobs.get_pending_job_executions(thingName="web")["queuedJobs"]], ["web"])
    execution = jobs.start_next_pending_job_execution(thingName="web")["execution"]
    equal(json.loads(execution["jobDocument"]), {"operation": "fetch"})
    with TestCase().assertRaises(jobs.exceptions.InvalidStateTransitionException):
        jobs.update_job_execution(thingName="web", jobId="web", status="FAILED", expectedVersion=1)
    jobs.update_job_execution(thingName="web", jobId="web", status="SUCCEEDED", statusDetails={"a": "b"})
    equal(jobs.describe_job_execution(thingName="web", jobId="web")["execution"]["statusDetails"], {"a": "b"})


def a_slow_rollout_spares_the_waiting_things():
    devices = {name: worker(name) for name in ("slow-1", "slow-2", "slow-3")}
    run(f"braid job create slow --thing {','.join(devices)} --operation o --rate 1/h --abort-above 5% --abort-after 1")
    reaches("slow", queued=1, waiting=2)
    [first] = histories(fleet, "slow")
    devices[first].ask("slow/update", status="REJECTED")
    assert "1 rejected, 2 canceled" in run("braid job wait slow", FAILED)
    equal(histories(fleet, "slow"), {first: ["QUEUED", "REJECTED"]})


def a_timeout_and_a_failure_are_retried():
    device = worker("flaky")
    run("braid job create flaky --thing flaky --operation o --execution-timeout 1s --retries 2")
    device.start()
    eventually("a retry", lambda: device.ask("flaky/get")["execution"]["executionNumber"] == 2)
    codes = [device.ask("flaky/update", status="FAILED", executionNumber=n).get("code") for n in (2, 2, 3)]
    equal(codes, [None, "TerminalStateReached", None])
    run("braid job wait flaky", FAILED)
    equal(histories(fleet, "flaky"), {"flaky": ["QUEUED", "IN_PROGRESS", "TIMED_OUT", *["QUEUED", "FAILED"] * 2]})


def a_continuous_job_reaches_later_things_until_it_is_canceled():
    run("braid thing create early --attribute ring=new")
    run("braid job create setup --things ring=new --continuous --operation o")
    reaches("setup", queued=1)
    device = worker("later", "--attribute ring=new")
    run("braid thing delete early")
    equal(device.start()["jobId"], "setup")
    equal([it["thing"] for it in json.loads(run("braid job executions setup -o json"))["executions"]], ["later"])
    run("braid job delete setup", REFUSED)
    run("braid job cancel setup --force")
    assert "code" in device.ask("setup/update", status="SUCCEEDED")
    run("braid job delete setup")
    equal(histories(fleet, "setup"), {"early": ["QUEUED", "REMOVED"], "later": ["QUEUED", "IN_PROGRESS", "CANCELED"]})
    run("braid job create setup --thing later --operation again")
    equal(device.start()["jobDocument"], {"operation": "again"})


def no_device_sees_the_job_or_file_of_another():
    owner, other = worker("owner"), worker("other")
    run("braid thing create app --policy all-topics")
    app = Device(fleet, "app", fleet.port + 5)
    app.subscribe("$aws/things/owner/#")
    app.subscribe("marker")
    assert other.subscribe(owner.prefix + "#").is_failure
    for job, thing in ("secret", "owner"), ("public", "other"):
        run(f"braid job create {job} --thing {thing} --file model.onnx")
    url, others_url = (device.start()["jobDocument"]["file"]["url"] for device in (owner, other))
    for device, operation in (other, "get"), (app, "secret/update"), (app, "notify-next"), (owner, "notify-next"):
        assert device.publish(owner.prefix + operation, {"status": "FAILED"}).is_failure
    for operation in "secret/get", "secret/update":
        equal(other.ask(operation, status="FAILED")["code"], "ResourceNotFound")
    run(f"""braid rule create relay "SELECT * FROM 'marker'" --republish '{owner.prefix}notify-next'""")
    app.publish("marker", {})
    equal(app.next().topic, "marker")
    assert "reserved for jobs" in run("braid rule errors relay")
    for path in "secret/owner", "secret/other", "public/owner", "../gateway.toml":
        equal(status(others_url.replace("public/other", path)), 403)
    equal(
        [status(it) for it in (url, others_url, url.replace("expires=", "expires=1"), url.split("?")[0])],
        [200, 200, 403, 403],
    )
    other.ask("public/update", status="SUCCEEDED")
    run("braid thing revoke owner")
    equal([status(url), status(others_url)], [403, 403])
    run("braid thing certify owner --dir again")
    equal(status(url), 403)


def a_url_takes_ranges_and_expires():
    device = worker("reader")
    run("braid job create ranges --thing reader --file model.onnx")
    url = device.start()["jobDocument"]["file"]["url"]
    for wanted, expected in ("5-9", MODEL[5:10]), ("700000-", MODEL[700_000:]), ("-3", MODEL[-3:]), ("x", MODEL):
        assert download(fleet, url, {"Range": f"bytes={wanted}"}).read() == expected, wanted
    equal(status(url, Range=f"bytes={len(MODEL)}-"), 416)
    equal(status(url, Range="bytes=1-", **{"If-Range": '"other"'}), 200)
    (fleet.home / "part").write_bytes(MODEL[:1000])
    run(f"curl --fail --cacert devices-ca.pem -C - -o part {url}")
    assert (fleet.home / "part").read_bytes() == MODEL
    run("braid job create brief --thing reader --file model.onnx --url-expires 1s")
    brief = eventually("the job", lambda: device.ask("brief/get").get("execution"))
    eventually("the URL to expire", lambda: status(brief["jobDocument"]["file"]["url"]) == 403)


def a_link_out_of_the_directory_holds_the_rollout_up():
    run("braid thing create held-1 held-2")
    run("braid job create held --thing held-1,held-2 --file job.json --rate 1/h")
    copy = fleet.home / "braid-data/files" / describe(fleet, "held")["file"]["sha256"]
    copy.unlink()
    copy.symlink_to(fleet.home / "job.json")
    eventually("the problem", lambda: "can't read the file" in run("braid job describe held"))


def bad_input_is_refused():
    device = worker("clumsy")
    for request in {"status": "CANCELED"}, {"statusDetails": {"a": "b" * 5000}}, {"stepTimeoutInMinutes": 2**62}:
        equal(device.ask("j/update", **{"status": "FAILED", **request})["code"], "InvalidRequest")
    assert "statusDetails" in device.ask("j/update", status="FAILED", statusDetails={"percent": 50})["message"]
    device.publish(device.prefix + "get", "[" * 100_000, qos=2)
    equal(device.next_json()["code"], "InvalidJson")
    (fleet.home / "large.json").write_text(json.dumps({"a": "b" * 40_000}))
    for flags in (
        "--document large.json",
        "--document job.json",
        "--file missing",
        "--file s3://elsewhere/x",
        "--rate 0/s",
        "--abort-above 0.05",
        "--abort-after 3",
        "--abort-min-finished 1",
        "--abort-failed 5% --abort-after 1",
        "--abort-above 5% --abort-min-finished 1",
        "--abort-failed 5% --abort-min-finished 2",
        "--url-expires 1h",
        "--continuous",
    ):
        run(f"braid job create j --thing clumsy --operation o {flags}", USAGE)
    for targets in "--thing nobody", "--things site=moon":
        run(f"braid job create j {targets} --operation o", NOT_FOUND)
    run("braid job create reboot --thing clumsy --operation o", REFUSED)


SCENARIOS = [
    awsiotsdk_finds_the_job_that_it_has_missed,
    awsiotsdk_is_notified_of_each_next_job,
    a_bad_release_stops_at_its_threshold,
    offline_things_do_not_dilute_the_failures,
    a_job_reaches_no_namesake_and_no_thing_that_has_left,
    older_clients_need_no_subscription_and_send_numbers_as_text,
    boto3_runs_a_job_over_https,
    a_slow_rollout_spares_the_waiting_things,
    a_timeout_and_a_failure_are_retried,
    a_continuous_job_reaches_later_things_until_it_is_canceled,
    no_device_sees_the_job_or_file_of_another,
    a_url_takes_ranges_and_expires,
    a_link_out_of_the_directory_holds_the_rollout_up,
    bad_input_is_refused,
]

if __name__ == "__main__":
    with fleet.cleanup, ThreadPoolExecutor(len(SCENARIOS)) as pool:
        fleet.start_dev("--no-worker")
        run_the_manual()
        for scenario, outcome in [(scenario, pool.submit(scenario)) for scenario in SCENARIOS]:
            outcome.result()
            print("ok", scenario.__name__)
