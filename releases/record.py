"""Records what a release stores and offers, for cli/tests/upgrade. Run it with scripts/record-release."""

import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from cluster import Cluster, has_command

# Lines that begin with + are left out for the release at feature level 1.
WRITES = """
stream create clicks --shards 2 --retention 8760h --write-records 4000
put clicks --file lines --key-field user
shard split clicks shardId-000000000000
put clicks --file lines --key-field user
shard merge clicks shardId-000000000003 shardId-000000000001
stream create deleted --shards 1
put deleted gone
stream delete deleted
+stream tag clicks team=web
+stream create ledger --shards 1 --retention 8760h
+stream update ledger --encrypt on
+stream update ledger --only-producer billing
+put ledger --file lines --producer billing
+tail ledger --group readers --from trim-horizon -n 20
+access user set ann --allow kinesis:Get* --stream clicks
+access key create ann
+access quota 111122223333 --streams 10 --shards 40
stream create bulk --shards 1 --retention 8760h --write-rate 16MiB --read-rate 64MiB
put bulk --file bulk --key bulk
put clicks --file lines --key-field user
+backup create backup
"""

# A later version must print the same values for the stored data.
READS = """
+put ledger --file lines --producer billing
stream describe clicks
shard list clicks
get clicks
+stream describe ledger
+get ledger
+group describe ledger readers
+access user list
+access quota 111122223333
+backup verify backup
"""

# A later version must print the same JSON keys.
OTHERS = """
stream create other --shards 2
put other hello --key me
generate other --rate 50 --duration 100ms
tail other --from trim-horizon -n 1
shard top other
shard explain other shardId-000000000000
scale other --shards 3 --dry-run
scale other --shards 4
stream update other --autoscale 2..8
stream list
+consumer list ledger
+consumer lag ledger
+group list ledger
+tail clicks --group latecomers --from trim-horizon -n 1
+access user set bob --allow kinesis:Get*
+access explain bob kinesis:GetRecords other
+access key create bob
+access key limit --allow kinesis:Get*
+access user delete bob
+audit verify
stream delete other
stream describe missing
bench --duration 500ms --warm-up 0s --shards 2 --records-per-second 100
node list
safe-to-stop 1
cluster status
cluster rebalance --dry-run
+node ready
+cluster upgrade
+cluster health
+doctor
+cluster init certificates --node a=localhost
+cluster certify certificates
+backup create second-backup
+backup list backup
"""


def flags(program: Path, *command: str) -> Iterator[str]:
    """A line for each command: its name, a colon, and its flags and environment variables."""
    text = subprocess.check_output([program, *command, "--help"], text=True, env={})
    options = re.findall(r"^(?:  (-\w),? | {6})(--[\w-]+)?", text, re.MULTILINE)
    names = [name for option in options for name in option if name] + re.findall(r"\[env:\s+(\w+)=", text)
    yield f"{' '.join(['braid', *command])}: {' '.join(sorted(set(names)))}\n"
    listing = text.partition("Commands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (\S+)", listing, re.MULTILINE):
        if name != "help":
            yield from flags(program, *command, name)


def write_inputs(cluster: Cluster, legacy: bool) -> dict[str, object]:
    """Writes the files that the node and the commands read, and returns the node's settings."""
    key_id, secret = cluster.key.split(":")
    files = {
        "lines": "".join(f'{{"user": "user-{n % 7}", "page": "café {n}"}}\n' for n in range(20)),
        # More than a segment, so that the node writes a checkpoint.
        "bulk": "".join(f"{n:01000000}\n" for n in range(35)),
        "keys.toml": f'[[key]]\nid = "{key_id}"\nsecret = "{secret}"\naccount = "000000000000"\nuser = "admin"\n',
        "cluster.key": "A" * 43 + "=\n",
    }
    for name, text in files.items():
        (cluster.directory / name).write_text(text)
    keys = (
        {"kinesis_credentials": "keys.toml"} if legacy else {"credentials": "keys.toml", "cluster_key": "cluster.key"}
    )
    return {"data_groups": 1, "retention_ceiling_hours": 8760, "throttle": "on", **keys}


def record(cluster: Cluster, program: Path, out: Path) -> None:
    legacy = not has_command(program, "cluster", "upgrade")

    def lines(script: str) -> list[str]:
        return [line.lstrip("+") for line in script.strip().splitlines() if not (legacy and line.startswith("+"))]

    def output(line: str) -> list[object]:
        result = cluster.run(program, f"{line} -o json")
        assert result.returncode != 2, f"{line}: {result.stderr}"
        return [
            json.loads(text) for text in (result.stdout or result.stderr).splitlines() if text.startswith(("{", "["))
        ]

    settings = write_inputs(cluster, legacy)
    cluster.configure(1, settings)
    cluster.start(1, program)
    cluster.wait_ready(1)
    for line in lines(WRITES):
        cluster.braid(program, line)
    cluster.stop(1)
    manifest = {"stopped_ms": int(time.time() * 1000), "key": cluster.key, "settings": settings}
    (cluster.directory / "manifest.json").write_text(json.dumps(manifest))
    # RocksDB's LOG describes the machine. A node recreates its ballast.
    excluded = [f"--exclude={name}" for name in ("node-1.*", "LOG*", "ballast")]
    tar = ["tar", "--format=gnu", "--sparse", "--hole-detection=raw", "--owner=0", "--group=0", *excluded]
    subprocess.run([*tar, "-czf", out / "stored.tar.gz", "."], cwd=cluster.directory, check=True)

    cluster.start(1, program)
    cluster.wait_ready(1)
    reads = [(line, cluster.braid(program, line)) for line in lines(READS)]
    others = [(line, output(line)) for line in lines(OTHERS)]
    for name, outputs in [("values.jsonl", reads), ("keys.jsonl", others)]:
        text = "".join(json.dumps(pair, separators=(",", ":")) + "\n" for pair in outputs)
        (out / name).write_text(text.replace(str(cluster.directory), "."))
    with closing(HTTPConnection(cluster.metrics[1])) as connection:
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    series = {" ".join([name, *re.findall(r'(\w+)="', labels)]) for name, labels in re.findall(r"(?m)^(\w+)(.*)", page)}
    (out / "metrics.txt").write_text("\n".join(sorted(series)) + "\n")
    (out / "flags.txt").write_text("".join(flags(program)))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, closing(Cluster(Path(directory), 1)) as single:
        record(single, Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
