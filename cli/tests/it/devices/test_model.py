"""Random changes of the registry, against a real gateway. Each way in must agree with a small model of who may do what.

`test_model.py SEED STEPS` runs another sequence.
"""

import itertools
import json
import random
import sys
from collections import Counter
from dataclasses import dataclass, field

from fleet import Device, Fleet, eventually
from jobs import describe
from logins import aws
from lwm2m import find_ports, start_gateway
from ways import Probes, documented

WAYS = documented()
ACTIONS = sorted({row.action for row in WAYS.values()})
NAMES = "ann", "bob"
LWM2M = "register", "send values"
CERTIFICATES_MAX = 2


@dataclass
class Policy:
    name: str
    allows: set
    denies: set


@dataclass(eq=False)
class Thing:
    """One incarnation of a name."""

    name: str
    policy: Policy | None = None
    credentials: list = field(default_factory=list)
    job: str | None = None
    has_session: bool = False


@dataclass(eq=False)
class Credential:
    thing: Thing
    files: str | None = None  # None: LwM2M
    aws_id: str | None = None
    attached: list | None = None
    is_active: bool = True
    urls: dict = field(default_factory=dict)
    connection: Device | None = None

    def is_valid(self):
        return self.is_active and self in self.thing.credentials

    def may(self, way, target):
        if way == "log in":
            return self.may("connect", self.thing.name)
        action, needs_allow = WAYS[way]
        is_own = target == self.thing.name
        policies = [policy for policy in (self.thing.policy, *(self.attached or ())) if policy]
        if not self.is_valid() or any(action in policy.denies for policy in policies):
            return False
        if not needs_allow:
            return True
        if "Job" in action and not is_own:
            return False
        if self.thing.policy is None and self.attached is None:
            return is_own and way != "list retained messages"
        return any(action in policy.allows for policy in policies)


class Run:
    def __init__(self, fleet, seed):
        self.fleet, self.random, self.numbers = fleet, random.Random(seed), itertools.count()
        self.things, self.credentials, self.seen = {}, [], Counter()
        fleet.start_dev("--no-gateway", "--no-worker")
        fleet.run("braid thing create first")
        self.gateway = start_gateway(fleet, settings='http_manages_registry = true\nanonymous_policy = "all-topics"\n')
        self.iot = aws("iot", f"http://127.0.0.1:{self.gateway.http}")
        (fleet.home / "update.bin").write_text("update")

    def new_policy(self):
        allows = {action for action in ACTIONS if self.random.random() < 0.8} | {"ListRetainedMessages"}
        policy = Policy(f"p{next(self.numbers)}", allows, set(self.random.sample(ACTIONS, 2)))
        statements = [
            {"Effect": effect, "Action": [f"iot:{action}" for action in sorted(actions)], "Resource": "*"}
            for effect, actions in (("Allow", policy.allows), ("Deny", policy.denies))
        ]
        self.iot.create_policy(policyName=policy.name, policyDocument=json.dumps({"Statement": statements}))
        return policy

    def admit(self, thing, **credential):
        thing.credentials.append(Credential(thing, **credential))
        self.credentials.append(thing.credentials[-1])

    def create(self, name):
        """With a new key, or with the certificate that the API had attached to a deleted thing."""
        thing = self.things[name] = Thing(name)
        in_use = {each.files for each in self.credentials if each.thing in self.things.values() or not each.is_active}
        spare = [each for each in self.credentials if each.aws_id and each.files not in in_use]
        if spare and self.random.random() < 0.7:
            old = spare[-1]
            self.fleet.run(f"braid thing create {name} --certificate {old.files}.pem")
            self.admit(thing, files=old.files, aws_id=old.aws_id)
        else:
            self.fleet.run(f"braid thing create {name} --dir {(number := next(self.numbers))}")
            self.admit(thing, files=f"{number}/{name}")

    def certify(self, thing):
        keeps_old = self.has_room(thing) and self.random.random() < 0.5
        self.fleet.run(
            f"braid thing certify {thing.name} --dir {(number := next(self.numbers))} {'--keep-old' * keeps_old}"
        )
        thing.credentials = [each for each in thing.credentials if keeps_old or not each.files]
        self.admit(thing, files=f"{number}/{thing.name}")

    def has_room(self, thing):
        return sum(bool(each.files) for each in thing.credentials) < CERTIFICATES_MAX

    def attach(self, thing):
        if not self.has_room(thing):
            self.revoke(thing)
        made, files = self.iot.create_keys_and_certificate(setAsActive=True), f"api-{next(self.numbers)}"
        (self.fleet.home / f"{files}.pem").write_text(made["certificatePem"])
        (self.fleet.home / f"{files}.key").write_text(made["keyPair"]["PrivateKey"])
        self.iot.attach_thing_principal(thingName=thing.name, principal=made["certificateArn"])
        policy = self.new_policy()
        self.iot.attach_policy(policyName=policy.name, target=made["certificateArn"])
        self.admit(thing, files=files, aws_id=made["certificateId"], attached=[policy])

    def set_policy(self, thing):
        thing.policy = self.new_policy() if self.random.random() < 0.7 else None
        self.fleet.run(
            f"braid thing update {thing.name} {f'--policy {thing.policy.name}' if thing.policy else '--own-topics'}"
        )

    def allow_lwm2m(self, thing):
        if all(each.files for each in thing.credentials):
            self.fleet.run(f"braid thing update {thing.name} --plain-lwm2m")
            self.admit(thing)

    def revoke(self, thing):
        self.fleet.run(f"braid thing revoke {thing.name}")
        thing.credentials = []

    def revoke_by_api(self, thing):
        for credential in [each for each in thing.credentials if each.aws_id and each.is_active][:1]:
            self.iot.update_certificate(certificateId=credential.aws_id, newStatus="REVOKED")
            credential.is_active = False

    def delete(self, thing):
        self.fleet.run(f"braid thing delete {thing.name} --yes")
        thing.credentials, thing.job = [], None
        del self.things[thing.name]

    def give_job(self, thing):
        if not any(each.is_valid() for each in thing.credentials):
            return
        if thing.job:
            self.fleet.run(f"braid job cancel {thing.job} --force")
        thing.job = f"job-{next(self.numbers)}"
        self.fleet.run(f"braid job create {thing.job} --thing {thing.name} --file update.bin")
        eventually("the execution", lambda: describe(self.fleet, thing.job)["progress"]["queued"])

    def connect(self, thing):
        """With a persistent session, which only this incarnation may find again."""
        for credential in [each for each in thing.credentials if each.files and each.may("log in", thing.name)][:1]:
            device = Device(
                self.fleet, credential.files, self.gateway.mqtt, f"{thing.name}.kept", v5=False, clean=False
            )
            assert (device.connack, device.session_present) == ("Success", thing.has_session), device.connack
            credential.connection, thing.has_session = device, True

    def restart(self, _thing):
        self.gateway.stop()
        self.gateway.start()
        find_ports(self.gateway.ready())

    def step(self):
        name = self.random.choice(NAMES)
        if name not in self.things:
            print("create", name, flush=True)
            return self.create(name)
        changes = [self.certify, self.attach, self.set_policy, self.allow_lwm2m, self.give_job, self.connect] * 2
        change = self.random.choice([*changes, self.revoke, self.revoke_by_api, self.delete, self.delete, self.restart])
        print(change.__name__, name, flush=True)
        return change(self.things[name])

    def compare(self, way, found, expected, credential):
        assert found == expected, f"{way}: the gateway says {found} to {credential}"
        self.seen[way, found] += 1

    def probes(self, credential, target):
        return Probes(self.fleet, self.gateway, credential.files, credential.thing.name, target)

    def holder(self, credential):
        """Who has the same secret now: a certificate may have moved to a new thing, and plain LwM2M has only a name."""
        same = [each for each in self.credentials if each.files == credential.files]
        return [each for each in same if each.files or each.thing.name == credential.thing.name][-1]

    def check_ways(self):
        for way in sorted(WAYS.keys() - {"download a file"}):
            usable = [each for each in self.credentials if bool(each.files) != (way in LWM2M)]
            valid = [each for each in usable if each.is_valid()]
            if not usable:
                continue
            credential = self.holder(self.random.choice(valid if valid and self.random.random() < 0.8 else usable))
            target = self.random.choice([credential.thing.name, *self.things])
            passes, probe = self.probes(credential, target).all()[way]
            expected = all(credential.may(each, target) for each in (way, *passes))
            self.compare(way, probe(), expected, credential)

    def check_what_was_handed_out(self):
        """Connections, jobs and URLs."""
        for credential in filter(lambda each: each.files, self.credentials):
            thing, probes = credential.thing, self.probes(credential, credential.thing.name)
            if credential.connection and not credential.is_valid():
                credential.connection.ended()
                credential.connection = None
            if credential.may("list jobs", thing.name):
                assert probes.jobs() == [thing.job] * bool(thing.job), credential
            if thing.job and credential.may("describe a job", thing.name):
                credential.urls.setdefault(thing.job, probes.file_url())
            for job, url in credential.urls.items():
                expected = job == thing.job and credential.may("download a file", thing.name)
                self.compare("download a file", probes.downloads(url), expected, credential)


def main(seed=1, steps=100):
    fleet = Fleet()
    with fleet.cleanup:
        run = Run(fleet, seed)
        for _ in range(steps):
            run.step()
            run.check_ways()
            run.check_what_was_handed_out()
        unseen = [(way, found) for way in WAYS for found in (True, False) if not run.seen[way, found]]
        assert not unseen, f"the sequence never had {unseen}"
        print(run.seen.total(), "answers agree")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
