"""300 MB go from S3 to 20 devices, while gateways and a node are killed and downloads break."""

import hashlib
import http.client
import itertools
import queue
import random
import re
import subprocess
import threading
import time
import unittest
from contextlib import closing, suppress
from pathlib import Path

from fleet import ROOT, Fleet, Gateway, Program, eventually
from jobs import Worker, describe, download, histories

MB = 1_000_000
SIZE, DEVICES = 300 * MB, 20


class Camera(threading.Thread):
    """Breaks its downloads, and resumes each on the next gateway. It reads up to `allowed`, so the kills find it busy."""

    def __init__(self, fleet, name, gateways):
        super().__init__(daemon=True)
        self.fleet, self.name, self.gateways, self.random = fleet, name, itertools.cycle(gateways), random.Random(name)
        self.hash, self.received, self.allowed, self.cuts, self.is_done = hashlib.sha256(), 0, 0, 0, False
        self.start()

    def run(self):
        while not self.is_done:
            with (
                suppress(OSError, queue.Empty, http.client.HTTPException),
                closing(Worker(self.fleet, self.name, next(self.gateways).mqtt)) as device,
            ):
                self.work(device)
            time.sleep(0.1)

    def work(self, device):
        if self.received < SIZE:
            self.file = device.start()["jobDocument"]["file"]
        while self.received < SIZE:
            self.fetch(min(SIZE, self.received + self.random.randrange(100 * MB)))
        status = "SUCCEEDED" if self.hash.hexdigest() == self.file["sha256"] else "FAILED"
        # It reports until it is told that the execution has ended, so at least twice.
        self.is_done = device.ask("model/update", status=status).get("code") == "TerminalStateReached"

    def fetch(self, until):
        headers = {"Range": f"bytes={self.received}-"}
        with download(self.fleet, self.file["url"], headers, next(self.gateways).https) as response:
            if response.status != 206:
                raise ConnectionError
            while self.received < until:
                while self.received >= self.allowed:
                    time.sleep(0.05)
                if not (part := response.read(MB)):
                    self.cuts += 1
                    raise ConnectionError
                self.hash.update(part)
                self.received += len(part)


class Kills(unittest.TestCase):
    def setUp(self):
        fleet = self.fleet = Fleet()
        self.addCleanup(fleet.cleanup.close)
        server = [ROOT / "scripts/pipeline-server", "seaweedfs"]
        s3 = fleet.cleanup.enter_context(subprocess.Popen(server, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        self.nodes, self.names = fleet.start_secured(), [f"camera-{n}" for n in range(DEVICES)]
        fleet.run("braid stream create job-events")
        fleet.run("""braid rule create events "SELECT * FROM '$aws/events/jobExecution/#'" --stream job-events""")
        fleet.run(f"braid thing create {' '.join(self.names)}")
        policy = (ROOT / "packaging/gateway-policy.json").read_text()
        (fleet.home / "policy.json").write_text(policy.replace("STREAM", "job-events"))
        fleet.run("braid access user set gateway --policy policy.json")
        (fleet.home / "gateway.key").write_text(fleet.run("braid access key create gateway"))
        for user in "braid", "reader":
            (fleet.home / f"{user}.key").write_text(f"{user}:secret")
        endpoint = f"http://127.0.0.1:{int(s3.stdout.readline())}"
        self.s3_flags = f"--s3-endpoint {endpoint} --s3-key-file braid.key"
        self.files = f'[files]\nlocation = "s3://lake/jobs"\ns3_endpoint = "{endpoint}"\ns3_key_file = "reader.key"\n'

    def gateway(self, settings=""):
        return Gateway(self.fleet, settings + self.files, "--key-file", "gateway.key").ready()

    def create(self, arguments):
        """On a busy machine, the file takes longer than other commands may."""
        command = Program(self.fleet, "create", *f"braid job create {arguments} {self.s3_flags}".split())
        self.assertEqual(command.process.wait(600), 0, command.log_file.read_text())

    def advance(self, cameras, allowed, total):
        """Waits for as long as the downloads move."""

        def received():
            return sum(camera.received for camera in cameras)

        for camera in cameras:
            camera.allowed = allowed
        while (before := received()) < total:
            eventually("progress", lambda: received() > before)

    def test_every_hash_matches_and_each_execution_ends_once(self):
        fleet, gateways, digest = self.fleet, [self.gateway(), self.gateway()], hashlib.sha256()
        with (fleet.home / "model.onnx").open("wb") as model:
            for part in map(random.Random(1).randbytes, [MB] * (SIZE // MB)):
                model.write(part)
                digest.update(part)
        self.create("model --things * --file model.onnx --rate 2/s")
        cameras = [Camera(fleet, name, gateways) for name in self.names]

        def kill_scheduler():
            [victim, *_] = eventually(
                "a scheduler", lambda: [it for it in gateways if "schedules the jobs" in it.log_file.read_text()]
            )
            victim.kill()
            victim.start()
            victim.ready()

        self.advance(cameras, 50 * MB, 100 * MB)
        kill_scheduler()  # during the rollout
        self.advance(cameras, 120 * MB, DEVICES * 100 * MB)
        self.nodes[0].kill()
        self.advance(cameras, 200 * MB, DEVICES * 180 * MB)
        for gateway in gateways:
            peak_kib = int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{gateway.process.pid}/status").read_text())[1])
            print(f"a gateway has had {peak_kib >> 10} MiB")
            self.assertLess(peak_kib << 10, SIZE / 2)
            gateway.kill()
        for program in *gateways, self.nodes[0]:
            program.start()
        self.advance(cameras[:10], SIZE, 10 * SIZE)
        kill_scheduler()  # while executions end
        self.advance(cameras, SIZE, DEVICES * SIZE)

        self.assertIn("completed: 20 succeeded.", fleet.run("braid job wait model"))
        eventually("the last reports", lambda: all(camera.is_done for camera in cameras))
        self.assertEqual({camera.hash.hexdigest() for camera in cameras}, {digest.hexdigest()})
        self.assertEqual(
            histories(fleet, "model"), {name: ["QUEUED", "IN_PROGRESS", "SUCCEEDED"] for name in self.names}
        )
        self.assertGreater(sum(camera.cuts for camera in cameras), 0, "no kill hit a download")
        self.check_an_object_in_place(digest.hexdigest())
        self.check_stalled_downloads()

    def check_an_object_in_place(self, sha256):
        create = f"braid job create again --thing camera-0 {self.s3_flags} --file s3://lake/"
        self.assertIn("serve only files in s3://lake/jobs", self.fleet.run(f"{create}jobs-2/x", 2))
        self.fleet.run(f"{create}jobs/../jobs/{sha256}", 1)
        self.create(f"again --thing camera-0 --file s3://lake/jobs/{sha256}")
        self.assertEqual(describe(self.fleet, "again")["file"]["sha256"], sha256)

    def check_stalled_downloads(self):
        with closing(Worker(self.fleet, "camera-0", self.gateway("packet_timeout_s = 2\n").mqtt)) as device:
            url = device.start()["jobDocument"]["file"]["url"]

        def stall():
            time.sleep(0.1)
            return self.fleet.cleanup.enter_context(download(self.fleet, url)).status

        eventually("the thing's limit", lambda: stall() == 429)
        eventually("a stalled download to be closed", lambda: stall() == 200)


if __name__ == "__main__":
    unittest.main()
