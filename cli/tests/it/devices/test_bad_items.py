"""One bad message, rule, policy or thing fails alone, on a secured cluster. Other versions' items are written as they would."""

import base64
import getpass
import json
import time
import unittest
import uuid

import boto3
from fleet import ROOT, Device, Fleet, Gateway, Program, eventually, free_ports
from items import STORE, TABLE, home, key

fleet = Fleet()
run = fleet.run


def allow(may_set_aside):
    """Without that right, the gateway has the policy of the release 0c94f23. It may look at `locked`, but not write it."""
    policy = json.loads((ROOT / "packaging/gateway-policy.json").read_text().replace("STREAM", "open*"))
    if not may_set_aside:
        policy["Statement"][1]["Resource"] = "arn:aws:kinesis:*:*:stream/braid-mqtt"
    look = {"Action": ["kinesis:DescribeStream", "kinesis:ListShards"], "Resource": "arn:aws:kinesis:*:*:stream/locked"}
    policy["Statement"].append({"Effect": "Allow", **look})
    (fleet.home / "policy.json").write_text(json.dumps(policy))
    run("braid access user set gateway --policy policy.json")


def setUpModule():
    global gateway, table
    unittest.addModuleCleanup(fleet.cleanup.close)
    fleet.start_secured()
    for stream in "open", "open-raw", "open-doomed", "locked":
        run(f"braid stream create {stream}")
    allow(may_set_aside=False)
    (fleet.home / "gateway.key").write_text(run("braid access key create gateway"))
    gateway = Gateway(fleet, "", "--key-file", "gateway.key")
    run("braid thing create app hub plug barn --policy all-topics")
    run("""braid rule create tele "SELECT *, topic(2) AS id FROM 'tele/#'" --stream open""")
    gateway.ready()
    key_id, secret = (fleet.home / "cluster/admin.key").read_text().strip().split(":")
    table = boto3.Session(key_id, secret, region_name="us-east-1").client(
        "dynamodb",
        endpoint_url=fleet.environment["BRAID_ENDPOINT"].split(",")[0],
        verify=f"{fleet.home}/cluster/ca.pem",
    )


def put(kind, name, document, **attributes):
    item = {**key(kind, name), "d": {"S": json.dumps(document)}, "t": {"S": uuid.uuid4().hex}, **attributes}
    table.put_item(TableName=home(kind), Item=item)


def get(kind, name):
    item = table.get_item(TableName=home(kind), Key=key(kind, name))["Item"]
    return json.loads(item["d"]["S"]), item


def announce():
    """Makes gateways read the rules, and check their streams and the backlog."""
    put("revision", "rights", None)


def payloads(documents):
    return [base64.b64decode(document["base64OriginalPayload"]) for document in documents]


def errors(rule=""):
    return [json.loads(line) for line in run(f"braid rule errors {rule}").splitlines()]


def rules():
    return {rule["name"]: rule for rule in json.loads(run("braid rule list -o json"))["rules"]}


def doctor():
    return "\n".join(f"{it['what']} {it['means']}" for it in json.loads(fleet.doctor("-o json"))["findings"])


class BadItems(unittest.TestCase):
    """They run in the order of their names: the first one gives the gateway its stream of errors."""

    def device(self, thing, *filters, **options):
        device = Device(fleet, thing, gateway.mqtt, **options)
        self.addCleanup(device.close)
        for topic_filter in filters:
            self.assertEqual(device.subscribe(topic_filter), "Granted QoS 1")
        return device

    def test_1_a_gateway_with_few_rights_sets_messages_aside_in_the_table(self):
        run("""braid rule create raw "SELECT * FROM 'tele/+/LWT'" --stream open-raw""")
        app = self.device("app", "tele/plug/LWT")
        plug = self.device(
            "plug", v5=False, prepare=lambda client: client.will_set("tele/plug/LWT", "Offline", 1, True)
        )
        self.assertEqual(plug.publish("tele/plug/LWT", "Online", retain=True), "Success")
        self.assertIn("The rule tele could not take some messages: 1 set aside", doctor())
        plug.drop()
        self.assertEqual([app.next().payload, app.next().payload], [b"Online", b"Offline"])
        self.assertEqual(self.device("hub", "tele/plug/LWT").next().payload, b"Offline")
        eventually("the will in its stream", lambda: run("braid get open-raw --lines") == "Online\nOffline\n")
        eventually("the will among the errors", lambda: payloads(errors("tele")) == [b"Online", b"Offline"])

        # The backlog is bounded, and a message without room is not acknowledged.
        large, plug, count = b"\xff" * 131_072, self.device("plug", v5=False), 0
        put("backlog-size", "all", {"messages": 2, "bytes": (4 << 20) - 400_000})
        while plug.publish("tele/plug/large", large) == "Success":
            count += 1
        self.assertEqual(count, 2)
        self.assertIn("wait in the table: 4,", doctor())

        allow(may_set_aside=True)
        eventually("an empty backlog", lambda: announce() or "wait in the table" not in doctor())
        self.assertEqual(payloads(fleet.records("braid-mqtt-errors")), [b"Online", b"Offline", large, large])
        self.assertEqual(errors(), fleet.records("braid-mqtt-errors"))
        eventually("the tally", lambda: rules()["tele"]["set_aside"]["count"] == 4)

    def test_a_bridge_goes_on_after_a_bad_message(self):
        app, port = self.device("app", "$SYS/broker/connection/barn/state"), free_ports(1)
        (fleet.home / "bridge.conf").write_text(
            f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\nallow_anonymous true\nconnection braid\n"
            f"address localhost:{gateway.mqtt}\nremote_clientid barn\nbridge_cafile devices-ca.pem\n"
            "bridge_certfile barn.pem\nbridge_keyfile barn.key\ntopic tele/barn/# out 1\n"
        )
        self.addCleanup(Program(fleet, "bridge", "mosquitto", "-c", "bridge.conf").stop)
        self.assertEqual(app.next().payload, b"1")
        for number in "0", "nan", "1", "2":
            run(f"""mosquitto_pub -h 127.0.0.1 -p {port} -q 1 -t tele/barn/n -m '{{"n":{number}}}'""")
        eventually(
            "the good ones", lambda: [it["n"] for it in fleet.records("open") if it["id"] == "barn"] == [0, 1, 2]
        )
        eventually("the bad one", lambda: payloads(errors("tele")).count(b'{"n":nan}') == 1)

    def test_doctor_names_a_division_that_drops_its_remainder(self):
        run("""braid rule create tenths "SELECT raw / 10 AS temp FROM 'tenths/#'" --stream open""")
        self.assertIn("The rule tenths may not do what you mean: / drops the remainder", doctor())

    def test_an_empty_payload_clears_and_asks(self):
        run("""braid rule create shadows "SELECT *, topic(3) AS id FROM '$aws/things/#'" --stream open""")
        plug = self.device("plug", "$aws/things/plug/shadow/get/rejected", v5=False)
        self.assertEqual(plug.publish("$aws/things/plug/shadow/get"), "Success")
        self.assertEqual(plug.next_json()["code"], 404)
        self.assertIn({"id": "plug"}, fleet.records("open"))
        self.assertEqual(errors("shadows"), [])
        self.assertIn('there is no rule "shadow"', run("braid rule errors shadow", 3))
        for topic, payload in ("a", "1"), ("b", "2"), ("a", ""):
            self.assertEqual(plug.publish(f"tele/empty/{topic}", payload, retain=True), "Success")
        self.assertEqual(self.device("app", "tele/empty/+").next().payload, b"2")
        self.assertEqual(plug.publish("tele/empty/LWT"), "Success")
        self.assertEqual((run("braid get open-raw --lines").splitlines()[-1], errors("raw")), ("", []))

    def test_missing_and_forbidden_streams_are_reported(self):
        create = """braid rule create --replace both "SELECT * FROM 'both/#'" --stream locked --stream open-doomed"""
        said = eventually("the gateway's check", lambda: "not every gateway" not in (said := fleet.stderr(create)) and said)
        self.assertIn("warning: a gateway may not write the stream locked", said)
        self.assertNotIn("open-doomed", said)
        self.assertIn("warning: the rule both writes to open-doomed", fleet.stderr("braid stream delete open-doomed"))
        locked, missing = rules()["both"]["problems"]
        self.assertEqual(missing, "the stream open-doomed does not exist")
        for problem in locked, missing:
            self.assertIn(f"The rule both is broken: {problem}", doctor())
        plug = self.device("plug", v5=False)
        self.assertEqual([plug.publish("both/plug", "1"), plug.publish("$aws/rules/absent/a", "2")], ["Success"] * 2)
        (error,) = errors("both")
        self.assertEqual([failure["failedResource"] for failure in error["failures"]], ["locked", "open-doomed"])
        self.assertEqual(payloads(errors("absent")), [b"2"])

    def test_a_hub_retains_hundreds_of_topics_and_a_full_quota_blocks_nothing_else(self):
        hub = self.device("hub", v5=False, prepare=lambda client: client.will_set("will/hub", "x" * 30_000, 1, True))
        topics = [f"homeassistant/sensor/0x00158d000123{number:04x}/temperature/config" for number in range(300)]
        sent = [hub.client.publish(topic, "{}", qos=1, retain=True).mid for topic in topics]
        self.assertEqual([hub.wait(packet_id) for packet_id in sent], ["Success"] * 300)
        app = self.device("app", "homeassistant/#")
        self.assertEqual([app.next().topic for _ in topics], topics)

        usage, _ = get("retained-cost", "hub/")
        put("retained-cost", "hub/filler", {**usage, "bytes": (32 << 20) - usage["bytes"], "messages": 1})
        put("retained-cost", "hub/", {"bytes": 32 << 20, "messages": 301, "recounted_s": int(time.time()) + 3_600})
        told = self.device("hub", "$aws/things/hub/shadow/update/+", client_id="hub.5")
        self.assertEqual(told.publish("more/hub", "x", retain=True), "Quota exceeded")
        self.assertEqual(told.publish("$aws/things/hub/shadow/update", {"state": {}}), "Success")
        self.assertEqual(told.next().topic, "$aws/things/hub/shadow/update/accepted")
        self.assertEqual(self.device("hub", client_id="hub.3", v5=False, clean=False).connack, "Success")
        # MQTT 3.1.1 can't be told. The outdated message goes.
        self.assertEqual(hub.publish(topics[0], "x" * 1_000, retain=True), "Success")
        self.assertEqual(app.next().payload, b"x" * 1_000)
        self.assertEqual(payloads(errors())[-1], b"x" * 1_000)
        self.assertEqual([app.subscribe("homeassistant/#"), app.next().topic], ["Granted QoS 1", topics[1]])
        heir = self.device("plug", "will/hub")
        hub.drop()
        self.assertEqual([len(heir.next().payload), heir.subscribe("will/+")], [30_000, "Granted QoS 1"])
        self.assertTrue(heir.next().retain)

        # A recount finds that the filler is no message.
        put("retained-cost", "hub/", {**get("retained-cost", "hub/")[0], "recounted_s": 0})
        self.assertEqual(told.publish("more/hub", "x", retain=True), "Success")
        run("braid thing delete hub")
        run("braid thing create hub --dir again --policy all-topics")
        # The session of app still has its filter.
        items = [item for item in table.scan(TableName=STORE)["Items"] if not item["p"]["S"].startswith("session/")]
        self.assertNotIn("homeassistant/", str(items))
        for suffix in "pem", "key":
            (fleet.home / f"again/hub.{suffix}").replace(fleet.home / f"hub.{suffix}")

    def test_no_message_overtakes_one_that_did_not_reach_its_producers(self) -> None:
        run("braid thing create stuck --policy all-topics")

        def publish_both() -> list[object]:
            device = self.device("stuck")
            # With QoS 2, the gateway takes the next packet that has arrived before it looks at any receipt.
            sent = [device.client.publish("tele/stuck/n", json.dumps({"n": n}), 2, retain=n == 1) for n in (1, 2)]
            return [device.wait(message.mid) for message in sent]

        # Each attempt to count the retained message conflicts with this sum's tag, until the gateway gives up.
        put("retained-cost", "stuck/", {"bytes": 0, "messages": 0, "recounted_s": 0}, t={"N": "0"})
        self.assertEqual(publish_both(), [None, None])
        table.delete_item(TableName=STORE, Key=key("retained-cost", "stuck/"))
        self.assertEqual(publish_both(), ["Success"] * 2)
        self.assertEqual([record["n"] for record in fleet.records("open") if record["id"] == "stuck"], [1, 2])

    def test_an_unreadable_cost_sets_a_retained_message_aside(self) -> None:
        run("braid thing create miser --policy all-topics")
        app = self.device("app", "costs/#")
        miser = self.device("miser")
        self.assertEqual([miser.publish("costs/old", "0", retain=True), app.next().payload], ["Success", b"0"])
        for item, topic in ("miser/costs/own", "costs/own"), ("miser/", "costs/sum"):
            put("retained-cost", item, "unreadable")
            self.assertEqual(miser.publish(topic, topic, retain=True), "Success")
            self.assertEqual(app.next().topic, topic)
            (error,) = [error for error in errors() if error["topic"] == topic]
            self.assertEqual(payloads([error]), [topic.encode()])
            self.assertIn(f'read the retained-cost "{item}"', error["failures"][0]["errorMessage"])
            self.assertEqual(get("retained-cost", item)[0], "unreadable")

        # Neither a message that is counted already nor its removal needs the sum.
        for payload in "1", "":
            self.assertEqual(miser.publish("costs/old", payload, retain=True), "Success")
        self.assertNotIn("costs/old", [error["topic"] for error in errors()])
        run("braid thing delete miser")
        for item in "miser/costs/own", "miser/":
            self.assertNotIn("Item", table.get_item(TableName=STORE, Key=key("retained-cost", item)))

    def test_items_of_a_later_version_fail_alone(self):
        run("braid thing create alien ruled")
        alien, app = self.device("alien"), self.device("app", "later/#")
        actions = [{"stream": {"stream": "open", "key": "k"}}]
        put("rule", "function", {"sql": "SELECT later(a) AS a FROM 'later/a'", "actions": actions})
        put("rule", "field", {"sql": "SELECT * FROM 'later/b'", "actions": actions, "later": 1})
        statement = {"Effect": "Allow", "Action": "iot:*", "Resource": "*"}
        put("policy", "later", {"text": json.dumps({"Statement": [statement, {**statement, "Later": 1}]})})
        put("thing", "ruled", {**get("thing", "ruled")[0], "policy": "later"})
        put("thing", "alien", {**get("thing", "alien")[0], "created": "later"})
        announce()
        self.assertEqual(alien.ended(), "Not authorized")
        self.assertEqual(self.device("ruled").connack, "Not authorized")
        plug = self.device("plug")
        for name in "a", "b", "c":
            self.assertEqual([plug.publish(f"later/{name}", name), app.next().payload], ["Success", name.encode()])
        self.assertEqual([payloads(errors("function")), payloads(errors("field"))], [[b"a"], [b"b"]])
        self.assertIn("there is no function later()", rules()["function"]["problems"][0])
        self.assertIn("unknown field `later`", run("braid rule list"))
        self.assertIn("can't parse the policy later", doctor())
        self.assertIn("""can't read the thing "alien\"""", fleet.stderr("braid thing list"))

        old = {"host": "old", "mqtt_port": 1, "connections": 0, "fights": [], "expires_s": 2**40}
        put("gateway", "gateway-old", old)
        self.assertIn("gateway-old at old:1 runs an old version of Braid. It acknowledges no message", doctor())
        put("gateway", "gateway-old", {**old, "features": ["--stream", "topic()"]})
        refusal = run("""braid rule create new "SELECT abs(a) AS a FROM 'new'" --stream open""", 4)
        self.assertIn("gateway-old at old:1 can't parse the rule: its version lacks abs()", refusal)
        table.delete_item(TableName=TABLE, Key=key("gateway", "gateway-old"))
        run("braid rule delete field")
        run("braid thing delete alien")
        self.assertNotIn("field", rules())

    def test_changes_keep_the_fields_of_a_later_version(self):
        run("braid thing create meter")
        later = {"state": {}, "metadata": {}, "version": 1, "later": [1]}
        put("shadow", "meter/", later)
        put("thing", "meter", {**get("thing", "meter")[0], "later": [1]}, later={"S": "attribute"})
        meter = self.device("meter", "a/meter", v5=False, clean=False)
        session, item = get("session", "meter")
        session["subscriptions"]["a/meter"]["later"] = [1]
        put("session", "meter", {**session, "later": [1]}, x=item["x"])
        self.assertEqual(meter.subscribe("b/meter"), "Granted QoS 1")
        self.assertEqual(meter.publish("$aws/things/meter/shadow/update", {"state": {}}), "Success")
        eventually("the last seen", lambda: get("thing", "meter")[0]["seen"])
        run("braid thing update meter --attribute site=north")
        (thing, item), (shadow, _), (session, _) = (
            get("thing", "meter"),
            get("shadow", "meter/"),
            get("session", "meter"),
        )
        self.assertEqual(
            (thing["attributes"], shadow["version"], len(session["subscriptions"])), ({"site": "north"}, 2, 2)
        )
        self.assertEqual(
            [it["later"] for it in (thing, shadow, session, session["subscriptions"]["a/meter"])], [[1]] * 4
        )
        self.assertEqual(item["later"], {"S": "attribute"})


if __name__ == "__main__":
    unittest.main()
