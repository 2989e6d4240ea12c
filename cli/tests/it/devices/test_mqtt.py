"""Scenarios on `braid dev`, with its gateway and a second one. They run at the same time, each with things of its own."""

import base64
import getpass
import json
import queue
import socket
import sys
import time
import traceback
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from awscrt import auth, mqtt5, mqtt_request_response
from awscrt import mqtt as crt
from awsiot import iotshadow, mqtt5_client_builder, mqtt_connection_builder
from botocore.exceptions import ClientError
from fleet import BOUND_S, Device, Fleet, Gateway, Program, eventually, free_ports
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

KEY = "AKIDBACKEND:its-secret"
SETTINGS = """
packet_timeout_s = 3
stored_items_per_thing = 3
connections_per_thing = 4
keys = [{ key_file = "backend.key", policy = "all-topics" }]
"""

fleet = Fleet()
run = fleet.run


def equal(found, expected):
    assert found == expected, f"{found!r:.2000} is not {expected!r:.2000}"


def properties(packet, **values):
    made = Properties(packet)
    for name, value in values.items():
        setattr(made, name, value)
    return made


def thing(name, flags="", port=None, **options):
    run(f"braid thing create {name} {flags}")
    return Device(fleet, name, port or first, **options)


def watcher(name, *filters, port=None):
    device = thing(name, "--policy all-topics", port or second.mqtt)
    for topic_filter in filters:
        equal(device.subscribe(topic_filter), "Granted QoS 1")
    return device


def rule(name, sql, flags=""):
    run(f"braid stream create {name}")
    run(f'braid rule create {name} "{sql}" --stream {name} {flags}')


def stores_large_header(device: Device, stream: str, qos: int) -> bool | None:
    """Publishes a message that exceeds 4 KiB only with its header. None if the stream gets no record."""
    before = len(fleet.records(stream))
    sent = properties(PacketTypes.PUBLISH, UserProperty=[("large", "x" * 5_000)])
    device.publish(f"{stream}/{stream}", {}, qos, properties=sent)
    added = run(f"braid get {stream} -o json").splitlines()[before:]
    return bool(json.loads(added[0]).get("headers")) if added else None


def post(url, body, context=None, **headers):
    try:
        return urllib.request.urlopen(urllib.request.Request(url, body, headers), context=context).status
    except urllib.error.HTTPError as error:
        return error.code


@contextmanager
def refused(code):
    try:
        yield
    except ClientError as error:
        equal(error.response["Error"]["Code"], code)
    else:
        raise AssertionError(f"no {code}")


def the_first_steps_work_as_printed():
    """Runs alone: until the first thing, the gateway of `braid dev` leaves no trace."""
    assert "braid-mqtt" not in run("braid stream list")
    equal(json.loads(run("braid thing list -o json")), {"things": []})
    printed = run("braid thing create pump --attribute site=north")
    rule("hot", "SELECT *, topic(2) AS id FROM 'farm/+/temp' WHERE temp > 30")
    # If no gateway has started yet, the command has the default port.
    eventually("the gateway", lambda: "is ready" in (fleet.home / "braid-data/gateway.log").read_text())
    run(printed.splitlines()[-1].replace("-p 8883", f"-p {first}"))
    for version, temp in ("mqttv31", 32), ("mqttv311", 20), ("mqttv5", 33):
        flags = fleet.mosquitto_flags("pump", first)
        run(f"""mosquitto_pub {flags} -V {version} -i pump -q 1 -t farm/pump/temp -m '{{"temp": {temp}}}'""")
    run(f"""mosquitto_pub {flags} -t farm/pump/temp -m '{{"temp": 34}}'""")
    eventually("the message with QoS 0", lambda: len(fleet.records("hot")) == 4)
    equal(fleet.records("hot"), [{"id": "pump", "temp": temp} for temp in (31, 32, 33, 34)])
    equal((fleet.home / "pump.key").stat().st_mode & 0o777, 0o600)


def commands_show_and_refuse():
    eventually("last seen", lambda: json.loads(run("braid thing describe pump -o json"))["last_seen_ms"])
    assert "site=north" in run("braid thing list") and "temp > 30" in run("braid rule list")
    equal(run("""braid rule test hot farm/a/temp '{"temp": 31}'"""), '{"id":"a","temp":31}\n')
    equal(run("""braid rule test "SELECT a + 1 AS b FROM '#'" t '{"a": 1}' --endpoint 127.0.0.1:1"""), '{"b":2}\n')
    for line, exit_code, text in (
        ("""rule test hot farm/a/temp '{"temp": 1}'""", 4, "WHERE is not true"),
        ("""rule test "SELECT * FROM 'a/*'" a/b {}""", 4, "warning: * in 'a/*' matches only itself"),
        ("rule test hot farm/a {}", 4, "does not match"),
        ("""rule create hot "SELECT * FROM 'a'" --stream hot""", 4, "exists already"),
        ("""rule create r "SELECT * FROM 'a'" --stream missing""", 3, "missing"),
        ("rule create r 'SELECT * FROM a' --stream hot", 2, "in single quotes"),
        ("thing create pump", 4, "pump.key exists already"),
        ("thing create pump --dir again", 4, "the thing pump exists already"),
        ("thing create ../up", 2, "must have 1 to 128"),
        ("thing create lost --policy missing", 3, "no policy"),
        ("thing revoke missing", 3, "no thing"),
    ):
        assert text in (said := run(f"braid {line}", exit_code)), said
    assert not (fleet.home / "again/pump.key").exists()


def a_device_keeps_to_its_own_topics():
    alice = thing("alice")
    equal(alice.subscribe("+/alice/#"), "Granted QoS 1")
    for topic_filter in "#", "+/+/#", "home/pump", "$aws/things/pump/shadow/#", "$aws/events/#":
        equal(alice.subscribe(topic_filter), "Not authorized")
    for topic in "home/pump", "alice", "$aws/things/pump/shadow/get", "$aws/things/alice/shadow/update/delta":
        equal(alice.publish(topic), "Not authorized")
    equal(alice.publish("home/alice", "own"), "Success")
    equal(alice.next().payload, b"own")
    equal(Device(fleet, "alice", first, "alice.old", v5=False).publish("home/pump"), None)
    equal(Device(fleet, "alice", first, "pump").connack, "Not authorized")
    for client_id in "+", "#", "alice./x":
        equal(Device(fleet, "alice", first, client_id).connack, "Client identifier not valid")
    forged = Device(fleet, "alice", first, "alice.2", prepare=lambda client: client.will_set("home/pump", "x"))
    equal(forged.connack, "Not authorized")


def only_a_policy_reaches_a_rule_outside_its_from():
    def will(client):
        client.will_set(outside, "{}", 1)

    outside = "$aws/rules/gauges/x/gauge/other"
    events = watcher("inspector", "$aws/events/presence/disconnected/gauge")
    # Its will is older than the rule.
    gauge = thing("gauge", prepare=will)
    rule("gauges", "SELECT topic() AS source FROM 'gauges/+'")
    run('braid rule create fromless "SELECT topic() AS source" --stream gauges')
    https = fleet.iot_data(f"https://localhost:{second.https}", thing="gauge")
    for topic in outside, "$aws/rules/gauges/gauges/other", "$aws/rules/fromless/gauges/gauge":
        equal(gauge.publish(topic, {}), "Not authorized")
        with refused("ForbiddenException"):
            https.publish(topic=topic, qos=1, payload=b"{}")
    equal(Device(fleet, "gauge", first, "gauge.2", v5=False).publish(outside, {}, qos=2), None)
    equal(Device(fleet, "gauge", first, "gauge.3", prepare=will).connack, "Not authorized")
    equal(gauge.publish("$aws/rules/gauges/gauges/gauge", {}), "Success")
    gauge.drop()
    equal(events.next_json()["disconnectReason"], "CONNECTION_LOST")
    equal(events.publish("$aws/rules/gauges/granted", {}), "Success")
    equal(sorted(record["source"] for record in fleet.records("gauges")), ["gauges/gauge", "granted"])


def a_policy_replaces_the_default_at_once():
    def write(*topics):
        arn = "arn:aws:iot:us-east-1:000000000000"
        statements = [
            {"Effect": "Allow", "Action": "iot:Connect", "Resource": f"{arn}:client/*"},
            {"Effect": "Allow", "Action": "iot:Subscribe", "Resource": f"{arn}:topicfilter/d/#"},
            {
                "Effect": "Allow",
                "Action": ["iot:Publish", "iot:Receive"],
                "Resource": [f"{arn}:topic/{t}" for t in topics],
            },
        ]
        (fleet.home / "policy.json").write_text(
            "\ufeff" + json.dumps({"Statement": statements}, indent=1), newline="\r\n"
        )
        run("braid thing policy set meters policy.json")

    write("d/${iot:ClientId}/*")
    meter, other = thing("meter", "--policy meters --attribute site=s1"), watcher("meter-peer")
    equal(meter.subscribe("d/#"), "Granted QoS 1")
    equal([other.publish("d/other/x", "hidden"), meter.publish("d/meter/x", "own")], ["Success"] * 2)
    equal(meter.next().payload, b"own")
    equal([meter.publish("d/s1"), meter.publish("d/meter/x", "x", retain=True)], ["Not authorized"] * 2)
    write("d/${iot:Connection.Thing.Attributes[site]}")
    equal([meter.publish("d/s1"), meter.publish("d/meter/x")], ["Success", "Not authorized"])
    assert "meter still has" in run("braid thing policy delete meters", 4)


def a_revoked_device_is_gone_when_the_command_returns():
    events = watcher("guard", "$aws/events/presence/+/stolen", "will/stolen")
    stolen = thing("stolen", prepare=lambda client: client.will_set("will/stolen", "forged"))
    equal(stolen.publish("$aws/things/stolen/shadow/update", {"state": {"reported": {"a": 1}}}), "Success")
    run("braid thing revoke stolen")
    equal(stolen.publish("a/stolen"), None)
    connected, disconnected = events.next_json(), events.next_json()
    equal((connected["eventType"], connected["ipAddress"]), ("connected", "127.0.0.1"))
    equal((disconnected["disconnectReason"], disconnected["versionNumber"]), ("AUTH_ERROR", connected["versionNumber"]))
    equal(Device(fleet, "stolen", second.mqtt).connack, "Not authorized")
    equal(post(f"https://localhost:{second.https}/", b"{}", fleet.tls("stolen")), 403)
    run("braid thing certify stolen --dir new")
    equal(Device(fleet, "stolen", first).connack, "Not authorized")
    equal(Device(fleet, "new/stolen", first, "stolen").connack, "Success")
    equal(events.next_json()["eventType"], "connected")
    run("braid thing delete stolen")
    run("braid thing create stolen --dir successor")
    equal(Device(fleet, "new/stolen", first, "stolen").connack, "Not authorized")
    equal(json.loads(run("braid thing describe stolen -o json"))["shadow"], None)


def messages_cross_gateways_with_their_properties():
    listener, speaker = watcher("listener", "talk/#"), thing("speaker")
    equal(speaker.subscribe("talk/speaker/#", options=SubscribeOptions(1, noLocal=True)), "Granted QoS 1")
    sent = {"ResponseTopic": "talk/speaker/re", "CorrelationData": b"\0id", "UserProperty": [("k", "v")]}
    equal(speaker.publish("talk/speaker", b"\xff", properties=properties(PacketTypes.PUBLISH, **sent)), "Success")
    message = listener.next()
    equal((message.payload, {name: getattr(message.properties, name) for name in sent}), (b"\xff", sent))
    equal(listener.publish("talk/speaker/re", "reply"), "Success")
    equal(speaker.next().payload, b"reply")


def properties_become_headers_and_never_cost_the_message():
    rule("traced", "SELECT * FROM 'traced/+'")
    run("braid stream update traced --max-record-bytes 4KiB")
    device = thing("tracer", port=second.mqtt)
    few, many = [("traceparent", "00-ab"), ("k", "1"), ("k", "é")], [(f"n{index}", "") for index in range(70)]
    for qos in 1, 2:
        for user in few, [("n" * 256, ""), *many], [("large", "x" * 5000)]:
            sent = properties(PacketTypes.PUBLISH, UserProperty=user, ContentType="text/plain")
            equal(device.publish("traced/tracer", "text", qos, properties=sent), "Success")
    records = [json.loads(line) for line in run("braid get traced -o json").splitlines()]
    headers = [[(header["name"], header["value"]) for header in record.get("headers", [])] for record in records]
    equal(headers, 2 * [[*few, ("content-type", "text/plain")], many[:64], []])
    equal(second.find_metric('headers_left_out_total{reason="limit"}')[1], "16")
    equal(second.find_metric('headers_left_out_total{reason="record_size"}')[1], "4")


def a_raised_record_limit_applies_at_once_and_keeps_the_order() -> None:
    rule("roomy", "SELECT * FROM 'roomy/+'", "--key roomy")
    run("braid stream update roomy --max-record-bytes 4KiB --write-records 2")
    device = thing("talker")
    equal(device.publish("roomy/talker", {"n": 0}), "Success")
    run("braid stream update roomy --max-record-bytes 1MiB")
    # The stream's rate keeps the earlier records in the old producer while the large one arrives.
    payloads = [{"n": n, "pad": "x" * (6_000 if n == 4 else 0)} for n in range(1, 6)]
    sent = [device.client.publish("roomy/talker", json.dumps(payload), qos=1) for payload in payloads]
    equal([device.wait(message.mid) for message in sent], ["Success"] * 5)
    equal([record["n"] for record in fleet.records("roomy")], list(range(6)))


def a_refused_record_keeps_the_order_of_the_others() -> None:
    rule("narrow", "SELECT * FROM 'narrow/+'", "--key narrow")
    device = thing("counter")
    equal(device.publish("narrow/counter", {"n": 0}), "Success")
    run("braid stream update narrow --max-record-bytes 4KiB --write-records 4")

    def send(*payloads: dict[str, object]) -> list[int]:
        return [device.client.publish("narrow/counter", json.dumps(payload), qos=1).mid for payload in payloads]

    # The stream's rate keeps these in the producer until after a node has refused the large one.
    large, *waiting = send({"pad": "x" * 6_000}, *({"n": n} for n in range(1, 17)))
    equal(device.wait(large), "Success")
    waiting += send(*({"n": n} for n in range(17, 21)))
    equal([device.wait(packet_id) for packet_id in waiting], ["Success"] * 20)
    equal([record["n"] for record in fleet.records("narrow") if "n" in record], list(range(21)))


def a_raised_record_limit_makes_room_for_headers() -> None:
    def check(name: str, qos: int) -> None:
        rule(name, f"SELECT * FROM '{name}/+'")
        run(f"braid stream update {name} --max-record-bytes 4KiB")
        device = thing(name)
        equal(stores_large_header(device, name, qos), False)
        run(f"braid stream update {name} --max-record-bytes 1MiB")
        if qos == 2:
            eventually("the end of the producer", lambda: stores_large_header(device, name, qos) is None)
            device = Device(fleet, name, first)
        eventually("a record with its header", lambda: stores_large_header(device, name, qos))

    check("wider1", 1)
    check("wider2", 2)


def a_gateway_learns_a_lowered_record_limit() -> None:
    rule("lowered", "SELECT * FROM 'lowered/+'")
    device = thing("lowered")
    equal(stores_large_header(device, "lowered", 1), True)
    run("braid stream update lowered --max-record-bytes 4KiB")
    eventually("a node's refusal", lambda: stores_large_header(device, "lowered", 1) is None)
    equal(stores_large_header(device, "lowered", 1), False)


def retained_messages_are_kept_within_a_quota():
    lamp = thing("lamp", port=second.mqtt)
    for topic in "room/lamp", "room/lamp/a", "room/lamp/b":
        equal(lamp.publish(topic, topic, retain=True), "Success")
    equal(lamp.publish("room/lamp/c", "x", retain=True), "Quota exceeded")
    equal(
        [lamp.publish("room/lamp/b", "", retain=True), lamp.publish("room/lamp/c", "c", retain=True)], ["Success"] * 2
    )
    equal(Device(fleet, "lamp", second.mqtt, "lamp.lasting", v5=False, clean=False).connack, "Success")
    for topic_filter in "+/lamp/#", "room/#":
        flags = fleet.mosquitto_flags("reader", first)
        printed = run(f"mosquitto_sub {flags} -q 1 -t {topic_filter} -C 3 -F '%r %p'")
        equal(printed.splitlines(), ["1 room/lamp", "1 room/lamp/a", "1 c"])


def a_will_is_sent_unless_the_device_says_goodbye_or_returns():
    def will(text, **values):
        return lambda client: client.will_set(
            "will/buoy", text, 1, properties=properties(PacketTypes.WILLMESSAGE, **values)
        )

    heir, lasting = watcher("heir", "will/buoy"), properties(PacketTypes.CONNECT, SessionExpiryInterval=60)
    thing("buoy", prepare=will("closed")).close()
    Device(fleet, "buoy", first, prepare=will("returned", WillDelayInterval=4), properties=lasting).drop()
    Device(fleet, "buoy", first, clean=False, prepare=will("delayed", WillDelayInterval=5), properties=lasting).drop()
    Device(fleet, "buoy", first, "buoy.2", prepare=will("dropped")).drop()
    equal([heir.next().payload, heir.next().payload], [b"dropped", b"delayed"])


def a_session_resumes_on_another_gateway():
    boss, events = watcher("boss"), watcher("porter", "$aws/events/presence/disconnected/valve")
    valve = thing("valve", v5=False, clean=False, options={"manual_ack": True})
    equal((valve.session_present, valve.subscribe("do/valve")), (False, "Granted QoS 1"))
    equal([boss.publish("do/valve", "done"), boss.publish("do/valve", "unacknowledged")], ["Success"] * 2)
    valve.client.ack(valve.next().mid, 1)
    equal((valve.next().payload, valve.publish("sync/valve")), (b"unacknowledged", "Success"))
    valve.drop()
    equal(events.next_json()["disconnectReason"], "CONNECTION_LOST")
    expired = properties(PacketTypes.PUBLISH, MessageExpiryInterval=1)
    equal(
        [boss.publish("do/valve", "expired", properties=expired), boss.publish("do/valve", "queued")], ["Success"] * 2
    )
    time.sleep(1)  # the message's own lifetime
    valve = Device(fleet, "valve", second.mqtt, v5=False, clean=False)
    equal((valve.session_present, boss.publish("do/valve", "live")), (True, "Success"))
    equal([valve.next().payload for _ in range(3)], [b"unacknowledged", b"queued", b"live"])
    equal(Device(fleet, "valve", first, v5=False).session_present, False)
    valve.ended()
    equal(Device(fleet, "valve", first, v5=False, clean=False).session_present, False)


def a_slow_subscriber_loses_nothing():
    one_at_a_time = properties(PacketTypes.CONNECT, ReceiveMaximum=1)
    slow = thing("slow", options={"manual_ack": True}, properties=one_at_a_time)
    equal(slow.subscribe("bulk/slow"), "Granted QoS 1")
    fast = watcher("fast")
    for number in range(30):  # three times the subscriber's queue
        equal(fast.publish("bulk/slow", f"{number:<50000}"), "Success")
    for number in range(30):
        equal(int((message := slow.next()).payload), number)
        slow.client.ack(message.mid, 1)


def the_quota_delays_and_drops_nothing():
    rule("burst", "SELECT * FROM 'burst/#'")
    eager, started = thing("eager"), time.monotonic()
    sent = [eager.client.publish("burst/eager", str(number), qos=1).mid for number in range(400)]
    equal([eager.wait(packet_id) for packet_id in sent], ["Success"] * 400)
    assert time.monotonic() - started > 2.9, "100 at once, then 100 a second"
    equal(fleet.records("burst"), list(range(400)))


def bad_packets_end_the_connection():
    run("braid thing create broken")
    connect = b"\x10\x13\0\x04MQTT\x05\x02\0\x3c\0\0\x06broken"
    for packets, reason in (
        (connect + b"\x30\xff\xff\xff\x7f", b"a packet has 268435460 bytes"),
        (connect + b"\x30\xff\xff\xff\xff\xff", b"over four bytes"),
        (connect + b"\x30\x04\0\x09ab", b"malformed packet"),
        (connect + b"\x30\x64\0\x08a/broken", b"stalled"),
        (connect + connect, b"may not send this packet"),
        (connect.replace(b"\x3c", b"\x01"), b"keep-alive"),
        (b"GET / HTTP/1.1\r\n", b""),
    ):
        raw = socket.create_connection(("127.0.0.1", second.mqtt), BOUND_S)
        with fleet.tls("broken").wrap_socket(raw, server_hostname="localhost") as connection:
            connection.sendall(packets)
            assert reason in (answer := connection.makefile("rb").read()), answer
    with socket.create_connection(("127.0.0.1", second.mqtt), BOUND_S) as silent:
        equal(silent.recv(1), b"")
    equal(Device(fleet, None, second.mqtt, "nameless").connack, "Not authorized")
    many = [Device(fleet, "broken", second.mqtt, f"broken.{n}") for n in range(5)]
    equal(many[4].connack, "Quota exceeded")
    equal(
        [many[0].publish("a/broken", "x" * size) for size in (131_072, 131_073)],
        ["Success", "Implementation specific error"],
    )


def a_failing_action_goes_to_the_error_action_or_is_set_aside():
    rule("doomed", "SELECT *, topic(2) AS id FROM 'doomed/#'")
    probe = thing("probe")
    equal(probe.publish("doomed/probe", {}), "Success")
    equal(probe.publish("doomed/probe", b"\xff"), "Success")
    run("braid stream delete doomed")
    equal(probe.publish("doomed/probe", {}), "Success")
    run("braid stream create doomed")
    run("braid stream create errors")
    run(
        """braid rule create doomed "SELECT a FROM 'doomed/#'" --stream doomed --key ${a} --error-stream errors --replace"""
    )
    equal([probe.publish("doomed/probe", payload) for payload in ({"a": 1}, {"b": 2})], ["Success"] * 2)
    equal(fleet.records("doomed"), [{"a": 1}])
    run("braid stream delete doomed")
    equal(probe.publish("doomed/probe", {"a": 3}), "Success")
    errors = fleet.records("errors")
    equal([json.loads(base64.b64decode(error["base64OriginalPayload"])) for error in errors], [{"b": 2}, {"a": 3}])
    equal(errors[0]["failures"][0]["errorMessage"], "${a} has no value")
    run("""braid rule create loop "SELECT * FROM 'loop/#'" --republish ${topic()}""")
    equal(probe.publish("loop/probe"), "Success")
    assert "do the rules form a loop?" in run("braid rule errors loop")
    run("braid stream delete errors")
    equal(probe.publish("doomed/probe", {"a": 4}), "Success")
    aside = [json.loads(line) for line in run("braid rule errors doomed").splitlines()]
    equal([base64.b64decode(error["base64OriginalPayload"]) for error in aside], [b"\xff", b"{}", b'{"a": 4}'])
    assert "errors" in aside[2]["errorActionFailure"], aside


def rules_reach_deliveries_topics_and_shadows():
    run(f"braid delivery create lake --direct-put --stream inflow --to file://{fleet.home}/lake --every 1s")
    sql = "SELECT true AS state.desired.water FROM 'soil/+' WHERE moisture < 10"
    run(f'braid rule create dry "{sql}" --delivery lake --republish $$aws/things/${{topic(2)}}/shadow/update')
    bed = thing("bed")
    equal(bed.subscribe("$aws/things/bed/shadow/update/delta"), "Granted QoS 1")
    equal(bed.publish("$aws/rules/dry/soil/bed", {"moisture": 5}), "Success")
    equal(bed.next_json()["state"], {"water": True})
    eventually("a file", lambda: any("water" in file.read_text() for file in fleet.home.glob("lake/[0-9]*/**/*.jsonl")))


def silence_is_reported_once_for_each_time():
    nurse = watcher("nurse", "$braid/events/silent/mute")
    mute = thing("mute", "--silent-after 2s")
    equal(nurse.next_json()["thingName"], "mute")
    for _ in range(2):
        before_ms = int(time.time()) * 1000
        equal(mute.publish("a/mute"), "Success")
        assert (event := nurse.next_json())["lastSeen"] >= before_ms and event["timestamp"] >= before_ms + 2000, event


def a_fight_over_a_client_id_is_throttled_and_named():
    holder = thing("twin")
    for port in second.mqtt, first, second.mqtt, first:
        loser, holder = holder, Device(fleet, "twin", port)
        equal(loser.ended(), "Session taken over")
    eventually("the finding", lambda: "devices use the client id twin: twin at 127.0.0.1" in run("braid doctor", None))
    started = time.monotonic()
    equal(Device(fleet, "twin", first).connack, "Success")
    assert time.monotonic() - started >= 5


def an_offline_device_finds_its_command_with_awsiotsdk():
    run("braid thing create sprinkler")
    backend = fleet.iot_data(f"http://127.0.0.1:{first + 2}")
    backend.update_thing_shadow(thingName="sprinkler", payload=json.dumps({"state": {"desired": {"on": True}}}))
    certificate, key = fleet.files("sprinkler")
    tls = {"endpoint": "localhost", "port": first, "ca_filepath": fleet.ca, "enable_metrics_collection": False}
    tls.update(cert_filepath=certificate, pri_key_filepath=key, client_id="sprinkler")
    connection = mqtt_connection_builder.mtls_from_path(**tls)
    connection.connect().result(BOUND_S)
    shadow, heard, qos = iotshadow.IotShadowClient(connection), queue.Queue(), crt.QoS.AT_LEAST_ONCE
    request = iotshadow.GetShadowSubscriptionRequest(thing_name="sprinkler")
    shadow.subscribe_to_get_shadow_accepted(request, qos, heard.put)[0].result(BOUND_S)
    shadow.subscribe_to_shadow_delta_updated_events(request, qos, heard.put)[0].result(BOUND_S)
    shadow.publish_get_shadow(iotshadow.GetShadowRequest(thing_name="sprinkler"), qos).result(BOUND_S)
    equal(heard.get(timeout=BOUND_S).state.delta, {"on": True})
    connection.disconnect().result(BOUND_S)
    backend.update_thing_shadow(thingName="sprinkler", payload=json.dumps({"state": {"desired": {"minutes": 5}}}))
    assert connection.connect().result(BOUND_S)["session_present"]
    equal(heard.get(timeout=BOUND_S).state, {"on": True, "minutes": 5})
    connection.disconnect().result(BOUND_S)

    tls.update(on_lifecycle_connection_success=heard.put, on_lifecycle_stopped=heard.put)
    client = mqtt5_client_builder.mtls_from_path(**tls)
    client.start()
    assert isinstance(heard.get(timeout=BOUND_S), mqtt5.LifecycleConnectSuccessData)
    shadow = iotshadow.IotShadowClientV2(client, mqtt_request_response.ClientOptions(2, 2, BOUND_S))
    state = iotshadow.ShadowState(reported={"on": True})
    equal(shadow.update_shadow(iotshadow.UpdateShadowRequest(thing_name="sprinkler", state=state)).result().version, 3)
    stale = shadow.update_shadow(iotshadow.UpdateShadowRequest(thing_name="sprinkler", state=state, version=1))
    equal(stale.exception().modeled_error.code, 409)
    equal(shadow.get_shadow(iotshadow.GetShadowRequest(thing_name="sprinkler")).result().state.delta, {"minutes": 5})
    # awscrt crashes the process if a client is dropped while its thread still handles the last message.
    client.stop()
    assert isinstance(heard.get(timeout=BOUND_S), mqtt5.LifecycleStoppedData)


def boto3_publishes_and_keeps_shadows():
    url, door = f"https://localhost:{second.https}", thing("door:1")
    backend = fleet.iot_data(url, KEY)
    equal(door.subscribe("cmd/door:1/#"), "Granted QoS 1")
    backend.publish(topic="cmd/door:1/é x", qos=1, payload=b"open", contentType="a/b c", userProperties=[{"k": "v"}])
    message = door.next()
    equal((message.topic, message.payload, message.properties.UserProperty), ("cmd/door:1/é x", b"open", [("k", "v")]))

    def update(number):
        payload = json.dumps({"state": {"desired": {f"k{number}": number}}})
        return json.load(backend.update_thing_shadow(thingName="door:1", shadowName="a", payload=payload)["payload"])

    with ThreadPoolExecutor(4) as pool:
        equal(sorted(response["version"] for response in pool.map(update, range(8))), list(range(1, 9)))
    own = fleet.iot_data(url, thing="door:1")
    equal(len(json.load(own.get_thing_shadow(thingName="door:1", shadowName="a")["payload"])["state"]["delta"]), 8)
    backend.update_thing_shadow(thingName="door:1", shadowName="b", payload='{"state": {}}')
    page = backend.list_named_shadows_for_thing(thingName="door:1", pageSize=1)
    equal(
        page["results"]
        + backend.list_named_shadows_for_thing(thingName="door:1", nextToken=page["nextToken"])["results"],
        ["a", "b"],
    )
    with refused("ConflictException"):
        backend.update_thing_shadow(thingName="door:1", shadowName="a", payload='{"state": {}, "version": 1}')
    backend.delete_thing_shadow(thingName="door:1", shadowName="a")
    with refused("ResourceNotFoundException"):
        backend.get_thing_shadow(thingName="door:1", shadowName="a")
    with refused("ForbiddenException"):
        own.get_thing_shadow(thingName="pump")
    with refused("UnauthorizedException"):
        fleet.iot_data(url, "AKIDBACKEND:wrong").publish(topic="a")
    with refused("ForbiddenException"):
        fleet.iot_data(f"http://127.0.0.1:{second.http}", KEY).publish(topic="a")


def websockets_take_a_certificate_or_a_signature():
    panel = thing("panel", port=second.https, options={"transport": "websockets"})
    equal(panel.subscribe("ws/panel"), "Granted QoS 1")
    connection = mqtt_connection_builder.websockets_with_default_aws_signing(
        region="us-east-1",
        credentials_provider=auth.AwsCredentialsProvider.new_static(*KEY.split(":")),
        endpoint="localhost",
        port=second.https,
        ca_filepath=fleet.ca,
        client_id="signed",
        enable_metrics_collection=False,
    )
    connection.connect().result(BOUND_S)
    connection.publish("ws/panel", b"x" * 100_000, crt.QoS.AT_LEAST_ONCE)[0].result(BOUND_S)
    equal(panel.next().payload, b"x" * 100_000)
    connection.disconnect().result(BOUND_S)
    equal(post(f"https://localhost:{second.https}/mqtt", None, fleet.tls()), 401)


def bodies_lines_and_datagrams_get_an_envelope():
    rule("funnel", "SELECT * FROM '$braid/funnel/#'")
    run("braid thing create modem")
    equal(post(f"https://localhost:{second.https}/", b'{"n": 1}', fleet.tls("modem")), 204)
    plain = f"http://127.0.0.1:{second.http}/"
    equal(
        [post(plain, b"2"), post(plain, b"0", Origin="http://page.example"), post(plain, b"0", Host="page.example")],
        [204, 403, 403],
    )
    equal(post(plain, b"0", **{"Content-Length": "131073"}), 413)
    with socket.create_connection(("127.0.0.1", second.tcp), BOUND_S) as lines:
        lines.sendall(b'{"n": 3}\r\ntext\ncut off')
        lines.shutdown(socket.SHUT_WR)
        equal(lines.makefile().read(), "200\n200\n400 the line has no line feed\n")
    with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        datagrams.settimeout(BOUND_S)
        datagrams.sendto(b"\xff", ("127.0.0.1", second.udp))
        equal(datagrams.recv(10), b"200\n")
    records = sorted(fleet.records("funnel"), key=lambda record: record["timestamp"])
    equal(
        [(record["sourceProtocol"], record["thingName"], record["payloads"]) for record in records],
        [
            ("http", "modem", {"n": 1}),
            ("http", None, 2),
            ("tcp", None, {"n": 3}),
            ("tcp", None, {"payload": "dGV4dA=="}),
            ("udp", None, {"payload": "/w=="}),
        ],
    )


def a_mosquitto_bridge_works_both_ways():
    cloud, port = watcher("cloud", "up/barn/#", "$SYS/broker/connection/barn/state"), free_ports(1)
    run("braid thing create barn")
    (fleet.home / "bridge.conf").write_text(f"""
user {getpass.getuser()}
listener {port} 127.0.0.1
allow_anonymous true
connection braid
address localhost:{first}
remote_clientid barn
bridge_cafile devices-ca.pem
bridge_certfile barn.pem
bridge_keyfile barn.key
topic up/barn/# both 2
""")
    Program(fleet, "bridge", "mosquitto", "-c", "bridge.conf")
    equal(cloud.next().payload, b"1")
    run(f"mosquitto_pub -h 127.0.0.1 -p {port} -q 2 -t up/barn/hay -m local")
    equal(cloud.next().payload, b"local")
    equal(cloud.publish("up/barn/door", "remote", retain=True), "Success")
    equal(run(f"mosquitto_sub -h 127.0.0.1 -p {port} -t up/barn/door -C 1"), "remote\n")
    run(f"mosquitto_pub -h 127.0.0.1 -p {port} -q 1 -t up/barn/hay -m last")
    equal([cloud.next().payload, cloud.next().payload], [b"remote", b"last"])


def a_stopping_gateway_tells_its_devices():
    """Runs last."""
    device = Device(fleet, "reader", second.mqtt)
    metrics = urllib.request.urlopen(f"http://127.0.0.1:{second.metrics}/metrics").read().decode()
    assert "braid_gateway_ready 1" in metrics, metrics
    equal((second.stop(), device.ended()), (0, "Server shutting down"))


def passes(scenario):
    started = time.monotonic()
    try:
        scenario()
    except Exception:  # noqa: BLE001
        print(f"FAILED {scenario.__name__}\n{traceback.format_exc()}")
        return False
    print(f"ok     {scenario.__name__} ({time.monotonic() - started:.0f} s)")
    return True


TOGETHER = [
    bad_packets_end_the_connection,
    a_failing_action_goes_to_the_error_action_or_is_set_aside,
    a_fight_over_a_client_id_is_throttled_and_named,
    silence_is_reported_once_for_each_time,
    a_will_is_sent_unless_the_device_says_goodbye_or_returns,
    a_revoked_device_is_gone_when_the_command_returns,
    the_quota_delays_and_drops_nothing,
    commands_show_and_refuse,
    a_device_keeps_to_its_own_topics,
    only_a_policy_reaches_a_rule_outside_its_from,
    a_policy_replaces_the_default_at_once,
    messages_cross_gateways_with_their_properties,
    properties_become_headers_and_never_cost_the_message,
    a_raised_record_limit_applies_at_once_and_keeps_the_order,
    a_refused_record_keeps_the_order_of_the_others,
    a_raised_record_limit_makes_room_for_headers,
    a_gateway_learns_a_lowered_record_limit,
    retained_messages_are_kept_within_a_quota,
    a_session_resumes_on_another_gateway,
    a_slow_subscriber_loses_nothing,
    rules_reach_deliveries_topics_and_shadows,
    an_offline_device_finds_its_command_with_awsiotsdk,
    boto3_publishes_and_keeps_shadows,
    websockets_take_a_certificate_or_a_signature,
    bodies_lines_and_datagrams_get_an_envelope,
    a_mosquitto_bridge_works_both_ways,
]

with fleet.cleanup:
    fleet.start_dev()
    first = fleet.port + 5
    the_first_steps_work_as_printed()
    (fleet.home / "backend.key").write_text(KEY)
    second = Gateway(fleet, SETTINGS).ready()
    run("braid thing create reader --policy all-topics")
    chosen = [scenario for scenario in TOGETHER if all(word in scenario.__name__ for word in sys.argv[1:])]
    with ThreadPoolExecutor(6) as scenarios:
        results = [*scenarios.map(passes, chosen), passes(a_stopping_gateway_tells_its_devices)]
    if not (chosen and all(results)):
        sys.exit((fleet.home / "braid-data/gateway.log").read_text() + second.log_file.read_text())
