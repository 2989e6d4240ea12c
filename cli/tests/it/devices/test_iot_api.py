"""boto3's `iot` client manages the registry, and `iot-data` reads retained messages."""

import json
from unittest import TestCase

from botocore.exceptions import ClientError
from fleet import Device, Fleet, Gateway, eventually
from logins import aws, connects, request, run_together

fleet = Fleet()
run, equal = fleet.run, TestCase().assertEqual
ROLE = "arn:aws:iam::000000000000:role/iot"
SETTINGS = """anonymous_policy = "all-topics"
keys = [
  { key_file = "admin.key", policy = "all-topics", manages_registry = true },
  { key_file = "backend.key", policy = "all-topics" },
  { key_file = "star.key", policy = "star" },
]"""


def refused(error, call, **parameters):
    with TestCase().assertRaisesRegex(ClientError, error):
        call(**parameters)


def policy(*statements):
    return json.dumps({"Statement": [dict(zip(("Effect", "Action", "Resource"), each)) for each in statements]})


def pages(client, call, key, **parameters):
    paged = client.get_paginator(call).paginate(**parameters, PaginationConfig={"PageSize": 1})
    return [item for page in paged for item in page[key]]


def signed(service, key, **more):
    return aws(service, f"https://localhost:{gateway.https}", f"{key}:secret-of-{key}", fleet.ca, **more)


def things_are_managed():
    for name in "t:1", "t:1", "t:2":
        iot.create_thing(thingName=name, attributePayload={"attributes": {"site": "north"}})
    refused("ResourceAlreadyExists", iot.create_thing, thingName="t:1")
    refused("thingTypeName is not supported", iot.create_thing, thingName="t:3", thingTypeName="x")
    refused("expectedVersion is not supported", iot.delete_thing, thingName="t:1", expectedVersion=1)
    refused("not supported", iot.list_jobs)
    found = pages(iot, "list_things", "things", attributeName="site", attributeValue="north")
    equal([thing["thingName"] for thing in found], ["t:1", "t:2"])
    for merge, expected in (True, {"site": "north", "a": "1"}), (False, {"a": "1"}):
        iot.update_thing(thingName="t:1", attributePayload={"attributes": {"a": "1"}, "merge": merge})
        equal(iot.describe_thing(thingName="t:1")["attributes"], expected)
    iot.delete_thing(thingName="t:1")
    refused("ResourceNotFound", iot.describe_thing, thingName="t:1")


def a_certificate_connects_while_it_is_active_and_attached():
    made = iot.create_keys_and_certificate(setAsActive=True)
    arn, by_id = made["certificateArn"], {"certificateId": made["certificateId"]}
    (fleet.home / "pump.pem").write_text(made["certificatePem"])
    (fleet.home / "pump.key").write_text(made["keyPair"]["PrivateKey"])
    assert not connects(fleet, gateway.mqtt, "pump", "pump")
    iot.attach_thing_principal(thingName="pump", principal=arn)
    assert not connects(fleet, gateway.mqtt, "pump", "pump")
    iot.attach_policy(policyName="all-topics", target=arn)
    pump = Device(fleet, "pump", gateway.mqtt)
    equal(pump.publish("any"), "Success")
    equal(iot.list_thing_principals(thingName="pump")["principals"], [arn])
    equal(iot.list_principal_things(principal=arn)["things"], ["pump"])
    assert arn in [each["certificateArn"] for each in pages(iot, "list_certificates", "certificates")]
    refused("CertificateState", iot.delete_certificate, **by_id)
    refused("detach it first", iot.delete_thing, thingName="pump")
    iot.update_certificate(**by_id, newStatus="REVOKED")
    pump.ended()
    assert not connects(fleet, gateway.mqtt, "pump", "pump")
    refused("CertificateState", iot.update_certificate, **by_id, newStatus="ACTIVE")
    refused("DeleteConflict", iot.delete_certificate, **by_id, forceDelete=True)
    iot.detach_thing_principal(thingName="pump", principal=arn)
    iot.delete_certificate(**by_id, forceDelete=True)
    iot.register_certificate_without_ca(certificatePem=made["certificatePem"])
    equal(iot.describe_certificate(**by_id)["certificateDescription"]["status"], "INACTIVE")


def policies_of_a_certificate_apply_together():
    request(fleet, "valve", "serial-7")
    csr = (fleet.home / "valve.csr").read_text()
    made = iot.create_certificate_from_csr(certificateSigningRequest=csr, setAsActive=True)
    (fleet.home / "valve.pem").write_text(made["certificatePem"])
    arn, own = made["certificateArn"], "arn:aws:iot:*:*:topic/${iot:Certificate.Subject.CommonName}"
    iot.create_thing(thingName="valve")
    iot.attach_thing_principal(thingName="valve", principal=arn)
    iot.create_policy(policyName="p", policyDocument=policy(("Allow", "iot:Connect", "*")))
    refused("ResourceAlreadyExists", iot.create_policy, policyName="p", policyDocument="{}")
    refused("MalformedPolicy", iot.create_policy, policyName="q", policyDocument="{}")
    for name in "p", "all-topics":
        iot.attach_policy(policyName=name, target=arn)
    equal(len(pages(iot, "list_attached_policies", "policies", target=arn)), 2)
    valve = Device(fleet, "valve", gateway.mqtt)
    iot.create_policy_version(policyName="p", policyDocument=policy(("Deny", "iot:Publish", own)), setAsDefault=True)
    equal(iot.get_policy(policyName="p")["defaultVersionId"], "2")
    equal([valve.publish("serial-7"), valve.publish("valve")], ["Not authorized", "Success"])
    refused("DeleteConflict", iot.delete_policy, policyName="p")
    built_in = json.loads(iot.get_policy(policyName="all-topics")["policyDocument"])
    equal(built_in["Statement"], [{"Effect": "Allow", "Action": "iot:*", "Resource": "*"}])
    equal(len(iot.list_policy_versions(policyName="all-topics")["policyVersions"]), 1)
    refused("built in", iot.delete_policy, policyName="all-topics")
    run("braid thing revoke valve")
    valve.ended()
    iot.detach_policy(policyName="p", target=arn)
    iot.delete_policy(policyName="p")


def rules_are_applied_or_refused():
    run("braid stream create hot")
    action = {"kinesis": {"roleArn": ROLE, "streamName": "hot", "partitionKey": "k"}}
    rule = {"sql": "SELECT n FROM 'hot'", "actions": [action], "description": "warm"}
    for error, change in (
        ("SqlParse", {"sql": "SELECT"}),
        ("must be 2016", {"awsIotSqlVersion": "2015-10-08"}),
        ("lambda is not supported", {"actions": [{"lambda": {"functionArn": "f"}}]}),
        ("set qos to 1", {"errorAction": {"republish": {"roleArn": ROLE, "topic": "t", "qos": 0}}}),
        ("InvalidRequest.*missing", {"actions": [{"firehose": {"roleArn": ROLE, "deliveryStreamName": "missing"}}]}),
    ):
        refused(error, iot.create_topic_rule, ruleName="hot", topicRulePayload=rule | change)
    refused("tags is not supported", iot.create_topic_rule, ruleName="hot", topicRulePayload=rule, tags="a=b")
    iot.create_topic_rule(ruleName="hot", topicRulePayload=rule)
    for n, switch in enumerate((iot.disable_topic_rule, iot.enable_topic_rule)):
        switch(ruleName="hot")
        data.publish(topic="hot", qos=1, payload=json.dumps({"n": n}))
        equal([each["ruleDisabled"] for each in pages(iot, "list_topic_rules", "rules")], [n == 0])
    equal(fleet.records("hot"), [{"n": 1}])
    assert rule.items() <= iot.get_topic_rule(ruleName="hot")["rule"].items()
    run("""braid rule create hot "SELECT * FROM 'a'" --republish b --replace""")
    equal(iot.get_topic_rule(ruleName="hot")["rule"]["actions"][0]["republish"]["topic"], "b")
    iot.delete_topic_rule(ruleName="hot")
    refused("ResourceNotFound", iot.replace_topic_rule, ruleName="hot", topicRulePayload=rule)


def a_firehose_action_appends_to_the_deliverys_stream():
    run("braid stream create clicks")
    run("braid delivery create lake --stream clicks --to http://127.0.0.1:1/lake")
    action = {"firehose": {"roleArn": ROLE, "deliveryStreamName": "lake"}}
    iot.create_topic_rule(ruleName="lake", topicRulePayload={"sql": "SELECT n FROM 'lake'", "actions": [action]})
    data.publish(topic="lake", qos=1, payload='{"n": 7}')
    equal(fleet.records("clicks"), [{"n": 7}])
    equal(iot.get_topic_rule(ruleName="lake")["rule"]["actions"], [action])


def no_policy_grants_the_registry():
    run("braid thing create app --policy all-topics")
    device = signed("iot", "x", certificate=fleet.files("app"))
    anonymous = aws("iot", f"http://127.0.0.1:{gateway.http}")
    for client in signed("iot", "backend"), signed("iot", "star"), device, anonymous:
        refused("manages_registry", client.list_things)
        refused("manages_registry", client.create_thing, thingName="x")


def retained_messages_are_read():
    for topic in "a/b c", "a/b c/d", "secret":
        data.publish(topic=topic, qos=1, retain=True, payload=b"\xff" + topic.encode())
    star = signed("iot-data", "star")
    equal(star.get_retained_message(topic="a/b c")["payload"], b"\xffa/b c")
    equal([each["topic"] for each in pages(star, "list_retained_messages", "retainedTopics")], ["a/b c", "a/b c/d"])
    assert star.get_retained_message(topic="a/b c")["lastModifiedTime"] > 10**12
    for error, topic in ("Forbidden", "secret"), ("ResourceNotFound", "a"), ("wildcard", "a/#"):
        refused(error, star.get_retained_message, topic=topic)


TOGETHER = [
    things_are_managed,
    a_certificate_connects_while_it_is_active_and_attached,
    policies_of_a_certificate_apply_together,
    rules_are_applied_or_refused,
    no_policy_grants_the_registry,
    retained_messages_are_read,
]

with fleet.cleanup:
    fleet.start_dev()
    log = fleet.home / "braid-data/gateway.log"
    eventually("the HTTP port", lambda: log.exists() and "http_listen" in log.read_text())
    # The first call to a development cluster creates its registry.
    aws("iot", f"http://127.0.0.1:{fleet.port + 7}").create_thing(thingName="pump")
    (fleet.home / "devices-ca.pem").write_text(run("braid thing ca roots"))
    for key in "admin", "backend", "star":
        (fleet.home / f"{key}.key").write_text(f"{key}:secret-of-{key}")
    gateway = Gateway(fleet, SETTINGS).ready()
    iot, data = signed("iot", "admin"), signed("iot-data", "backend")
    hidden = ("Deny", "iot:Receive", "arn:aws:iot:*:*:topic/secret")
    iot.create_policy(policyName="star", policyDocument=policy(("Allow", "iot:*", "*"), hidden))
    run_together(fleet, TOGETHER)
    # Alone, because another scenario lists the rules.
    a_firehose_action_appends_to_the_deliverys_stream()
