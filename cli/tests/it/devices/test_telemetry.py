"""Telemetry of `braid device`: each accepted message is in its stream once, in order and with its time."""

import json
import random
import re
import shlex
import shutil
import socket
import time
import unittest
from contextlib import chdir, suppress

from fleet import ROOT, Device, Fleet, Gateway, Program, eventually
from raw import PINGREQ, PINGRESP, PUBREC, Raw
from remote import proxy
from telemetry import Probe

TAKEN_MS = 1_700_000_000_000


class Telemetry(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.fleet = fleet = Fleet()
        cls.addClassCleanup(fleet.cleanup.close)
        fleet.start_dev("--no-gateway", "--no-worker")
        fleet.run("braid thing create first")
        cls.gateways = [Gateway(fleet, 'publishes_per_s = 100000\nbytes_per_s = "64MiB"') for _ in range(2)]
        cls.gateway = cls.gateways[0].ready()

    def test_the_manual(self):
        fleet = self.fleet
        blocks = re.findall(r"```\w+\n(.*?)```", (ROOT / "docs/use/telemetry.md").read_text(), re.DOTALL)
        setup, config, commands, python, reports = blocks
        fleet.run(f"bash -ec {shlex.quote(setup + reports)}")
        (fleet.home / "device.toml").write_text(config.replace("4575", str(self.gateway.mqtt)))
        device, rest = commands.split(" &\n")
        Program(fleet, "manual", *device.split()).wait_for("ready for telemetry")
        began_ms = time.time() * 1000 - 1
        fleet.run(f"bash -ec {shlex.quote(rest)}")
        with chdir(fleet.home):
            exec(python, {"socket": socket})  # noqa: S102
        eventually("both messages", lambda: len(fleet.records("soil")) == 2)
        for record in fleet.records("soil"):
            self.assertEqual(record["moisture"], 31)
            self.assertLessEqual(began_ms, record["taken_ms"])

    def assert_once_and_in_order(self, records, accepted):
        numbers = [record["n"] for record in records]
        self.assertEqual(numbers, sorted(set(numbers)))
        self.assertFalse(set(accepted) - set(numbers))
        self.assertEqual([record["taken_ms"] - TAKEN_MS for record in records], numbers)

    def send_round(self, probe, index, interrupt=lambda: None):
        """The numbers that were accepted."""
        numbers = range(index * 500, (index + 1) * 500)
        replies = probe.send([probe.request(number, taken_ms=TAKEN_MS + number) for number in numbers], interrupt)
        return [number for number, reply in zip(numbers, replies) if reply == "200"]

    def test_kills_of_the_device_and_its_gateways_and_cut_connections(self):
        rng, accepted = random.Random(1), []
        running = [gateway.ready() for gateway in self.gateways]
        port = proxy(lambda: running[0].mqtt, lambda: rng.randrange(3_000, 12_000))
        probe = Probe(self.fleet, "hardy", port)
        for index in range(12):

            def interrupt(index=index):
                time.sleep(rng.random() / 10)
                if index % 4 == 3:
                    running.reverse()
                    running[1].kill()
                    running[1].start()
                    running[1].ready()
                probe.device.kill()

            accepted += self.send_round(probe, index, interrupt)
            probe.start()
        self.assertGreater(len(accepted), 1_000)
        self.assert_once_and_in_order(probe.drained(), accepted)

    def test_a_link_that_breaks_within_each_full_batch_drains(self) -> None:
        probe = Probe(self.fleet, "frail", proxy(lambda: self.gateway.mqtt, most_to_server=40_000))
        numbers = range(80)
        lines = [probe.request(n, payload={"n": n, "pad": "x" * 3_000}, taken_ms=TAKEN_MS + n) for n in numbers]
        self.assertEqual(probe.send(lines), ["200"] * len(numbers))
        self.assert_once_and_in_order(probe.drained(), numbers)

    def test_a_power_cut_loses_nothing_that_was_accepted(self):
        """A copy of a loop device's file has only what the file system has written out."""
        fleet, rng, accepted = self.fleet, random.Random(2), []
        (fleet.home / "dark-state").mkdir()
        fleet.run("mkfs.ext4 -q disk.img 64M")
        mount = "mount -o loop,commit=600 disk.img dark-state"
        fleet.run(mount)
        self.addCleanup(fleet.run, "umount --lazy dark-state")
        probe = Probe(fleet, "dark", self.gateway.mqtt)
        for index in range(6):

            def cut():
                time.sleep(rng.random() / 10)
                probe.device.kill()
                shutil.copy(fleet.home / "disk.img", fleet.home / "cut.img")

            accepted += self.send_round(probe, index, cut)
            fleet.run("umount dark-state")
            (fleet.home / "cut.img").replace(fleet.home / "disk.img")
            fleet.run(mount)
            probe.start()
        self.assertGreater(len(accepted), 500)
        self.assert_once_and_in_order(probe.drained(), accepted)
        probe.device.stop()

    def test_a_full_buffer_keeps_the_old_messages_and_is_reported(self):
        is_online = []
        port = proxy(lambda: self.gateway.mqtt, lambda: float("inf") if is_online else 0)
        probe = Probe(self.fleet, "full", port, 'buffer_bytes = "1MiB"')
        lines = [probe.request(0, payload={"n": number, "pad": "x" * 10_000}) for number in range(120)]
        replies = [reply[:3] for reply in probe.send(lines)]
        kept = replies.count("200")
        self.assertEqual(replies, ["200"] * kept + ["507"] * (120 - kept))
        self.assertLessEqual(sum(file.stat().st_size for file in probe.state.rglob("*.log")), 1 << 20)
        status = probe.status()
        self.assertEqual((status["full"], status["turned_away"]), (True, 120 - kept))
        probe.device.kill()
        probe.start()
        self.assertEqual(probe.send(lines[:3])[0][:3], "507")
        is_online.append(True)
        probe.drained()
        self.assertEqual(probe.send([probe.request(120)]), ["200"])
        *old, full, has_room, new = probe.drained()
        self.assertEqual([record["n"] for record in (*old, new)], [*range(kept), 120])
        self.assertEqual((full["event"], has_room["turned_away"]), ("full", 3))

    def test_a_refused_message_holds_up_no_other_and_can_be_sent_again(self):
        fleet = self.fleet
        probe = Probe(fleet, "bold", self.gateway.mqtt)
        sql = "SELECT n, get(get_user_properties('taken_ms'), 0) AS time FROM 'admin/x'"
        fleet.run(f"braid rule create admin {shlex.quote(sql)} --stream bold --key bold")
        lines = [probe.request(1), probe.request(2, topic="admin/x", taken_ms=TAKEN_MS), probe.request(3)]
        replies = probe.send([*lines, b"{}\n", probe.request(4, topic="a/#")])
        self.assertEqual([reply[:3] for reply in replies], ["200"] * 3 + ["400"] * 2)
        self.assertEqual([record["n"] for record in probe.drained()], [1, 3])
        [refused] = probe.state.glob("telemetry-1/refused/*")
        self.assertEqual(json.loads(refused.read_text())["topic"], "admin/x")
        fleet.run("braid thing update bold --policy all-topics")
        fleet.run(f"bash -c 'braid device --config bold.toml --publish < {refused}'")
        self.assertEqual(probe.drained()[2:], [{"n": 2, "time": str(TAKEN_MS)}])

    def test_the_refusal_of_one_record_is_not_given_to_others(self) -> None:
        fleet = self.fleet
        probe = Probe(fleet, "modest", self.gateway.mqtt)
        probe.send([probe.request(0)])
        probe.drained()
        fleet.run("braid stream update modest --max-record-bytes 4KiB")
        other = Device(fleet, "modest", self.gateway.mqtt, "modest.other")
        self.addCleanup(other.close)

        def is_refused() -> bool:
            self.assertEqual(other.publish(probe.topic, {"pad": "x" * 5_000}, qos=2), "Success")
            return "modest.other" in fleet.run("braid rule errors modest", None)

        eventually("the refusal of a large record", is_refused)
        probe.send([probe.request(1), probe.request(2)])
        self.assertEqual([record["n"] for record in probe.drained() if "n" in record], [0, 1, 2])

    def test_a_record_that_is_too_large_is_set_aside_until_the_limit_is_raised(self) -> None:
        fleet = self.fleet
        probe = Probe(fleet, "wordy", self.gateway.mqtt, stream_flags="--max-record-bytes 4KiB")
        large = probe.request(1, payload={"n": 1, "pad": "x" * 5_000})
        self.assertEqual(probe.send([probe.request(0), large, probe.request(2)]), ["200"] * 3)
        self.assertEqual([record["n"] for record in probe.drained()], [0, 2])
        self.assertIn("exceeds the stream's 4096", fleet.run("braid rule errors wordy"))
        fleet.run("braid stream update wordy --max-record-bytes 8KiB")
        probe.send([large])
        self.assertEqual([record["n"] for record in probe.drained()], [0, 2, 1])

    def test_no_message_overtakes_one_that_has_failed_with_its_producer(self) -> None:
        fleet = self.fleet
        fleet.run("braid thing create raw --policy all-topics")
        for name, limit in ("slow", "--write-records 1"), ("raised", "--max-record-bytes 4KiB"):
            fleet.run(f"braid stream create {name} {limit}")
            fleet.run(f"""braid rule create {name} "SELECT * FROM '{name}'" --stream {name} --key {name}""")
        large = json.dumps({"n": 1, "pad": "x" * 5_000})
        client = Raw(self.gateway, "raw", flags=0).accepted()
        self.addCleanup(client.socket.close)
        client.offer(1, "raised", '{"n": 0}').expect_id(PUBREC, 1).release(1)
        fleet.run("braid stream update raised --max-record-bytes 8KiB")

        # While the connection waits for these, it does not see that the large record has ended its producer.
        for packet_id in 2, 3, 4:
            client.offer(packet_id, "slow", "{}")
        client.offer(5, "raised", large)
        with suppress(OSError):
            # The response follows the large record's commit, so the next message has a commit of its own.
            client.send(PINGREQ)
            while client.next() not in (None, (PINGRESP, b"")):
                pass
            client.offer(6, "raised", '{"n": 2}')
            while client.next():
                pass

        client = Raw(self.gateway, "raw", flags=0).accepted(session_present=True)
        self.addCleanup(client.socket.close)
        client.offer(5, "raised", large).offer(6, "raised", '{"n": 2}').expect_id(PUBREC, 5).expect_id(PUBREC, 6)
        self.assertEqual([record["n"] for record in fleet.records("raised")], [0, 1, 2])


if __name__ == "__main__":
    unittest.main()
