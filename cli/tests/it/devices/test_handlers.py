"""The jobs of `braid device`, with broken downloads and restarts."""

import hashlib
import json
import os
import random
import re
import signal
import unittest

from fleet import ROOT, Fleet, Gateway, eventually
from remote import execution, proxy, start_device

HANDLERS = """
file_bytes_max = "9MiB"
[handlers]
download.command = ["sh", "-c", 'cat > $JOB_ID.stdin; echo "$JOB_FILE" > $JOB_ID.path; mv "$JOB_FILE" $JOB_ID.got']
fail.command = ["false"]
loud.command = ["sh", "-c", "seq 5000; echo no space left >&2; exit 3"]
discreet = { command = ["sh", "-c", "echo hunter2; exit 3"], report_output = false }
missing.command = ["./missing"]
hang = { command = ["sleep", "60"], timeout = "1s" }
once.command = ["sh", "wait.sh"]
again = { command = ["sh", "wait.sh"], rerun = true }
"""
WAIT = 'echo "run $JOB_RUN of $JOB_ID is $$."; while [ -e wait.sh ] && [ ! -e $JOB_ID.go ]; do sleep 0.05; done'


class Handlers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.fleet = fleet = Fleet()
        cls.addClassCleanup(fleet.cleanup.close)
        fleet.start_dev("--no-gateway")
        fleet.run("braid thing create cam")
        (fleet.home / "files").mkdir()
        (fleet.home / "wait.sh").write_text(WAIT)
        cls.cuts = []
        port = proxy(lambda: cls.gateway.https, lambda: cls.cuts.pop(0) if cls.cuts else 3 << 20)
        files = f'[files]\nlocation = "{fleet.home}/files"\nurl = "https://localhost:{port}"'
        cls.gateway = Gateway(fleet, files).ready()
        (fleet.home / "bin").mkdir()
        fleet.environment["PATH"] = f"{fleet.home}/bin:{fleet.environment['PATH']}"
        manual = (ROOT / "docs/use/remote-devices.md").read_text()
        firmware = re.search(r"\[handlers.firmware][^`]*", manual)[0] + 'rerun_wait = "1s"'
        cls.device = start_device(fleet, "cam", f"localhost:{cls.gateway.mqtt}", HANDLERS + firmware)
        cls.state = fleet.home / "cam-state/current-job"

    def create(self, job, document, flags=""):
        (self.fleet.home / "job.json").write_text(json.dumps(document))
        self.fleet.run(f"braid job create {job} --thing cam --document job.json {flags}")

    def stall(self, job):
        """Returns the data of a job whose download has stopped after a MiB."""
        self.device.stop()
        self.device.start()
        data, self.cuts[:] = random.Random(job).randbytes(8 << 20), [1 << 20] + [0] * 100
        (self.fleet.home / "a $b;.bin").write_bytes(data)
        self.create(job, {"note": "$(text)"}, "--file 'a $b;.bin'")
        self.device.wait_for("from byte [1-9]")
        return data

    def restart(self):
        self.device.kill()
        self.cuts.clear()
        self.device.start()

    def test_a_download_resumes_and_the_document_stays_data(self):
        data, home = self.stall("model"), self.fleet.home
        self.restart()
        self.assertIn("SUCCEEDED", execution(self.fleet, "model"))
        self.assertNotIn("from byte 0", self.device.log_file.read_text())
        self.assertTrue((home / "model.got").read_bytes() == data)
        self.assertEqual(json.loads((home / "model.stdin").read_text())["note"], "$(text)")
        self.assertEqual((home / "model.path").read_text(), f"{self.state}/files/a__b_.bin\n")

    def test_a_part_that_a_power_cut_has_corrupted_is_fetched_again(self):
        data = self.stall("torn")
        (self.state / "files/a__b_.bin").write_bytes(bytes(4096))
        self.restart()
        self.assertIn("SUCCEEDED", execution(self.fleet, "torn"))
        self.assertTrue((self.fleet.home / "torn.got").read_bytes() == data)

    def test_a_wrong_or_cancelled_file_reaches_no_handler(self):
        self.stall("cancelled")
        self.fleet.run("braid job cancel cancelled --force")
        eventually("the part's removal", lambda: not self.state.exists())
        data = self.stall("wrong")
        next(self.fleet.home.glob(f"files/**/*{hashlib.sha256(data).hexdigest()}*")).write_bytes(data[::-1])
        self.restart()
        self.assertIn("SHA-256 does not match", execution(self.fleet, "wrong"))
        self.assertFalse([job for job in ("wrong", "cancelled") if (self.fleet.home / f"{job}.stdin").exists()])

    def test_failures_are_reported(self):
        file = {"name": "../x", "size": 1, "sha256": "", "url": f"http://localhost:{self.gateway.http}/"}
        cases = [
            ({"operation": "fail"}, "exit status: 1"),
            ({"operation": "missing"}, "can't run ./missing"),
            ({"operation": "hang"}, "timeout"),
            ({"operation": "true"}, "no handler"),
            ({"operation": "download", "file": file}, "no https:// URL"),
            ({"operation": "download", "file": {**file, "size": 10 << 20}}, "file_bytes_max"),
        ]
        for index, (document, _) in enumerate(cases):
            self.create(f"bad-{index}", document, "--retries 1")
        for index, (_, reason) in enumerate(cases):
            self.assertIn(reason, execution(self.fleet, f"bad-{index}"))
        self.assertIn("another `braid device`", self.fleet.run("braid device --config cam.toml", 1))

    def test_the_operator_sees_the_end_of_a_failed_handlers_output(self):
        for job in "loud", "discreet":
            self.create(job, {"operation": job})
        self.assertIn(r"4999\n5000\nno space left", execution(self.fleet, "loud"))
        self.assertIn("no space left", self.fleet.run("braid job executions loud"))
        self.assertNotIn("hunter2", execution(self.fleet, "discreet"))

    def test_the_manuals_handler_rolls_back_an_update_that_cuts_the_device_off(self):
        home = self.fleet.home
        steps = {"install-slot": "touch new", "runs-new-slot": "test -e new", "restore-slot": "rm new"}
        for name in *steps, "confirm-slot", "reboot":
            (home / "bin" / name).write_text(f'#!/bin/sh\necho "{name} in $PPID."\n{steps.get(name, "")}')
            (home / "bin" / name).chmod(0o755)

        def reboot(after):
            self.device.wait_for(after)
            handler = int(self.device.wait_for(r"reboot in (\d+)\.")[1])
            self.device.kill()
            os.killpg(handler, signal.SIGKILL)

        self.create("update", {"operation": "firmware"}, "--file wait.sh")
        reboot("install-slot")
        self.gateway.stop()
        self.device.start()
        reboot("restore-slot")
        self.gateway.start()
        self.device.start()
        self.assertRegex(execution(self.fleet, "update"), "(?s)FAILED.*not confirmed|not confirmed.*FAILED")
        self.assertFalse((home / "new").exists())

    def test_after_a_reboot_a_handler_runs_again_only_if_it_may(self):
        for job, expected in ("once", "a restart interrupted"), ("again", "SUCCEEDED"):
            self.create(job, {"operation": job})
            os.killpg(int(self.device.wait_for(rf"run 1 of {job} is (\d+)\.")[1]), signal.SIGTERM)
            self.device.stop()
            (self.fleet.home / f"{job}.go").touch()
            self.device.start()
            self.assertIn(expected, execution(self.fleet, job))
            self.assertEqual("run 2" in self.device.log_file.read_text(), job == "again")

    def test_a_rerun_waits_for_a_handler_that_still_runs(self):
        self.create("orphan", {"operation": "again"})
        self.device.wait_for("run 1 of orphan")
        self.restart()
        self.device.wait_for('"orphan" begins')
        self.assertIn("IN_PROGRESS", self.fleet.run("braid job executions orphan -o json"))
        self.assertNotIn("run 2", self.device.log_file.read_text())
        (self.fleet.home / "orphan.go").touch()
        self.assertIn("SUCCEEDED", execution(self.fleet, "orphan"))

    def test_an_unreported_outcome_survives_a_restart(self):
        self.create("offline", {"operation": "once"})
        self.device.wait_for("run 1 of offline")
        self.gateway.stop()
        (self.fleet.home / "offline.go").touch()
        self.device.wait_for('"offline" ends')
        golden = r'^\{"execution":"offline/1/\d+","starts":1,"outcome":"succeeded"\}$'
        self.assertRegex((self.state / "journal-1.json").read_text(), golden)
        self.restart()
        self.gateway.start()
        self.assertIn("SUCCEEDED", execution(self.fleet, "offline"))
        self.assertNotIn("of offline is", self.device.log_file.read_text())


if __name__ == "__main__":
    unittest.main()
