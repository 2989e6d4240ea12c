"""The whole way of a site's loss: three nodes each, TLS, 80 ms between the sites, a million records, a group and real KCL."""

import contextlib
import json
import shlex
import subprocess
import threading

import pytest
from cluster import BOUND_S, wait_for
from counting import assert_once_and_in_order, reshard, stored, take, write
from links import Link
from manual import ROOT
from runbooks import pages
from sites import Site

RECORDS = 1_000_000
# Written while the link is cut.
TAIL = range(RECORDS, RECORDS + 5_000)
AFTER = range(2 * RECORDS, 2 * RECORDS + 5_000)
BACK = range(3 * RECORDS, 3 * RECORDS + 5_000)


@contextlib.contextmanager
def kcl(site):
    """Runs a worker of the application `app-polling`. Yields the numbers of the records that it has got so far."""
    python = subprocess.check_output([ROOT / "scripts/kinesis-clients"], text=True).strip()
    jars = subprocess.check_output([python, "-c", "import amazon_kclpy; print(*amazon_kclpy.__path__)"], text=True)
    store = site.directory / "trust.p12"
    keytool = ["keytool", "-importcert", "-noprompt", "-storepass", "changeit", "-keystore", store]
    subprocess.run([*keytool, "-file", site.credentials["ca"]], check=True, capture_output=True)
    key, secret = site.credentials["key_file"].read_text().strip().split(":")
    options = [f"-Djavax.net.ssl.trustStore={store}", "-Djavax.net.ssl.trustStorePassword=changeit"]
    options += [f"-Daws.accessKeyId={key}", f"-Daws.secretAccessKey={secret}", "-cp", f"{jars.strip()}/jars/*"]
    command = ["java", *options, ROOT / "node/tests/kinesis/Kcl.java", site.endpoints[0], "orders", "polling"]
    numbers = set()

    def listen(worker):
        with open(site.directory / "kcl.log", "w") as log:
            for line in worker.stdout:
                if " gives " in line and line.endswith("\n"):
                    numbers.add(int(line.split()[-1]))
                else:
                    log.write(line)

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, text=True, **pipes) as worker:
        listener = threading.Thread(target=listen, args=(worker,))
        listener.start()
        try:
            yield numbers
        finally:
            worker.kill()
            listener.join()


def follow(section, site, names):
    """Runs the steps of a section of the page at this site, with the test's names for its addresses and files."""
    outputs = []
    for step in pages.steps(f"second-site.md#{section}"):
        program, *words = shlex.split(step.text)
        if program == "braid" and words[0] != "access":
            outputs.append(site.run(*(names.get(word, word) for word in words)))
    return "".join(outputs)


def names_of(letter, site, link, policy):
    return {
        f"https://site-{letter}.example:7070": link.endpoints,
        f"site-{letter}.pem": site.credentials["ca"],
        f"site-{letter}.key": site.create_key("mirror", policy),
    }


def has_checkpoints(site):
    done = site.attempt("kcl", "describe", "orders", "app-polling", "--output=json")
    return done.returncode == 0 and any(lease["checkpoint"].isdigit() for lease in json.loads(done.stdout)["leases"])


@pytest.mark.timeout(20 * BOUND_S)
def test_a_lost_site_is_replaced_and_comes_back(tmp_path, mirror_policy):
    with (
        Site(tmp_path / "a", 3, secured=True) as first,
        Site(tmp_path / "b", 3, secured=True) as second,
        Link(first, round_trip=0.08) as to_first,
        Link(second, round_trip=0.08) as to_second,
    ):
        orders, mirror = first.create("orders", 4), second.stream("orders")
        second.start_worker()
        tail = tmp_path / "tail.jsonl"
        names = {"billing": "app-polling", "tail.jsonl": tail}
        names |= names_of("a", first, to_first, mirror_policy) | names_of("b", second, to_second, mirror_policy)
        follow("create-a-mirror", second, names)

        with kcl(first) as kcl_before, orders.group("billing") as group:
            write(orders, range(RECORDS // 2))
            reshard(orders)
            write(orders, range(RECORDS // 2, RECORDS))
            group_before = set(take(group, RECORDS * 3 // 4))
            wait_for("KCL has read half", lambda: len(kcl_before) > RECORDS // 2, 5 * BOUND_S)
            wait_for("the mirror has all", lambda: second.status("dr")["records"] >= RECORDS)
            wait_for("KCL's checkpoints have followed", lambda: has_checkpoints(second))
            to_first.cut()
            write(orders, TAIL)
        first.kill_all()

        report = follow("after-the-loss-of-site-a", second, names)
        assert report.count("shardId-") == 4 and "unknown" not in report
        write(mirror, AFTER)
        expected = {*range(RECORDS), *AFTER}
        with mirror.group("billing") as group:
            group_after = set()
            missing = expected - group_before
            while missing:
                taken = take(group, 1)
                group_after.update(taken)
                missing.difference_update(taken)
        with kcl(second) as kcl_after:
            missing = expected - kcl_before
            wait_for("KCL has got the rest", lambda: len(kcl_after) >= len(missing) and missing <= kcl_after, 450)
        assert len(group_after) < RECORDS * 3 // 4 and len(kcl_after) < RECORDS * 3 // 4, "they have not started over"

        first.start_all()
        first.start_worker()
        follow("fail-back", first, names)
        assert_once_and_in_order([int(json.loads(line)["data"]) for line in tail.read_text().splitlines()], TAIL)
        wait_for("site A has all records", lambda: first.status("back")["records"] >= RECORDS + len(AFTER))
        wait_for("site A has caught up", lambda: first.status("back")["lag_seconds"] < 5)
        follow("switch-back", first, names)
        assert "mirror" in second.refused("put", "orders", "--key", "k", "x")
        write(orders, BACK)
        assert_once_and_in_order(stored(orders), [*range(RECORDS), *AFTER, *BACK])
