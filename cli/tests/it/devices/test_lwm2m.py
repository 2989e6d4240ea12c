"""LwM2M on two gateways: the commands of the docs, queue mode, firmware, bursts, strangers and revocation."""

import json
import os
import select
import shlex

import lwm2m as coap
from fleet import BOUND_S, ROOT, Fleet, eventually
from lwm2m import Meter, start_gateway, udp

TEMPERATURE = "/3303/0/5700"
UNKNOWN_CRITICAL_OPTION = 21
fleet = Fleet()
run = fleet.run


def run_docs(index):
    page = (ROOT / "docs/use/remote-devices.md").read_text()
    block = page.split("\n## LwM2M\n")[1].split("```sh")[1 + index].split("```")[0]
    return run(f"bash -ec {shlex.quote(block)}")


def operations():
    assert "not registered" in run("braid thing read meter /3/0/9", 4)
    assert meter.connect(first).register() == coap.CREATED
    assert run_docs(1).startswith("87\n")
    assert meter.written["/3/0/14"].endswith(b"+02:00") and meter.executed == ["/3/0/4"]
    assert run("braid thing read meter /3/0/0") == "long " * 300 + "\n"
    run("braid thing write meter /3/0/14 -05:00 --wait 60s")
    assert meter.written["/3/0/14"].endswith(b"-05:00")
    assert meter.request("rd/meter", options=[(coap.QUERY, "lt=-1")]) == coap.BAD_REQUEST
    first.wait_for("from meter over LwM2M is refused: .lt must be")
    run("braid thing read meter /9", 3)
    run("braid thing write meter /1/0/1 soon", 2)
    notification = meter.notification(TEMPERATURE, 22)
    for packet in notification, notification, meter.notification(TEMPERATURE, 0)._replace(payload=b"["):
        assert meter.call(packet).kind == coap.ACK
    assert meter.request("dp", b'[{"n": "/3/0/9", "v": 5, "t": 1e9}]', [coap.SENML]) == coap.CHANGED
    *observed, unreadable, sent = fleet.records("readings")
    assert [record["values"][TEMPERATURE] for record in observed] == [21.5, 22]
    assert unreadable["payload"] == {"base64": "Ww=="} and (sent["thingName"], sent["measuredAt"]) == ("meter", 10**12)
    codes = [meter.request("dp", bytes(1024), [(coap.BLOCK1, index * 16 + 14)]) for index in range(17)]
    assert codes == [coap.CONTINUE] * 16 + [coap.TOO_LARGE]


def queue_mode():
    meter.ignores, meter.tokens = (coap.GET, coap.POST, coap.PUT), {}
    run("braid thing execute meter /3/0/5 --wait 0s", 6)
    run("braid thing execute meter /3/0/12 --queue")
    run("braid thing write meter /3/0/15 UTC --queue")
    assert meter.connect(second).update() == coap.CHANGED
    eventually("the queued requests", lambda: "/3/0/15" in meter.written)
    assert meter.executed == ["/3/0/4", "/3/0/12"]
    run(f"braid thing observe meter {TEMPERATURE} --cancel")
    assert meter.call(meter.notification(TEMPERATURE, 23)).kind == coap.RST


def firmware():
    image = os.urandom(70_001)
    (fleet.home / "firmware.bin").write_bytes(image)

    def install(job, result, count):
        eventually("the first block", lambda: "/5/0/0" in meter.written or not meter.update())
        eventually("the update", lambda: meter.values["/5/0/3"] == 3)
        assert meter.written.pop("/5/0/0") == image
        meter.connect(first).values.update({"/5/0/3": 0, "/5/0/5": result})
        meter.register()
        eventually("the job's end", lambda: json.loads(run(f"braid job describe {job} -o json"))["progress"][count])

    run_docs(2)
    install("v2", 1, "succeeded")
    run("braid job create v3 --thing meter --file firmware.bin --operation firmware")
    install("v3", 8, "failed")


def plain_meter(name):
    """A registered device, and the topics and documents that it has published."""
    run(f"braid thing create {name} --plain-lwm2m")
    run(f"braid stream create {name}")
    sql = f"SELECT *, topic(4) AS event FROM '$braid/lwm2m/{name}/+'"
    run(f"braid rule create {name} {shlex.quote(sql)} --stream {name}")
    device = Meter(fleet, name).connect(first)
    assert device.register() == coap.CREATED
    return device, lambda event: [record for record in fleet.records(name) if record["event"] == event]


def bursts():
    device, stored = plain_meter("burst")
    run(f"braid thing observe burst {TEMPERATURE}")
    for value in range(200):
        device.send(device.notification(TEMPERATURE, value)._replace(kind=coap.NON))
    eventually("the burst", lambda: len(stored("values")) == 201)
    assert [record["values"][TEMPERATURE] for record in stored("values")] == [21.5, *range(200)]

    older, newer = (device.notification(TEMPERATURE, value) for value in (300, 301))
    assert [device.call(packet).kind for packet in (newer, older)] == [coap.ACK] * 2
    assert [stored(event)[-1]["values"][TEMPERATURE] for event in ("values", "late")] == [301, 300]

    before = first.dropped("unobserved")
    assert device.call(device.notification(TEMPERATURE, 0)._replace(token=b"unknown")).kind == coap.RST
    assert first.dropped("unobserved") == before + 1


def the_standards():
    device, stored = plain_meter("strict")
    assert device.request("rd/strict", options=[(coap.QUERY, "lt=0")]) == coap.CHANGED
    assert stored("updated")[-1]["lifetime"] == 0 and run("braid thing read strict /3/0/9") == "87\n"
    assert device.request("rd/strict", options=[(UNKNOWN_CRITICAL_OPTION, 1)]) == coap.BAD_OPTION
    device.send(coap.Packet(coap.NON, coap.POST, next(device.ids), b"non", [(coap.PATH, "rd"), (coap.PATH, "strict")]))
    eventually("a response", lambda: (coap.CHANGED, b"non") in [(it.code, it.token) for it in device.replies.values()])

    samples = [{"n": "/19/0/0", "vd": text, "t": 1e9} for text in ("+/8=", "-_4")]
    assert device.request("dp", json.dumps(samples).encode(), [coap.SENML]) == coap.CHANGED
    assert [record["values"]["/19/0/0"]["base64"] for record in stored("values")] == ["+/8=", "+/4="]

    run(f"braid thing observe strict {TEMPERATURE}")
    device.call(coap.Packet(coap.CON, coap.NOT_FOUND, next(device.ids), device.tokens.pop(TEMPERATURE)))
    assert "ended" in run("braid thing describe strict")
    assert device.request("rd/strict", b"</3/0>,</3303/0>") == coap.CHANGED
    eventually("the observation's renewal", lambda: TEMPERATURE in device.tokens)


def a_device_that_restarts_on_an_execute_gets_only_one():
    device, _ = plain_meter("looper")
    respond, restarts = device.respond, []

    def restart_on_execute(request):
        if request.code != coap.POST:
            return respond(request)
        restarts.append(request)
        device.ignores = (coap.GET, coap.POST, coap.PUT)
        raise ConnectionResetError

    device.respond = restart_on_execute
    run("braid job create loop --thing looper --file firmware.bin --operation firmware")
    eventually("the first block", lambda: "/5/0/0" in device.written or not device.update())
    eventually("the Execute", lambda: restarts)
    assert device.connect(first).register() == coap.CREATED
    assert "1 failed" in run("braid job wait loop", 1)
    assert len(restarts) == 1 and "nor begun the update" in run("braid job executions loop")


def hello(link, cookie=b""):
    """With the id of a session to resume, as devices send it after a gateway's restart."""
    suites, extensions, number = b"\0\2\xc0\xa8", b"\0\4\0\x17\0\0", bytes([bool(cookie)])
    body = b"\xfe\xfd" + bytes(32) + b"\2id" + bytes([len(cookie)]) + cookie + suites + b"\1\0" + extensions
    size = len(body).to_bytes(3, "big")
    message = b"\1" + size + b"\0" + number + bytes(3) + size + body
    link.settimeout(BOUND_S)
    return link.send(b"\x16\xfe\xfd" + bytes(7) + number + bytes([0, len(message)]) + message)


def strangers():
    links = [udp(second.coaps, "127.0.0.2") for _ in range(100)]
    for link in links:
        link.send(os.urandom(100))
        sent, reply = hello(link), link.recv(2048)
        assert len(reply) < sent
        hello(link, reply[28:])
    assert meter.connect(second).update() == coap.CHANGED
    eventually("64 handshakes, and no more", lambda: len(select.select(links, [], [], 0)[0]) == 64)

    impostor = Meter(fleet, "impostor").connect(first)
    impostor.name = "meter"
    assert impostor.register() == coap.FORBIDDEN
    run("braid stream create senders")
    sql = "SELECT thingName AS claimed, thingname() AS proved FROM '$braid/lwm2m/#'"
    run(f"braid rule create senders {shlex.quote(sql)} --stream senders")
    assert meter.request("dp", b'[{"n": "/3/0/9", "v": 6}]', [coap.SENML]) == coap.CHANGED
    run("braid thing create lamp --plain-lwm2m")
    run(f"braid thing write lamp /3/0/15 {'x' * 1000} --queue")
    lamp = Meter(fleet, "lamp").connect(first)
    lamp.ignores = (coap.GET, coap.PUT)
    assert lamp.register() == coap.CREATED
    eventually("a probe", lambda: lamp.received_bytes > 20)
    assert meter.request("rd/lamp", method=coap.DELETE) == coap.NOT_FOUND
    assert lamp.received_bytes <= lamp.sent_bytes
    lamp.connect(second).register()
    eventually("the long value", lambda: lamp.written.get("/3/0/15", b"").endswith(b"x" * 1000))
    assert lamp.request("dp", b'[{"n": "/3/0/9", "v": 7}]', [coap.SENML]) == coap.CHANGED
    senders = {(record["claimed"], record["proved"]) for record in fleet.records("senders")}
    assert senders == {("meter", "meter"), ("lamp", None)}, senders


def revocation():
    run(f"braid thing observe meter {TEMPERATURE}")
    run("braid thing revoke meter")
    meter.send(notification := meter.notification(TEMPERATURE, 999))
    meter.openssl.wait(BOUND_S)
    assert notification.id not in meter.replies
    assert {TEMPERATURE: 999} not in [record.get("values") for record in fleet.records("readings")]
    meter.connect(first)
    first.wait_for('"meter", which has no pre-shared key')
    run("braid thing delete meter --yes")
    run("braid thing create meter --psk-file meter.psk")
    assert "not registered; observing nothing" in run("braid thing describe meter")


with fleet.cleanup:
    fleet.start_dev("--no-gateway")
    run_docs(0)
    first, second, meter = start_gateway(fleet), start_gateway(fleet), Meter(fleet, "meter")
    scenarios = operations, queue_mode, strangers, firmware, bursts, the_standards
    for scenario in *scenarios, a_device_that_restarts_on_an_execute_gets_only_one, revocation:
        print(scenario.__name__, flush=True)
        scenario()
