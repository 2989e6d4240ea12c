"""Follows the procedures of docs/operate/. The last test fails if the pages have a step that no test has typed."""

import random
import re
import shutil

import pages
from cluster import wait_for
from counting import assert_once_and_in_order
from deployment import TYPED
from load import numbers
from manual import ROOT
from pages import find, steps

# Steps that are not typed here, by a part of "SECTION: COMMAND".
EXEMPT = {
    "sudo apt install": "the suite `package` installs the package; here, the programs are on the PATH",
    "braid dev": "it starts another cluster, without keys: test_guides.py and test_dev.py run it",
    "braid console": "the suite `browser` runs the console",
    "kubernetes.md": "the suite `kubernetes` installs and operates the chart",
    "platforms.md": "these commands build; the suites `package`, `arm64` and `install` run them",
    "worker.md": "cli/tests/it/resources/access.rs sets a worker up from this page",
    "production.md#5-": "test_guides.py runs the guide, and compares its output",
    "production.md#6-": "test_guides.py runs the guide, and compares its output",
    "second-site.md": "the suite `mirrors` has two sites, and runs these steps",
    "resharding.md#warm-throughput": "node/tests/kinesis/clients.py makes this call with boto3",
    "operations.md#watch": "it is a query for Prometheus",
    "braid stream delete braid-mqtt": "only devices from before feature level 11 have that stream",
    "security.md#tokens-of-an-openid-provider": "node/tests/kinesis/web_identity.py has a provider, and uses its tokens",
    "upgrade.md#from-": "these steps need an older release, which the suite `upgrade` has",
}

BACKUPS = "operations.md#back-up-and-restore"
NODES = "operations.md#add-nodes-take-nodes-out"
HEALTH = find("upgrade.md#2-upgrade-each-node", "cluster health")
DOCTOR = find("operations.md#diagnose", "braid doctor")


def groups_by_node(site):
    return {node["node"]: node["groups"] for node in site.ask("cluster status")["nodes"]}


def open_shards(site):
    return site.ask("stream describe clicks")["open_shards"]


def test_one_node_grows_into_three_and_all_are_exchanged(site):
    operator = site.operator
    site.found({" --node b=10.0.0.2 --node c=10.0.0.3": ""})
    site.wait_for_objects()
    new_zone = find("scaling.md#from-one-node-to-three", "--new-zone").text
    site.join(2, "b", new_zone)
    site.join(3, "c", new_zone)
    assert "braid cluster replicate" in operator.do(DOCTOR, exit_code=4)
    advice = operator.follow("scaling.md#from-one-node-to-three")
    operator.repeat(DOCTOR, "founds a second cluster", exit_code=4)
    site.nodes[1].replace_members(advice[advice.index("\n[[cluster]]") :])
    site.restart_each()
    assert "Any one node may fail" in operator.do(HEALTH)
    site.load.restart()

    site.join(4, "c")
    operator.follow("scaling.md#grow")
    assert groups_by_node(site)[4]
    drain, stop, remove = steps(NODES)
    operator.do(drain)
    site.nodes.pop(3).do(stop)
    operator.do(remove)
    assert not groups_by_node(site).get(3)
    site.load.assert_flowing()

    site.nodes.pop(1).crash()
    site.join(5, "a")
    operator.do(*steps("operations.md#replace-a-node"), {"OLD": 1, "NEW": 5})
    assert "Any one node may fail" in operator.do(HEALTH)
    site.restart_all_and_find_each_record_once()


def test_streams_are_changed_and_nodes_are_restarted(site):
    operator = site.operator
    site.found()
    operator.follow("operations.md#change-a-stream")
    operator.follow("scaling.md#move-a-shard")
    top, explain = steps("operations.md#a-shard-is-too-slow")
    operator.watch(top, "OF LIMIT")
    operator.do(explain)
    operator.repeat(find("operations.md#a-shard-is-too-slow", "--by-load"), "")
    operator.follow("resharding.md#splitting-and-merging-shards")
    assert open_shards(site) == 8
    operator.follow("resharding.md#by-load")
    operator.follow("scaling.md#the-balancer")
    operator.follow("keyed-state.md#keyed-state")
    operator.follow("operations.md#diagnose")

    for stop in steps("operations.md#stop"):
        site.nodes[2].do(stop)
        operator.repeat(DOCTOR, "Node 2 in zone b does not", exit_code=4)
        site.load.assert_flowing()
        site.nodes[2].enter("systemctl start braid")
        operator.do(HEALTH)
    operator.follow("upgrade.md#1-check-the-cluster")
    site.restart_each()
    operator.follow("upgrade.md#3-finalize")
    site.restart_all_and_find_each_record_once()


def replace_the_ca(site, give_certificates):
    section = "security.md#replace-the-ca"
    check = find(section, "braid cluster replace-ca orders")
    proceed = find(section, "orders --continue")
    shutil.copy(site.folder / "ca.pem", site.operator.directory / "old.pem")

    def distribute(next_step):
        for machine in site.nodes.values():
            machine.receive(site.folder / "ca.pem")
        site.operator.repeat(check, next_step)
        site.load.restart()

    site.operator.do(find(section, "orders --begin"))
    site.operator.do(proceed, exit_code=4)
    distribute("All nodes trust the new CA")
    site.operator.do(proceed)
    site.operator.do(proceed, exit_code=4)
    give_certificates()
    site.operator.repeat(check, "All nodes present")
    site.operator.do(proceed)
    distribute("All nodes trust and present only")
    assert "certificate" in site.operator.enter("braid stream list --ca old.pem --timeout 1s", exit_code=6)


def test_users_are_made_and_the_ca_and_the_clusters_key_are_replaced(site):
    operator = site.operator
    site.found()
    operator.follow("security.md#encrypted-streams")
    user, key, explain, revoke = steps("security.md#security")
    operator.do(user)
    operator.do(key)
    operator.do(explain, exit_code=4)
    operator.do(*steps("security.md#buckets-and-directories"))
    operator.follow("security.md#users")
    operator.enter("braid get clicks -n 1 --key-file reader.key")
    operator.enter("braid put clicks no --key-file reader.key", exit_code=4)
    operator.follow("security.md#accounts")
    shutil.copy(ROOT / "packaging/console-policy.json", operator.directory)
    operator.do(find("console.md#access", "user set"))
    viewer_key = operator.do(find("console.md#access", "key create"))

    replace_the_ca(site, lambda: [machine.receive(site.folder / "ca.key") for machine in site.nodes.values()])

    section = "security.md#rotate-the-clusters-key"
    begin, check = steps(section)
    proceed = find(section, "--continue").text

    def distribute(next_step):
        for machine in site.nodes.values():
            machine.receive(site.folder / "cluster.key")
        site.restart_each()
        return operator.repeat(check, next_step)

    operator.do(begin)
    operator.do(check, flags=proceed, exit_code=4)
    needs = distribute("still needed by")
    for old_key in ((operator.directory / "ann.key").read_text(), viewer_key):
        key_id = old_key.split(":")[0]
        assert key_id in needs
        operator.do(revoke, {"KEY_ID": key_id})
    operator.do(key)
    operator.repeat(check, "the old key can go")
    operator.do(check, flags=proceed)
    distribute("All nodes have only the key")
    operator.enter("braid get clicks -n 1 --key-file ann.key")

    tail, verify, tag = steps("security.md#the-audit-log")
    operator.do(verify)
    operator.do(tag)
    operator.watch(tail, "ann")
    site.restart_all_and_find_each_record_once()


def test_nodes_without_the_cas_key_get_certificates_and_one_fails(site):
    operator = site.operator
    section = "security.md#certificates-renew-themselves"
    add, renew = steps(section)
    site.found(flags=find(section, "--keep-ca-key").text.removeprefix("braid cluster init"))

    def certify(command):
        operator.do(command)
        for node, machine in site.nodes.items():
            for name in ("node.key", "node.pem"):
                machine.receive(site.folder / f"node-{node}" / name)

    certify(renew)
    health, doctor, stop = steps("node-failure.md#a-node-fails")
    operator.do(health)
    site.nodes.pop(3).crash()
    advice = operator.repeat(doctor, "Node 3 in zone c does not", exit_code=4)
    assert "can't be stopped now" in operator.do(stop, exit_code=4)
    operator.do(add, {"eu-1a": "c"})
    machine = site.install(4)
    machine.enter("systemctl start braid")
    site.wait_until_ready(machine)
    site.give_addresses()
    replace, health = steps("node-failure.md#its-disk-is-lost")
    assert replace.text in advice
    operator.do(replace)
    operator.repeat(health, "Any one node may fail")

    replace_the_ca(site, lambda: certify(find("security.md#replace-the-ca", "certify")))
    site.restart_all_and_find_each_record_once()


def assert_restored(stored, acknowledged):
    """A backup has what was acknowledged before it began, and may have later records."""
    assert len(set(stored)) == len(stored)
    assert_once_and_in_order([number for number in stored if number < acknowledged], range(acknowledged))


def restore(old, new, location):
    new.init()
    for node in (1, 2, 3):
        shutil.copy(old.folder / "cluster.key", new.folder / f"node-{node}")
        new.install(node)
    first, *others = new.nodes.values()
    printed = first.do(find(BACKUPS, "braid restore /"), {"/mnt/backups/braid": location})
    command = re.search(r"^  (braid restore .*)", printed, re.MULTILINE)[1]
    for machine in others:
        machine.enter(command.replace("…", "/etc/braid/node.toml"))
    new.start()
    new.load.sent = old.load.sent


def test_a_backup_is_restored_in_a_drill_and_for_real(site, new_site, bucket, tmp_path):
    operator = site.operator
    site.found()
    old_id = site.ask("cluster status")["cluster_id"]
    purge = find("tiered-storage.md#turn-it-off", "storage purge")
    operator.follow("security.md#encrypted-streams")
    site.wait_for_objects()
    wait_for(
        "the cluster has made a claim", lambda: any(found.key.endswith("claim") for found in bucket.objects(old_id))
    )
    # It watches the bucket for a minute.
    site.nodes[1].begin(purge, {"CLUSTER_ID": old_id}, "--yes")

    acknowledged = site.load.assert_flowing()
    operator.follow("production.md#7-back-up")
    for step in steps("production.md#8-practice-a-restore"):
        if step.text.startswith("braid restore"):
            setting = find(step.section, "object_store").text.replace("DIR", f"{operator.directory}/drill/bucket")
            operator.enter(f"mkdir drill/bucket && sed -i '1i {setting}' drill/node-1/node.toml")
        if step.text.startswith("braid get"):
            assert_restored(numbers(operator.repeat(step, "number")), acknowledged)
        else:
            operator.do(step)

    acknowledged = site.load.assert_flowing()
    (operator.directory / "s3.key").write_text(bucket.KEY)
    for words in ("braid backup create /mnt", "braid backup verify /mnt", "braid backup create s3:"):
        operator.do(find(BACKUPS, words))
    verify = find("verify.md#after-a-release-that-erased-records", "braid backup verify")
    assert "lacks records" not in operator.do(verify, flags="/mnt/backups/braid")
    assert "is running" in site.nodes[1].finish(exit_code=4)
    site.restart_all_and_find_each_record_once()
    site.stop()

    restore(site, new_site, tmp_path / "braid")
    new_site.nodes[1].begin(purge, {"CLUSTER_ID": old_id}, "--yes")
    assert_restored(numbers(new_site.braid("get clicks --lines")), acknowledged)
    # The import runs again, and sends what was written after the backup.
    new_site.load.start()
    create = find(BACKUPS, "braid backup create /mnt")
    new_site.operator.do(create, exit_code=4)
    new_site.operator.do(create, {"/mnt/backups/braid": tmp_path / "new"})
    new_site.nodes[1].finish()
    assert not bucket.objects(old_id)
    new_site.restart_all_and_find_each_record_once()


def test_surviving_disks_are_salvaged(site, new_site, tmp_path):
    site.found()
    site.wait_for_objects()
    site.load.stop()
    site.nodes[2].crash()
    site.nodes[3].crash()
    site.operator.repeat(*steps("operations.md#a-lost-quorum"), "NOW", exit_code=4)
    site.nodes[1].enter("systemctl stop braid")
    settings = find("tiered-storage.md#turn-it-on", "object_store = ").text
    flags = re.sub(r"(\w+) = (.*)\n", lambda line: f"--{line[1].replace('_', '-')} {line[2]} ", settings)
    disks = {"/mnt/node-1": site.nodes[1].data, "/mnt/node-4": site.nodes[2].data}
    site.nodes[1].do(*steps("salvage.md#salvage-surviving-disks"), disks, flags)
    restore(site, new_site, tmp_path / "salvaged")
    new_site.load.assert_stored()
    new_site.load.start()
    new_site.restart_all_and_find_each_record_once()


def test_a_lost_object_is_repaired_or_given_up_and_tiering_is_turned_off(site, bucket):
    operator = site.operator
    site.found()
    create, show = steps("tiered-storage.md#tiered-storage")[1:]
    operator.do(create, {"clicks": "orders", "1h": "0s"})
    # This record makes its object the largest.
    record = random.randbytes(200_000).hex()
    (operator.directory / "record").write_text(record)
    operator.enter("braid put orders --file record")
    wait_for("it is evicted", lambda: site.ask("stream describe orders")["storage"]["local_bytes"] == 0)
    assert "orders" in operator.do(show)
    operator.follow("tiered-storage.md#watch")
    backup = find(BACKUPS, "braid backup create /mnt")
    operator.do(backup)
    check = steps("tiered-storage.md#watch")[0]
    repair, accept = steps("tiered-storage.md#a-lost-object")
    lost = max(bucket.objects(site.ask("cluster status")["cluster_id"]), key=lambda found: found.size)

    lost.delete()
    assert "stream orders" in operator.do(check, exit_code=1)
    operator.enter("braid get orders", exit_code=1)
    operator.repeat(DOCTOR, "orders", exit_code=4)
    operator.do(backup, {"/mnt/backups/braid": "second"}, exit_code=1)
    site.load.assert_flowing()
    assert "put back 1 object" in site.nodes[1].do(repair)
    operator.do(check)
    operator.do(backup, {"/mnt/backups/braid": "second"})

    lost.delete()
    operator.enter("braid put orders later")
    operator.do(accept, exit_code=4)
    operator.do(accept, flags="--yes")
    assert site.braid("get orders --lines") == "later\n"
    operator.do(backup, {"/mnt/backups/braid": "third"})
    site.nodes[1].do(repair)
    assert sorted(site.braid("get orders --lines").split(), key=len) == ["later", record]

    site.wait_for_objects()
    assert "Keep object_store" in operator.do(find("tiered-storage.md#turn-it-off", "storage off"))
    site.restart_all_and_find_each_record_once()
    assert site.ask("cluster storage")["disabled"]
    assert "is on" in operator.do(find("tiered-storage.md#turn-it-off", "storage on"))


def test_each_step_of_the_pages_was_typed_or_is_exempt():
    untyped = [str(code) for code in pages.ALL if code.is_step and code not in TYPED]
    assert [step for step in untyped if not any(words in step for words in EXEMPT)] == []
    assert [words for words in EXEMPT if not any(words in step for step in untyped)] == [], "these exempt nothing"
