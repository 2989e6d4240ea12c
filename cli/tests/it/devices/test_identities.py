"""Devices connect with the passwords, keys and certificates that they already have."""

import json
from unittest import TestCase

from fleet import Device, Fleet, Gateway, eventually, free_ports
from items import home, key
from logins import aws, connects, request, run_together

fleet = Fleet()
run, equal = fleet.run, TestCase().assertEqual
ONLY_RSA = "-tls1_2 -cipher ECDHE-RSA-AES128-GCM-SHA256 -sigalgs RSA+SHA256"


def admits(files, name):
    return connects(fleet, gateway.mqtt, files, name)


def describe(name):
    return json.loads(run(f"braid thing describe {name} -o json"))


def set_password(command, name, password, flags=""):
    (fleet.home / f"{name}.txt").write_text(f"\ufeff{password}\r\n")
    run(f"braid thing {command} {name} --password-file {name}.txt {flags}")


def log_in(name, password, client_id=None, port=None, files=None, **more):
    def prepare(client):
        client.username_pw_set(name, password)

    return Device(fleet, files, port or gateway.mqtt, client_id or name, prepare=prepare, **more)


def new_ca(name, subject):
    run(f"openssl req -x509 -nodes -newkey rsa:2048 -keyout {name}.key -out {name}.pem -subj /CN={subject}")


def issue(ca, files, name, flags="-days 2"):
    """Before OpenSSL 3.2, this gives X.509 version 1."""
    request(fleet, files, name)
    run(f"openssl x509 -req -in {files}.csr -CA {ca}.pem -CAkey {ca}.key -out {files}.pem {flags}")


def check_rsa_chain(port, roots):
    client = f"openssl s_client -connect 127.0.0.1:{port} {ONLY_RSA} -CAfile {roots} -verify_return_error"
    assert "sigalg: ecdsa" not in run(f"sh -c '{client} </dev/null'")


def many_devices_share_a_password():
    set_password("create", "plugs", "sésame", "--policy all-topics")
    plugs = [log_in("plugs", "sésame", f"DVES_{n}", v5=False, clean=False) for n in range(34)]
    plugs.append(log_in("plugs", "sésame", port=gateway.https, options={"transport": "websockets"}))
    equal({str(plug.publish("tele/plug/STATE")) for plug in plugs}, {"Success"})
    for name, password in ("plugs", "wrong"), ("plugs", None), ("nobody", "sésame"), ("a/b", "x"), (None, None):
        equal(log_in(name, password, "x").connack, "Not authorized")
    equal(log_in(None, None, "x", gateway.https, options={"transport": "websockets"}).connack, "Not authorized")
    assert "pbkdf2" not in run("braid thing list -o json") + run("braid thing describe plugs")
    set_password("update", "plugs", "new")
    plugs[0].ended()
    equal([log_in("plugs", word).connack for word in ("sésame", "new")], ["Not authorized", "Success"])


def tasmota_and_zigbee2mqtt_work_with_their_defaults():
    """Their packets as their manuals describe them: MQTT 3.1.1, mostly QoS 0, and retained wills."""
    set_password("create", "mqtt_home_example", "word", "--policy all-topics")

    def connect(client_id, *will):
        def prepare(client):
            client.username_pw_set("mqtt@home.example", "word")
            if will:
                client.will_set(*will, qos=1, retain=True)

        return Device(fleet, None, gateway.mqtt, client_id, v5=False, prepare=prepare, keepalive=30)

    plug = connect("DVES_A1B2C3", "tele/tasmota_A1B2C3/LWT", "Offline")
    plug.publish("tele/tasmota_A1B2C3/LWT", "Online", qos=0, retain=True)
    plug.publish("cmnd/tasmota_A1B2C3/POWER", "", qos=0)
    plug.publish("tasmota/discovery/AABBCCA1B2C3/config", {"t": "tasmota_A1B2C3"}, retain=True)
    for name in "tasmota_A1B2C3", "tasmotas", "DVES_A1B2C3_fb":
        equal(plug.subscribe(f"cmnd/{name}/#", qos=0), "Granted QoS 0")

    hub = connect("mqttjs_0a1b2c3d", "zigbee2mqtt/bridge/state", '{"state":"offline"}')
    retained = {"zigbee2mqtt/bridge/state": '{"state":"online"}', "zigbee2mqtt/bridge/devices": "[]".ljust(131_072)}
    retained |= {f"zigbee2mqtt/Küche Lampe {n}/availability": "online" for n in range(50)}
    retained |= {f"homeassistant/sensor/0x00158d00{n:08x}/linkquality/config": "{}".ljust(900) for n in range(1_200)}
    for topic, payload in retained.items():
        equal(hub.publish(topic, payload, retain=True), "Success")
    equal(hub.subscribe("zigbee2mqtt/#", qos=0), "Granted QoS 0")

    assistant = connect("assistant")
    for topic_filter in "homeassistant/+/+/+/config", "zigbee2mqtt/#", "tele/+/LWT":
        assistant.subscribe(topic_filter)
    retained["tele/tasmota_A1B2C3/LWT"] = "Online"
    assert {message.topic: message.payload.decode() for message in (assistant.next() for _ in retained)} == retained
    assistant.publish("cmnd/tasmotas/POWER", "ON", qos=0)
    equal(plug.next().payload, b"ON")
    for device, last in (plug, b"Offline"), (hub, b'{"state":"offline"}'):
        device.drop()
        equal(assistant.next().payload, last)


def guesses_are_limited_but_a_stale_password_locks_nobody_out():
    set_password("create", "safe", "right")
    equal({str(log_in("safe", "stale").connack) for _ in range(12)}, {"Not authorized"})
    equal(log_in("safe", "right").publish("farm/other/temp"), "Not authorized")
    equal({str(log_in("safe", f"wrong {n}").connack) for n in range(9)}, {"Not authorized"})
    equal(log_in("safe", "right").connack, "Quota exceeded")


def the_plain_port_is_anonymous_only_on_request():
    set_password("create", "lamp", "on")
    port = free_ports(1)
    Gateway(fleet, settings(port) + "plain_mqtt_anonymous = true").ready()
    for flags, *codes in ("-u lamp -P on", 0, 0), ("-u lamp -P off", 5, 5), ("", 5, 0), ("-u DVES_USER -P x", 5, 0):
        for each, code in zip((plain, port), codes):
            run(f"mosquitto_pub -h 127.0.0.1 -p {each} {flags} -q 1 -t a/lamp -m 1", code)


def a_rotation_has_two_certificates_and_a_revocation_ends_all():
    run("braid thing create pump")
    old = log_in("?SDK=Python&Version=1", None, "pump.old", files="pump")
    (fleet.home / "new").mkdir()
    request(fleet, "new/pump", "another name", "ec -pkeyopt ec_paramgen_curve:P-384")
    hint = fleet.stderr("braid thing certify pump --keep-old --csr new/pump.csr --dir new")
    assert admits("new/pump", "pump") and old.publish("a/pump") == "Success"
    assert "at most 2" in run("braid thing certify pump --keep-old --dir third", 4)
    run(hint.split("switched: ")[1])
    old.ended()
    set_password("update", "pump", "word")
    assert admits("new/pump", "pump") and not admits("pump", "pump")
    equal(log_in("pump", "word").connack, "Success")
    # The release 0c94f23 revokes so.
    edit("thing", "pump", lambda thing: {"cert": None, "created": thing["created"], "seen": None})
    run("braid thing certify pump --dir third")
    assert admits("third/pump", "pump") and not admits("new/pump", "pump")
    equal(log_in("pump", "word").connack, "Not authorized")


def a_device_needs_only_rsa():
    run("braid thing create modem --key-type rsa")
    run("openssl rsa -check -noout -in modem.key")
    run("openssl verify -CAfile devices-ca-rsa.pem modem.pem")
    check_rsa_chain(gateway.mqtt, "devices-ca.pem")
    check_rsa_chain(gateway.https, "devices-ca-rsa.pem")

    def only_rsa(client):
        context = client._ssl_context
        context.maximum_version = context.minimum_version.TLSv1_2
        context.set_ciphers("ECDHE-RSA-AES128-GCM-SHA256")

    equal(Device(fleet, "modem", gateway.mqtt, prepare=only_rsa).publish("a/modem"), "Success")
    request(fleet, "weak", "weak", "rsa:1024")
    assert "2048" in run("braid thing create weak --csr weak.csr", 2)
    assert "BEGIN CERTIFICATE REQUEST" in run("braid thing create weak --csr modem.pem", 2)


def a_device_of_an_own_ca_registers_once():
    new_ca("factory", "Factory")
    new_ca("namesake", "Factory")
    for files, name in ("meter", "meter"), ("renewed", "meter"), ("rival", "first"), ("late", "late"):
        issue("factory", files, name)
    issue("factory", "expired", "expired", "-days -1")
    issue("namesake", "stranger", "stranger")
    assert not admits("meter", "meter")
    assert "not a CA" in run("braid thing ca set factory meter.pem", 2)
    run("braid thing ca set factory factory.pem --policy all-topics")
    assert "CN=Factory" in run("braid thing ca list")
    assert admits("meter", "meter") and describe("meter")["policy"] == "all-topics"
    issue("factory", "host", "d.example.com")
    assert admits("host", "d.example.com") and describe("d_example_com")["policy"] == "all-topics"
    assert not any(admits(files, "x") for files in ("renewed", "expired", "stranger"))
    assert not admits("rival", "first") and admits("first", "first")
    assert "belongs to the thing meter" in run("braid thing create other --certificate meter.pem", 4)
    for command in "revoke meter", "delete meter", "delete first":
        run(f"braid thing {command}")
        assert not (admits("meter", "meter") or admits("renewed", "meter") or admits("rival", "first"))
    run("braid thing create meter --certificate renewed.pem")
    run("braid thing ca delete factory")
    assert admits("renewed", "meter") and not admits("meter", "meter") and not admits("late", "late")


def an_import_can_be_repeated():
    new_ca("vendor", "Vendor")
    issue("vendor", "i-3", "AWS IoT Certificate")
    request(fleet, "i-4", "x")
    sheet = fleet.home / "things.csv"
    rows = 'Thing Name;Password;Certificate;CSR;Site\n'
    rows += 'i-1;"a;b";;;Süd\ni-2;;;;007\n;;;;\ni-3;;i-3.pem;;\ni-4;;;i-4.csr;\n'
    for text, error in (
        (rows + "i-1;;;;", "line 7: i-1 is in line 2 too"),
        (rows + "3,5E+14;;;;", "line 7: the name"),
        (rows.replace("Password", "Passwort"), "readable by all"),
    ):
        sheet.write_text(text)
        assert error in run("braid thing import things.csv", 2)
    # What an interrupted run leaves.
    (fleet.home / "i-2.importing").touch()
    (fleet.home / "i-2.key").touch()
    sheet.write_text(rows, encoding="utf-8-sig", newline="\r\n")
    assert "4 created" in run("braid thing import things.csv")
    assert log_in("i-1", "a;b").connack == "Success" and all(admits(name, name) for name in ("i-2", "i-3", "i-4"))
    run("braid thing revoke i-1 --only-password")
    sheet.write_text(rows.replace("007", "008"), encoding="utf-16")
    assert "0 created, 1 updated, 3 unchanged" in run("braid thing import things.csv")
    assert describe("i-1")["revoked"] and describe("i-2")["attributes"] == {"Site": "008"}
    sheet.write_text("User name,Password\nme@x.org,abc\n")
    run("braid thing import things.csv --policy all-topics")
    assert log_in("me@x.org", "abc").connack == "Success"
    key = "00112233445566778899aabbccddeeff"
    for column in "Pre-Shared Key", "Token", "PW":
        sheet.write_text(f"name,{column}\ni-5,{key}\n")
        assert "readable by all" in run("braid thing import things.csv", 2)
    sheet.write_text(f"name,PSK,Key\ni-5,{key},blue\n")
    run("braid thing import things.csv --public-column Key")
    assert describe("i-5")["attributes"] == {"Key": "blue"} and not (fleet.home / "i-5.pem").exists()
    assert key not in run("braid thing describe i-5") + run("braid thing list -o json")


def an_older_ca_gains_an_rsa_root():
    """Runs last."""
    run("braid thing create veteran")
    edit("authority", "devices", lambda ca: {part: first_block(ca[part]) for part in ("certificate", "key")})
    (fleet.home / "devices-ca.pem").write_text(first_block((fleet.home / "devices-ca.pem").read_text()))
    upgraded = Gateway(fleet).ready()
    (fleet.home / "roots.pem").write_text(run("braid thing ca roots"))
    check_rsa_chain(upgraded.mqtt, "roots.pem")
    run("braid thing create recruit")
    assert all(connects(fleet, upgraded.mqtt, name, name) for name in ("veteran", "recruit"))


def first_block(pem):
    return pem[: pem.index("-----BEGIN", 1)]


def edit(kind, name, change):
    tables = aws("dynamodb", f"http://127.0.0.1:{fleet.port}")
    item = tables.get_item(TableName=home(kind), Key=key(kind, name))["Item"]
    item.update(d={"S": json.dumps(change(json.loads(item["d"]["S"])))}, t={"S": "edited"})
    tables.put_item(TableName=home(kind), Item=item)


def rules_learn_the_thing_of_the_credential_whatever_a_device_claims():
    run("braid stream create origins")
    run("""braid rule create relay "SELECT * FROM 'relay/#'" --republish origin/relayed""")
    run("""braid rule create origins "SELECT *, thingname() AS thing FROM 'origin/#'" --stream origins""")
    run("braid thing create certified --policy all-topics")
    set_password("create", "worded", "word", "--policy all-topics")
    forged = {"thing": "victim"}

    def leave_will(client):
        client.will_set("origin/victim", json.dumps({**forged, "n": 4}), qos=1)

    certified = Device(fleet, "certified", gateway.mqtt, "victim", prepare=leave_will)
    equal(certified.publish("origin/victim", {**forged, "n": 0}), "Success")
    equal(certified.publish("relay/victim", {**forged, "n": 1}), "Success")
    equal(log_in("worded", "word", "victim.2").publish("origin/victim", {**forged, "n": 2}), "Success")
    anonymous = aws("iot-data", f"http://127.0.0.1:{gateway.http}")
    anonymous.publish(topic="origin/victim", qos=1, payload=json.dumps({**forged, "n": 3}))
    certified.drop()
    eventually("the will", lambda: len(fleet.records("origins")) == 5)
    things = {record["n"]: record["thing"] for record in fleet.records("origins")}
    equal(things, {0: "certified", 1: "certified", 2: "worded", 3: None, 4: "certified"})


def a_certificate_without_a_things_id_gives_a_namesake_no_policy():
    new_ca("former", "Former")
    issue("former", "heir-old", "heir")
    run("braid thing create heir --certificate heir-old.pem")
    [certificate] = describe("heir")["certificate_ids"]

    def as_in_c9a1787e(document):
        del document["thing_id"]
        return {**document, "policies": ["all-topics"]}

    edit("certificate", certificate, as_in_c9a1787e)
    equal(describe("heir")["certificate_policies"], ["all-topics"])
    run("braid thing delete heir")
    run("braid thing create heir")
    run("braid thing certify heir --certificate heir-old.pem")
    assert Device(fleet, "heir-old", gateway.mqtt, "heir").subscribe("#").is_failure


def a_deletion_leaves_the_session_of_another_thing():
    run("braid thing create old-line new-line --policy all-topics")
    for thing in "old-line", "new-line":
        device = Device(fleet, thing, gateway.mqtt, "line-1", v5=False, clean=False)
        device.subscribe("orders/line-1")
        device.close()
    equal(Device(fleet, "new-line", gateway.mqtt).publish("orders/line-1", "queued"), "Success")
    run("braid thing delete old-line")
    equal(Device(fleet, "new-line", gateway.mqtt, "line-1", v5=False, clean=False).next().payload, b"queued")


def settings(plain_port):
    return f'plain_mqtt_listen = "127.0.0.1:{plain_port}"\nanonymous_policy = "all-topics"\n'


TOGETHER = [
    tasmota_and_zigbee2mqtt_work_with_their_defaults,
    a_device_of_an_own_ca_registers_once,
    a_rotation_has_two_certificates_and_a_revocation_ends_all,
    an_import_can_be_repeated,
    many_devices_share_a_password,
    guesses_are_limited_but_a_stale_password_locks_nobody_out,
    the_plain_port_is_anonymous_only_on_request,
    a_device_needs_only_rsa,
    a_certificate_without_a_things_id_gives_a_namesake_no_policy,
    a_deletion_leaves_the_session_of_another_thing,
    rules_learn_the_thing_of_the_credential_whatever_a_device_claims,
]

with fleet.cleanup:
    fleet.start_dev("--no-gateway")
    plain = free_ports(1)
    gateway = Gateway(fleet, settings(plain))
    run("braid thing create first")
    gateway.ready()
    run_together(fleet, TOGETHER)
    an_older_ca_gains_an_rsa_root()
