"""Gives a cluster a past. Its clocks are set back by almost the retention, so these records expire early in the run.

    past     │ ░░░░░░░░░░░░ │ ░░░      a full segment that expires
    archive  │ █            │          a few records in the same segment, which stay

The segment can't be deleted while the archive's records are on the disks, so the replicas must compact it.
"""

import subprocess
import time
from pathlib import Path

from .deployment import RETENTION_S, Deployment, Stream, write_lines
from .processes import ROOT

PAST = "past"
ARCHIVE = "archive"
ARCHIVE_RETENTION_S = 7 * 24 * 3600

# Enough for the destinations to start and to read the aged records, also on a busy machine.
EXPIRES_AFTER_S = 300
CLOCK_OFFSET_S = EXPIRES_AFTER_S - RETENTION_S

# A little more than a segment.
PAST_BYTES = 36 << 20
AGED_KEYS = 4
AGED_RECORDS_PER_KEY = 50


def past_clock(directory: Path) -> dict[str, str]:
    """The environment of a process that runs in the past."""
    library = directory / "clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, ROOT / "tests/releases/clock.c"], check=True)
    return {"LD_PRELOAD": str(library), "CLOCK_OFFSET_S": str(CLOCK_OFFSET_S)}


def write_past(deployment: Deployment) -> Stream:
    """Returns the archive."""
    cli = deployment.main.cli
    archive = Stream(ARCHIVE, cli, "", ARCHIVE, retention_s=ARCHIVE_RETENTION_S)
    cli.create("stream", ARCHIVE, f"--retention={ARCHIVE_RETENTION_S}s")
    deployment.create_stream(cli, PAST, deployment.plan.has("encryption"), "--write-rate=64MiB")
    [past_shard] = deployment.main.open_shards(PAST)
    [archive_shard] = deployment.main.open_shards(ARCHIVE)
    if archive_shard["group"] != past_shard["group"]:
        cli.run("shard", "move", ARCHIVE, archive_shard["shard"], "--to-group", past_shard["group"])

    _write_aged_records(deployment, archive)
    noise = deployment.work / "past.bin"
    noise.write_bytes(deployment.plan.rng("past").randbytes(PAST_BYTES))
    cli.run("put", PAST, "--file", noise, "--chunk-bytes=256KiB", "--retry-unknown")
    for stream in deployment.streams:
        if not stream.has_changes:
            _write_aged_records(deployment, stream)
    return archive


def is_trimmed(deployment: Deployment) -> bool:
    """Whether retention has removed the whole past, and the aged records of the streams that are being written."""
    if deployment.main.cli.ask("stream", "describe", PAST)["records"] > 0:
        return False
    for stream in deployment.streams:
        oldest_ms = stream.owner.ask("stream", "describe", stream.name)["oldest_record_ms"]
        if oldest_ms is not None and oldest_ms / 1000 < time.time() - RETENTION_S:
            return False
    return True


def _write_aged_records(deployment: Deployment, stream: Stream) -> None:
    records = [
        stream.ledger.next_record(f"{stream.label}-aged-{key}", CLOCK_OFFSET_S)
        for _ in range(AGED_RECORDS_PER_KEY)
        for key in range(AGED_KEYS)
    ]
    file = deployment.work / f"{stream.label}-aged.jsonl"
    write_lines(file, records)
    stream.owner.run("put", stream.name, "--file", file, "--key-field=key", "--producer=aged")
    stream.ledger.acknowledged.update(records)
