"""A reset does what its preview says."""

import json
from datetime import datetime, timezone

import pytest
from copies import copy, deliver, expect, expect_processed
from counting import reshard
from lakes import ids
from pipelines import put


@pytest.mark.parametrize("destination", ["files", "postgres", "iceberg"])
def test_it_repeats_and_skips_what_it_has_announced(cli, refused, stream, warehouse, tmp_path, destination):
    def read():
        if destination == "files":
            lines = b"".join(file.read_bytes() for file in tmp_path.rglob("*.jsonl")).splitlines()
            return sorted(json.loads(line)["id"] for line in lines)
        return ids(tmp_path) if destination == "iceberg" else sorted(map(int, warehouse("TABLE out").split()))

    def put_ids(start):
        put(stream, ({"id": number} for number in range(start, start + 10)), key=str)

    def preview(position):
        (counts,) = cli("delivery", "reset", "out", "--to", position, "--dry-run")
        return counts["repeated"], counts["skipped"]

    if destination == "postgres":
        copy(cli, stream, warehouse, "out", "--create-table=id int")
    else:
        deliver(cli, "out", stream, tmp_path.as_uri(), *["--format=iceberg"] * (destination == "iceberg"))
    put_ids(0)
    expect_processed(cli, "out", 10)
    middle = datetime.now(timezone.utc).isoformat(timespec="milliseconds")
    put_ids(10)
    reshard(stream)
    put_ids(20)
    expect_processed(cli, "out", 30)
    assert (preview(middle), preview("trim-horizon"), preview("latest")) == ((20, 0), (30, 0), (0, 0))
    assert "repeats 20 records" in refused("delivery", "reset", "out", "--to", middle)
    assert "in the future" in refused("delivery", "reset", "out", "--to=2099-01-01", "--yes")
    cli("delivery", "reset", "out", "--to", middle, "--yes")
    expect_processed(cli, "out", 20)
    assert read() == sorted([*range(30), *range(10, 30)])

    cli("delivery", "pause", "out")
    put_ids(30)
    assert preview("latest") == (0, 10)
    cli("delivery", "reset", "out", "--to=latest", "--yes")
    put_ids(40)
    cli("delivery", "resume", "out")
    expect(read, sorted([*range(30), *range(10, 30), *range(40, 50)]))
