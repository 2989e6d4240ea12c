"""What a condition may say, and what an alert remembers."""

import subprocess
import time
from datetime import datetime, timedelta

from cluster import BOUND_S, Cluster, wait_for
from manual import ROOT
from pipelines import put
from receivers import transitions, webhook


def states(rows):
    return [(row["state"], *row["key"].values()) for row in rows]


def test_a_condition_that_cannot_work_is_refused(cli, refused, stream):
    put(stream, [{"device": "a", "temp": 20}])
    for flags, cause in [
        (["--when=temp + 1"], "true or false"),
        (["--when=temp >"], "syntax error"),
        (["--when=avg(temp) > 30"], "needs a window"),
        (["--when=temp > 30", "--window=1m"], "GROUP BY"),
        (["--when=count(*) < 1 AND hour(any_value(window_end)) = 8", "--window=1m"], "window's bounds"),
        (["--when=random() > 0.5"], "random"),
        (["--silent=1m", "--for=1m"], "--for: does not apply"),
        (["--when=true", "--to=mailto:a@example.com", "--template=x"], "--template: applies only"),
        ([], "--when: give a condition"),
    ]:
        message = refused("alert", "create", "bad", "--stream", stream.name, "--by=device", *flags)
        assert cause in message and "(line " not in message, message
    assert cli("alert", "list", "--stream", stream.name) == [[]]


def test_a_week_of_silence_names_the_retention_ceiling(cli, stream, replace_worker):
    replace_worker()
    cli("alert", "create", "week", "--stream", stream.name, "--silent=7d", "--no-wait")
    advice = "--retention 8d`, which needs a retention_ceiling_hours of at least 192"
    wait_for("the advice", lambda: advice in str(cli("alert", "describe", "week")))
    cli("alert", "delete", "week", "--yes")


def test_an_outage_of_the_whole_stream_fires(client, cli, stream, replace_worker):
    replace_worker()
    cli("alert", "create", "quiet", "--stream", stream.name, "--silent=2s")
    cli("alert", "create", "few", "--stream", stream.name, "--window=1s", "--where=is_paid", "--when=count(*) < 1")
    assert [row["value"] for row in transitions(client, stream, "few", 1)] == [0]
    assert states(transitions(client, stream, "quiet", 1)) == [("firing",)]
    put(stream, [{"is_paid": True}])
    for name in "quiet", "few":
        assert states(transitions(client, stream, name, 3)) == [("firing",), ("resolved",), ("firing",)]
        cli("alert", "delete", name, "--yes")


def test_the_first_window_counts(cli, stream):
    def first_transition(*flags):
        command = ["alert", "test", "--stream", stream.name, "--by=device", *flags]
        wait_for("a transition", lambda: cli(*command))
        return cli(*command)[0]

    put(stream, [{"device": "a", "temp": 99}])
    (arrival,) = stream.to_arrow()["arrival_time"].to_pylist()
    # This window begins before the stream's creation.
    hot = first_transition("--window=1m", "--hop=1s", "--when=avg(temp) > 30")
    window_end = arrival.replace(microsecond=0) + timedelta(seconds=1)
    assert datetime.fromisoformat(hot["time"].replace("Z", "+00:00")) == window_end

    # A partial window raises no alarm, but its key is known in the next one, which is empty.
    few = first_transition("--window=1s", "--when=count(*) < 2", f"--from={arrival.isoformat()}")
    is_partial = arrival.microsecond > 0
    assert states([few]) == [("firing", "a")]
    assert few["value"] == (0 if is_partial else 1)


def test_a_key_fires_beyond_its_records_and_an_update_keeps_it(client, cli, stream, replace_worker):
    def described():
        return cli("alert", "describe", "hot")[0]

    replace_worker()
    cli("alert", "create", "hot", "--stream", stream.name, "--by=device", "--when=temp > 30")
    put(stream, [{"device": "a", "temp": 50}, {"device": "b", "temp": 35}])
    transitions(client, stream, "hot", 2)
    # By then it has written a snapshot, and a successor reads neither record again.
    later_ms = time.time() * 1000 + 75_000
    wait_for("a snapshot", lambda: (described().get("watermark_ms") or 0) > later_ms, bound_s=150)
    assert client.stream(described()["error_stream"]).to_arrow().num_rows == 1
    assert cli("alert", "errors", "hot") == []
    replace_worker()
    cli("alert", "update", "hot", "--when=temp > 40", "--no-wait")
    wait_for("the update", lambda: [worker["version"] for worker in described()["workers"]] == [2])
    put(stream, [{"device": "a", "temp": 50}, {"device": "b", "temp": 35}])
    assert states(transitions(client, stream, "hot", 3)) == [("firing", "a"), ("firing", "b"), ("resolved", "b")]

    # A namesake has its own keys.
    cli("alert", "delete", "hot", "--yes")
    cli("alert", "create", "hot", "--stream", stream.name, "--by=device", "--when=temp > 99")
    assert cli("alert", "list", "--stream", stream.name)[0][0]["firing"] == []
    cli("alert", "delete", "hot", "--yes")


def test_a_silent_key_is_forgotten_and_known_from_earlier_records(client, cli, stream, replace_worker):
    put(stream, [{"device": "a"}, {"other": 1}])
    replace_worker()
    cli("alert", "create", "dead", "--stream", stream.name, "--by=device", "--silent=1s", "--forget=10s")
    fired, forgotten = transitions(client, stream, "dead", 2)
    assert states([fired, forgotten]) == [("firing", "a"), ("resolved", "a")]
    assert forgotten["cause"] == {"type": "forgotten"}
    cli("alert", "delete", "dead", "--yes")


def test_a_shorter_time_keeps_the_keys_that_wait(client, cli, stream, replace_worker):
    replace_worker()
    cli("alert", "create", "dead", "--stream", stream.name, "--by=device", "--silent=1h")
    put(stream, [{"device": "a"}])
    # By then a second of silence does not reach back to the record.
    later_ms = time.time() * 1000 + 15_000
    wait_for("its clock", lambda: (cli("alert", "describe", "dead")[0].get("watermark_ms") or 0) > later_ms)
    cli("alert", "update", "dead", "--silent=1s")
    assert states(transitions(client, stream, "dead", 1)) == [("firing", "a")]
    cli("alert", "delete", "dead", "--yes")


def test_an_early_update_keeps_the_keys_of_old_records(client, cli, stream, replace_worker):
    def described():
        return cli("alert", "describe", "dead")[0]

    put(stream, [{"device": "a"}])
    # Longer than the alert reaches back.
    time.sleep(12)
    replace_worker()
    flags = ["--by=device", "--silent=1s", "--from=trim-horizon", "--late=5m"]
    cli("alert", "create", "dead", "--stream", stream.name, *flags)
    wait_for("a checkpoint", lambda: described().get("watermark_ms"))
    cli("alert", "update", "dead", "--late=1s")
    assert states(transitions(client, stream, "dead", 1)) == [("firing", "a")]
    cli("alert", "delete", "dead", "--yes")


def test_an_update_may_begin_or_cease_to_compute_with_a_numeric_key(client, cli, stream, replace_worker):
    def fire(device):
        def totals():
            return cli("alert", "describe", "hot")[0]["totals"]

        put(stream, [{"device": device, "temp": 35}])
        # The checkpoint that counts the record comes with the key's type.
        wait_for("a checkpoint", lambda: totals()["delivered"] + totals()["failed"] == device)
        assert totals()["failed"] == 0
        assert states(transitions(client, stream, "hot", device))[-1] == ("firing", str(device))

    replace_worker()
    cli("alert", "create", "hot", "--stream", stream.name, "--by=device", "--when=temp > 30")
    fire(1)
    cli("alert", "update", "hot", "--where=device <> 99")
    fire(2)
    cli("alert", "update", "hot", "--unset=where")
    fire(3)
    cli("alert", "delete", "hot", "--yes")


def test_keys_and_signs_of_life_in_any_spelling(client, cli, stream, replace_worker):
    replace_worker()
    cli("alert", "create", "ids", "--stream", stream.name, "--by=device", "--when=temp > 30")
    cli("alert", "create", "nested", "--stream", stream.name, f"--by={stream.name}.id", "--when=temp > 50")
    cli("alert", "create", "beats", "--stream", stream.name, "--by=_key", "--silent=1s")
    devices = [1, "1", "abc", 2.5, 2**53 + 1, 89445012345678901231]
    put(stream, [{"device": device, "temp": 35} for device in devices], key=lambda _: "json")
    put(stream, [{"device": 1, stream.name: {"id": 7}, "temp": 55}], key=lambda _: "json")
    cli("put", stream.name, "alive", "--key=text")
    assert states(transitions(client, stream, "ids", 4)) == [
        ("firing", key) for key in ("1", "abc", "2.5", str(2**53 + 1))
    ]
    wait_for("the refusal", lambda: "too many digits" in str(cli("alert", "errors", "ids")))
    assert states(transitions(client, stream, "nested", 1)) == [("firing", "7")]
    wait_for("the text's key", lambda: ("firing", "text") in states(transitions(client, stream, "beats")))
    for name in "ids", "nested", "beats":
        cli("alert", "delete", name, "--yes")

    cli("schema", "set", stream.name, "--format=csv", "temp double", "--force")
    cli("alert", "create", "typed", "--stream", stream.name, "--by=_key", "--silent=1s")
    put(stream, ['"an open quote'], key="malformed")
    wait_for("its key", lambda: ("firing", "malformed") in states(transitions(client, stream, "typed")))
    cli("alert", "delete", "typed", "--yes")


def test_a_worker_needs_no_rights_but_to_run_resources(tmp_path):
    def run(*arguments):
        flags = [f"--ca={cluster.credentials['ca']}", f"--key-file={cluster.credentials['key_file']}"]
        return subprocess.check_output(cluster.command(*arguments, *flags), text=True, timeout=BOUND_S)

    with Cluster(tmp_path, nodes=1, secured=True) as cluster, cluster.client() as client, webhook() as hook:
        stream = client.stream("sensors")
        stream.create(1)
        run("access", "user", "set", "worker", "--policy", ROOT / "packaging/worker-policy.json")
        (tmp_path / "worker.key").touch(0o600)
        (tmp_path / "worker.key").write_text(run("access", "key", "create", "worker"))
        run("alert", "create", "hot", "--stream=sensors", "--when=temp > 30", "--to", hook.url, "--no-wait")
        flags = [f"--ca={cluster.credentials['ca']}", f"--key-file={tmp_path}/worker.key"]
        with subprocess.Popen(cluster.command("worker", "--dev", *flags), cwd=tmp_path) as worker:
            try:
                put(stream, [{"temp": 35}])
                wait_for("the notification", lambda: hook.requests)
            finally:
                worker.kill()
        assert states(transitions(client, stream, "hot")) == [("firing",)]
