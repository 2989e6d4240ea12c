"""coap-node and libcoap on a secured cluster, whose gateway has only its policy. Then the cluster goes down."""

import json
import signal
import subprocess
from pathlib import Path

import lwm2m as coap
from fleet import BOUND_S, ROOT, Fleet, Program, eventually
from lwm2m import Meter, start_gateway

TEMPERATURE, KEY = "/3303/0/5700", "sixteen-byte-key"
tools = Path(subprocess.check_output([ROOT / "scripts/pipeline-tools", "lwm2m"], text=True).strip()).parent
fleet = Fleet()
run = fleet.run


def events(thing, key):
    return [record[key] for record in fleet.records("events") if record["thingName"] == thing and record.get(key)]


def coap_node():
    run("braid thing create sensor --plain-lwm2m")
    fleet.environment["NODE_PATH"] = str(tools / "node_modules")
    node = Program(fleet, "coap-node", "node", Path(__file__).with_name("coap-node.js"), gateway.coap)
    node.wait_for("register 2.01")
    assert run(f"braid thing read sensor {TEMPERATURE}") == "21.5\n"
    run("braid thing write sensor /3303/0/5750 roof")
    assert json.loads(run("braid thing read sensor /3303/0 -o json"))["values"]["/3303/0/5750"] == "roof"
    run("braid thing write sensor /3308/0/5900 -2.5")
    assert run("braid thing read sensor /3308/0/5900") == "-2.5\n"
    run(f"braid thing observe sensor {TEMPERATURE} --max-period 1s")
    run("braid thing execute sensor /3303/0/5605")
    eventually("its notification", lambda: {TEMPERATURE: 30.25} in events("sensor", "values"))
    node.process.send_signal(signal.SIGUSR2)
    node.wait_for("deregister 2.02")


def libcoap():
    def post(library, key, path, flags):
        run(
            f"coap-client-{library} -a 127.0.0.1 -u meter -k {key} -m post {flags} coaps://127.0.0.1:{gateway.coaps}/{path}",
            None,
        )

    post("openssl", KEY.upper(), "rd?ep=meter", "-B 3 -e </3/0>")
    gateway.wait_for('names "meter", but its handshake fails')
    assert not events("meter", "objects")
    for library in "openssl", "gnutls":
        post(library, KEY, "rd?ep=meter&lwm2m=1.1", "-b 16 -e </1/0>,</3/0>,</3303/0>")
        post(library, KEY, "dp", f"""-t 110 -e '[{{"n": "/3/0/0", "vs": "{library}"}}]'""")
    assert events("meter", "objects") == [["/1/0", "/3/0", "/3303/0"]] * 2
    assert events("meter", "values") == [{"/3/0/0": "openssl"}, {"/3/0/0": "gnutls"}]


def old_dtls():
    settings = fleet.home / "openssl.cnf"
    settings.write_text("openssl_conf=a\n[a]\nssl_conf=b\n[b]\nsystem_default=c\n[c]\nOptions=-ExtendedMasterSecret\n")
    assert meter.connect(gateway, OPENSSL_CONF=str(settings)).openssl.wait(BOUND_S)
    gateway.wait_for("lacks the extended master secret")
    line = f"openssl s_client -dtls1_2 -connect 127.0.0.1:{gateway.coaps} -psk 00 -cipher PSK-AES128-CBC-SHA256"
    # The gateway logs one refusal a second.
    eventually("a refusal", lambda: "alert" in run(line, 1) and "CCM_8" in gateway.log_file.read_text())


def lost_execute():
    meter.connect(gateway).register()
    meter.ignores, before = (coap.POST,), meter.received_bytes
    run(f"braid thing execute meter /3/0/4 {'0' * 400} --queue")
    run(f"braid thing observe meter {TEMPERATURE} --queue")
    eventually("the Execute", lambda: meter.received_bytes > before + 400)
    meter.register()
    meter.ignores = ()
    eventually("both responses", lambda: events("meter", "status") == ["unknown", "done"])
    assert not meter.executed


def outage():
    for node in nodes:
        node.kill()
    meter.send(notification := meter.notification(TEMPERATURE, 40))
    gateway.wait_for("from meter over LwM2M is not stored")
    assert notification.id not in meter.replies
    # Only the notification has the value now.
    meter.values[TEMPERATURE] = 0
    for node in nodes:
        node.start()
    eventually("the cluster", lambda: run("braid get events --lines", None) and run("braid thing list", None))
    assert meter.call(notification).kind == coap.ACK
    assert {TEMPERATURE: 40} in events("meter", "values")


with fleet.cleanup:
    nodes = fleet.start_secured()
    eventually("the cluster", lambda: run("braid stream create events", None))
    run("""braid rule create events "SELECT * FROM '$braid/lwm2m/#'" --stream events""")
    (fleet.home / "policy.json").write_text(
        (ROOT / "packaging/gateway-policy.json").read_text().replace("STREAM", "events")
    )
    run("braid access user set gateway --policy policy.json")
    (fleet.home / "gateway.key").write_text(run("braid access key create gateway"))
    (fleet.home / "meter.psk").write_text(KEY.encode().hex())
    run("braid thing create meter --psk-file meter.psk")
    gateway, meter = start_gateway(fleet, "--key-file", "gateway.key"), Meter(fleet, "meter")
    for scenario in libcoap, old_dtls, lost_execute, coap_node, outage:
        print(scenario.__name__, flush=True)
        scenario()
