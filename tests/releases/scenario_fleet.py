"""Devices with every kind of identity, a QoS 2 exchange, jobs, a tunnel, LwM2M, and an agent that tails containers."""

import json
import shlex
import shutil
from pathlib import Path

from cluster import TIMEOUT_S, Cluster, wait_for
from mosquitto import publish, request, subscribe
from recording import Step, write_files
from scenario import gateway_is_ready

PORTS = ["MQTT_PORT", "PLAIN_PORT", "HTTP_PORT", "HTTPS_PORT", "LWM2M_PORT", "TUNNEL_PORT"]

PROGRAMS = {
    "gateway": """
echo "mqtt_listen = '127.0.0.1:$MQTT_PORT'
plain_mqtt_listen = '127.0.0.1:$PLAIN_PORT'
http_listen = '127.0.0.1:$HTTP_PORT'
https_listen = '127.0.0.1:$HTTPS_PORT'
lwm2m_listen = '127.0.0.1:$LWM2M_PORT'
metrics_listen = '$METRICS'
http_manages_registry = true
hosts = ['127.0.0.1']
files.location = 'files'" >gateway.toml
exec braid gateway --config gateway.toml --key-file gateway.key""",
    "device": """
echo "thing = 'cam'
gateway = '127.0.0.1:$MQTT_PORT'
state_dir = 'cam-state'
services.mqtt = '127.0.0.1:$PLAIN_PORT'
handlers.download = { command = ['sh', 'install.sh'], rerun = true }" >device.toml
exec braid device --config device.toml""",
    "meter": "exec python3 clients/meter.py $LWM2M_PORT",
    "agent": "exec braid agent --config agent.json",
}

# The first run lasts until the device is killed, as if the handler had rebooted it.
HANDLER = """
echo "run $JOB_RUN of $JOB_ID: $(cat "$JOB_FILE")" >>installed
while [ "$JOB_RUN" = 1 ] && kill -0 "$PPID"; do sleep 0.2; done
"""

FLOW = {"initialPosition": "START_OF_FILE", "maxBufferAgeMillis": 10}
AGENT = {
    "hostName": "host-1",
    "flows": [
        FLOW
        | {
            "filePattern": "logs/container.log",
            "kinesisStream": "containers",
            "containerLogs": True,
            "partialLineWaitMillis": 900_000,
            "partitionKeyOption": "ORIGIN",
            "partitionKeyFields": ["host"],
        },
        FLOW
        | {
            "filePattern": "logs/*.csv",
            "kinesisStream": "rows",
            "dataProcessingOptions": [{"optionName": "CSVTOJSON", "useHeader": True}],
        },
    ],
}

PREPARE = """
mkdir logs files
for stream in sales containers rows; do braid stream create $stream --shards 1; done
sed -i 's/stream.STREAM/stream\\/sales*/' gateway-policy.json
sed 's/braid-mqtt-errors/nothing/' gateway-policy.json >without-errors.json
braid access user set gateway --policy without-errors.json
braid access key create gateway >gateway.key

new_key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
openssl req -x509 $new_key -subj /CN=factory -keyout factory.key -out factory.pem
for thing in early late retired; do
  openssl req -x509 $new_key -subj /CN=$thing -CA factory.pem -CAkey factory.key \
    -addext basicConstraints=CA:FALSE -keyout $thing.key -out $thing.pem
done
braid thing create app --policy all-topics
braid thing certify app --keep-old --dir rotated
braid thing create cam spare retired --attribute kind=camera --dir cameras
mv cameras/cam.* .
braid thing create sold
braid thing create legacy --key-type rsa
braid thing create till --password-file password
braid thing create meter --psk-file meter.psk
braid thing ca set factory factory.pem
braid thing delete retired --yes
braid rule create sales "SELECT * FROM 'shop/+/sales'" --stream sales
braid rule create stock "SELECT items FROM 'shop/+/stock'" --stream sales
"""

DISABLED_RULE = {
    "sql": "SELECT * FROM 'shop/+/refunds'",
    "awsIotSqlVersion": "2016-03-23",
    "actions": [{"kinesis": {"roleArn": "arn:aws:iam::000000000000:role/unused", "streamName": "sales"}}],
    "ruleDisabled": True,
}

AUDITOR = "-i auditor -c -x 86400 -q 2"
SHARED_FILTER = "$share/packers/shop/+/orders"
SOLD = "-i sold -c -x 86400"
ABORT = "--abort-failed 50% --abort-min-finished 2"
TUNNEL = "braid tunnel open cam --service mqtt --listen 127.0.0.1:$TUNNEL_PORT"

# A later version must print the same JSON keys, after the steps.
OTHERS = [
    "thing describe meter",
    "thing read meter /3/0/9",
    "thing write meter /3/0/14 +02:00",
    "thing execute meter /3/0/5",
    "thing observe meter /3/0/10",
    "thing ca list",
    "thing ca roots",
    "thing ca set factory factory.pem",
    "thing ca delete factory",
    "rule list",
    "job list",
    "job describe model",
    "job executions model",
    "job wait model",
    "job create other --thing spare --document reboot.json",
    "job cancel other",
    "job delete model",
    "agent status --config agent.json",
    "agent acknowledge --config agent.json logs/lost.csv",
]


def container_line(tag: str, text: str) -> str:
    """In the format of CRI: the tag P marks a part of a line, and F its end."""
    return f"echo '2020-01-01T00:00:00.000000000Z stdout {tag} {text}' >>logs/container.log"


def prepare(cluster: Cluster, program: Path) -> None:
    shutil.copytree(Path(__file__).with_name("clients"), cluster.directory / "clients")
    files = {
        "password": "test-password\n",
        "meter.psk": "0123456789abcdef" * 2,
        "model.bin": "weights\n",
        "reboot.json": '{"operation": "reboot"}',
        "install.sh": HANDLER,
        "agent.json": json.dumps(AGENT),
    }
    write_files(cluster, files)
    cluster.shell(program, PREPARE)


def interrupt(cluster: Cluster, program: Path) -> None:
    gateway_is_ready().take(cluster, program)
    for step in [*unfinished_messages(), *unfinished_operations(), *unfinished_logs()]:
        step.take(cluster, program)
    cluster.start_service("tunnel", program, f"exec {TUNNEL}")
    wait_for("the tunnel", lambda: cluster.braid(program, "tunnel list")[0]["tunnels"])
    for name in [*PROGRAMS, "tunnel"]:
        cluster.kill_service(name)
    cluster.shell(program, "braid thing execute meter /3/0/4 --queue\n: >meter.requests")

    # The agent stores a gap when it finds that a file was deleted while it was down.
    cluster.shell(program, "rm logs/lost.csv")
    cluster.start_service("agent", program, PROGRAMS["agent"])
    cluster.shell(program, "echo '3;east' >>logs/kept.csv")
    rows(3).take(cluster, program)
    cluster.kill_service("agent")


def call_iot_api(method: str, path: str, body: str = "") -> str:
    return f"python3 clients/iot_api.py $HTTP_PORT {method} {path} {shlex.quote(body)}"


def queued_jobs(thing: str) -> str:
    return request(thing, "jobs/get", "{}")


def unfinished_messages() -> list[Step]:
    return [
        Step(call_iot_api("POST", "/rules/refunds", json.dumps(DISABLED_RULE)) + " >/dev/null"),
        Step(subscribe("app", "shop/till/sales", f"{AUDITOR} -E")),
        Step(subscribe("app", SHARED_FILTER, "-i packer -c -x 86400 -E")),
        Step(subscribe("sold", "shop/sold/commands", f"{SOLD} -E")),
        Step(publish("app", "shop/sold/commands", "-m old")),
        Step("python3 clients/qos2.py $PLAIN_PORT offer"),
        Step(publish("early", "shop/early/orders", "-m parcel")),
        # The gateway may not write its error stream, so the document waits in the backlog.
        Step(publish("app", "shop/app/stock", "-m unreadable")),
        Step("braid get sales --lines", ["first"]),
    ]


def unfinished_operations() -> list[Step]:
    return [
        Step("braid job create model --thing cam --file model.bin --retries 1 --execution-timeout 1d >/dev/null"),
        Step(f"braid job create reboot --things kind=door --continuous --document reboot.json {ABORT} >/dev/null"),
        Step("braid job create wipe --thing sold --document reboot.json >/dev/null"),
        Step(queued_jobs("sold"), [{"queuedJobs": [{"jobId": "wipe"}]}], waits=True),
        Step("cat installed || true", ["run 1 of model: weights"], waits=True),
        Step("if braid thing observe meter /3/0/9 >/dev/null; then echo observed; fi", ["observed"], waits=True),
    ]


def unfinished_logs() -> list[Step]:
    return [
        Step(container_line("F", "whole") + "\n" + container_line("P", "unfin")),
        Step("printf 'id;site\\n1;north\\n' >logs/lost.csv"),
        rows(1),
        Step("printf 'id;site\\n2;south\\n' >logs/kept.csv"),
        rows(2),
        Step("braid get containers --raw", ["whole"], waits=True),
    ]


def rows(count: int) -> Step:
    sites = ["north", "south", "east", "west"][:count]
    expected = [{"id": str(number), "site": site} for number, site in enumerate(sites, 1)]
    return Step("braid get rows --raw", expected, waits=True)


def steps() -> list[Step]:
    return [
        Step(container_line("F", "ished") + "\necho '4;west' >>logs/kept.csv"),
        gateway_is_ready(),
        *message_steps(),
        *identity_steps(),
        *operation_steps(),
        *namesake_steps(),
        Step("braid get containers --key host-1 --raw", ["whole", "unfinished"], waits=True),
        rows(4),
        Step("braid cluster upgrade --finalize >/dev/null"),
        *tunnel_steps(),
    ]


def message_steps() -> list[Step]:
    return [
        Step("python3 clients/qos2.py $PLAIN_PORT resend"),
        Step(publish("app", "shop/till/sales", "-q 2 -m second")),
        Step("braid get sales --lines", ["first", "second"]),
        Step(subscribe("app", "other", f"{AUDITOR} -C 2 -F 'QoS %q: %p'"), ["QoS 2: first", "QoS 2: second"]),
        Step(subscribe("app", SHARED_FILTER, "-C 1"), ["parcel"]),
        Step(publish("app", "shop/app/stock", "-m unreadable")),
        Step("braid rule errors stock", [{"ruleName": "stock", "topic": "shop/app/stock"}] * 2),
        Step(call_iot_api("GET", "/rules/refunds"), [{"rule": DISABLED_RULE}]),
    ]


def identity_steps() -> list[Step]:
    """`late` connects for the first time. `retired` has the name of a deleted thing."""
    admitted = ["early", "late", "legacy"]
    return [
        *(Step(publish(thing, f"shop/{thing}/sales", f"-m {thing}")) for thing in admitted),
        Step(publish("retired", "shop/retired/sales", "-m retired || echo refused"), ["refused"]),
        Step(publish("rotated/app", "shop/app/sales", "-m rotated")),
        Step("braid get sales --lines | tail -n +3", [*admitted, "rotated"]),
    ]


def operation_steps() -> list[Step]:
    queued = {"thing": "door", "status": "QUEUED"}
    requests = ["execute /3/0/4", "observe /3/0/9"]
    return [
        Step("braid thing create door --attribute kind=door >/dev/null"),
        Step("cat installed", ["run 1 of model: weights", "run 2 of model: weights"], waits=True),
        Step("sort -u meter.requests | grep -Ev 'read|write' || true", requests, waits=True),
        Step("braid job executions reboot -o json", [{"executions": [queued]}], waits=True),
        Step("braid job describe reboot -o json", [{"abort": {"percent": 50.0, "finished_min": 2}}]),
    ]


def namesake_steps() -> list[Step]:
    """A new thing inherits neither the job nor the queued message of a deleted one."""
    return [
        Step(queued_jobs("sold"), [{"queuedJobs": [{"jobId": "wipe"}]}]),
        Step("braid thing delete sold --yes >/dev/null\nrm sold.pem sold.key"),
        Step("braid thing create sold --dir resold >/dev/null\nmv resold/sold.* ."),
        Step(queued_jobs("sold") + " || true", [{"queuedJobs": []}], waits=True),
        Step(publish("app", "shop/sold/settings", "-m new -r")),
        Step(subscribe("sold", "shop/sold/settings", f"{SOLD} -C 1"), ["new"]),
    ]


def tunnel_steps() -> list[Step]:
    """The device's service is the gateway's port without TLS."""
    message = "-u till -P test-password -q 1 -t shop/till/sales -m tunneled"
    script = f"""
timeout {TIMEOUT_S // 2} {TUNNEL} -o json >tunnel.json &
until mosquitto_pub -h 127.0.0.1 -p $TUNNEL_PORT {message}; do kill -0 $!; sleep 0.2; done
cat tunnel.json
braid tunnel list -o json | python3 -c 'import json; print(json.dumps(json.loads(input())["tunnels"][0]))'
braid tunnel close "$(python3 -c 'import json; print(json.loads(input())["tunnel"])' <tunnel.json)" -o json
wait"""
    tunnel = {"thing": "cam", "service": "mqtt"}
    return [Step(script, [tunnel, tunnel, {"closed": True}]), Step("braid get sales --lines | tail -1", ["tunneled"])]
