"""A mirror claims no more than it has: in its lag, and in what a promotion reports."""

import json
import signal
import subprocess
import time

from cluster import BOUND_S, wait_for
from counting import stored, write
from links import Link
from manual import ROOT
from sites import Site, count, wait_until_mirrored


def test_a_planned_promotion_takes_a_stream_that_was_just_created(first, second):
    first.create("shop-1")
    second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "shop-*")
    wait_for("the mirror is complete", lambda: second.status("dr")["complete_ms"])
    write(first.create("shop-2"), range(100))
    assert "2 streams" in second.run("mirror", "promote", "dr")
    assert count(second.stream("shop-2")) == 100
    assert first.json("stream", "describe", "shop-2")["read_only"]
    assert "No mirror updates 2 read-only streams" in first.run("doctor")


def test_the_doctor_takes_no_copy_for_abandoned_because_its_key_is_denied_the_mirror(tmp_path, first, orders):
    policy = (ROOT / "packaging/console-policy.json").read_text()
    with Site(tmp_path / "b", secured=True) as second:
        second.start_worker()
        second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "orders")
        wait_for("the mirror is complete", lambda: second.status("dr")["complete_ms"])
        second.run("mirror", "pause", "dr")

        seen = second.attempt("doctor", key_file=second.create_key("viewer", policy)).stdout
        assert "Mirror dr" in seen and "No mirror updates" not in seen and "braid:List" not in seen
        denied = second.create_key("denied", policy.replace('"braid:ListMirrors",', ""))
        seen = second.attempt("doctor", key_file=denied).stdout
        assert "braid:ListMirrors" in seen and "No mirror updates" not in seen


def test_a_planned_promotion_changes_nothing_while_a_copy_has_no_source(first, second):
    kept, deleted = first.create("shop-1"), first.create("shop-2")
    second.run("mirror", "create", "dr", "--from", first.endpoints[0], "--stream", "shop-*")
    for stream in (kept, deleted):
        wait_until_mirrored(stream, second.stream(stream.name))
    deleted.delete()
    refusal = second.refused("mirror", "promote", "dr")
    assert "the source was deleted" in refusal or "its source has only 1" in refusal
    assert not first.json("stream", "describe", "shop-1")["read_only"]


def test_a_promotion_takes_no_copy_of_another_mirror(first, second, orders, mirror):
    second.run("mirror", "create", "all", "--from", first.endpoints[0], "--stream", "*", "--no-wait")
    wait_until_mirrored(orders, mirror)
    assert "both select stream orders" in second.refused("mirror", "promote", "all", "--force")
    assert second.json("stream", "describe", "orders")["read_only"]


def test_a_forced_promotion_reports_no_time_for_a_stream_that_the_report_did_not_cover(first, second, link, mirror):
    wait_for("the mirror is complete", lambda: second.status("dr")["complete_ms"])
    late = first.create("late")
    write(late, range(100))
    written_ms = time.time() * 1_000
    wait_for("the report is newer than those records", lambda: second.status("dr")["complete_ms"] > written_ms)
    second.run("mirror", "update", "dr", "--stream", "late", "--no-wait")
    wait_for("the copy exists", lambda: "late" in [stream.name for stream in second.connection.streams()])
    link.cut()
    shards = [
        shard for shard in second.json("mirror", "promote", "dr", "--force")["shards"] if shard["stream"] == "late"
    ]
    is_claimed = all((shard["complete_ms"] or 0) > written_ms for shard in shards)
    assert count(second.stream("late")) == 100 or not is_claimed


def test_a_promotion_over_a_cut_link_is_not_stored(second, link, orders, mirror):
    wait_for("the mirror is complete", lambda: second.status("dr")["complete_ms"])
    with link.down():
        assert "can't be promoted" in second.refused("mirror", "promote", "dr")
    write(orders, range(10))
    wait_until_mirrored(orders, mirror)
    assert not second.status("dr")["promoting"]


def test_an_abandoned_promotion_expires_and_one_that_was_overtaken_fails(tmp_path, second, mirror_policy):
    policy = json.loads(mirror_policy)
    policy["Statement"] = [statement for statement in policy["Statement"] if statement["Sid"] != "PlannedPromotion"]
    with Site(tmp_path / "a", secured=True) as first:
        orders, key = first.create("orders"), first.create_key("mirror", json.dumps(policy))
        source = ("--from", first.endpoints[0], "--remote-ca", first.credentials["ca"], "--remote-key-file", key)
        second.run("mirror", "create", "dr", "--stream", "orders", *source)
        assert "braid:SwitchMirror" in second.refused("mirror", "promote", "dr")
        second.wait_until_stopped("mirror", "dr", "the promotion has expired")
        findings = second.findings()
        assert "The promotion of mirror dr has expired" in findings and '"braid mirror promote dr"' not in findings
        first.create_key("mirror", mirror_policy)
        write(orders, range(100))
        wait_until_mirrored(orders, second.stream("orders"))
        assert not first.json("stream", "describe", "orders")["read_only"]

        second.kill_worker()
        before = second.status("dr")["spec"]
        command = second.command("mirror", "promote", "dr")
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as promote:
            wait_for("the promotion is renewed", lambda: second.status("dr")["spec"] != before)
            promote.send_signal(signal.SIGSTOP)
            second.run("mirror", "promote", "--force", "--stream", "orders")
            promote.send_signal(signal.SIGCONT)
            assert "promoted by force" in promote.communicate(timeout=BOUND_S)[1]
        assert promote.returncode == 1

        second.run("stream", "delete", "orders", "--yes")
        wait_for("the mirror no longer counts as promoted", lambda: second.status("dr")["state"] == "ended")
        assert "stream orders was deleted" in second.findings()


def test_the_mirror_of_a_stale_copy_lags(tmp_path, first, second, link, orders, mirror):
    with Site(tmp_path / "third") as third:
        third.start_worker()
        write(orders, range(100))
        wait_until_mirrored(orders, mirror)
        third.run("mirror", "create", "chained", "--from", second.endpoints[0], "--stream", "orders")
        wait_until_mirrored(orders, third.stream("orders"))
        link.cut()
        cut_ms = time.time() * 1_000
        write(orders, range(100, 200))
        wait_for("the lag grows", lambda: third.status("chained")["lag_seconds"] > 3)
        assert third.status("chained")["complete_ms"] < cut_ms


def test_a_mistaken_export_fences_nothing(tmp_path, first, second, orders, mirror):
    wait_until_mirrored(orders, mirror)
    fence = ("mirror", "fence", "orders", "--from", second.endpoints[0], "--export", tmp_path / "tail.jsonl")
    assert "--remote-ca" in first.refused(*fence, "--remote-ca", tmp_path / "missing.pem")
    assert "still a mirror" in first.refused(*fence)
    write(orders, range(10))
    assert sorted(stored(orders)) == list(range(10))

    second.create("unrelated")
    first.create("unrelated")
    assert "never a mirror" in first.refused("mirror", "fence", "unrelated", *fence[3:])
    assert not first.json("stream", "describe", "unrelated")["read_only"]


def test_a_mirror_has_the_rights_of_its_own_creator(tmp_path, first):
    def policy(*actions):
        allow = {"Effect": "Allow", "Action": actions, "Resource": "*"}
        return json.dumps({"Version": "2012-10-17", "Statement": [allow]})

    with Site(tmp_path / "b", secured=True) as second, Site(tmp_path / "rogue") as rogue, Link(first) as link:
        second.start_worker()
        write(rogue.create("shop-9"), range(10))
        write(first.create("shop-1"), range(10))
        low = second.create_key("low", policy("braid:CreateMirror", "braid:DescribeMirror"))
        second.run("mirror", "create", "own", "--from", rogue.endpoints[0], "--stream", "shop-9", key_file=low)

        # The rights that docs/operate/second-site.md lists.
        actions = ["braid:*Mirror*", "braid:DescribeConsumerGroups", "kinesis:ListStreams"]
        key = second.create_key("operator", policy(*actions, "kinesis:CreateStream", "kinesis:PutRecords"))
        second.run("mirror", "create", "dr", "--from", link.endpoints, "--stream", "shop-*", key_file=key)
        wait_until_mirrored(first.stream("shop-1"), second.stream("shop-1"))
        second.run("mirror", "promote", "dr", key_file=key)
        assert "user/low may not" in second.status("own")["reason"]
        assert "shop-9" not in [stream.name for stream in second.connection.streams()]
