"""Records the API of a release's Python client, and positions that it hands to programs and to Spark.

It runs with that client, and writes to the cluster that BRAID_ENDPOINT names: record_python.py SOURCES OUT
"""

import json
import sys
from pathlib import Path

import braid
import python_api
from braid._micro_batches import latest_offset, limit_offset
from braid._portal import run

STREAM = "orders"
RECORDS = 60
READ = 25


def positions(stream: braid.Stream) -> dict[str, object]:
    """Both positions are in the middle of the records, and of a split."""
    stream.create(2)
    with stream.reader() as reader:
        start = reader.checkpoint()
    for first in (0, RECORDS // 2):
        with stream.producer() as producer:
            for number in range(first, first + RECORDS // 2):
                producer.put(f"key-{number}", str(number))
        if first == 0:
            stream.split(stream.shards()[0].id)

    unread = set(range(RECORDS))
    with stream.reader(max_batch_records=1) as reader:
        while len(unread) > RECORDS - READ:
            unread -= {int(record.data) for record in next(iter(reader)).records}
        checkpoint = reader.checkpoint()

    # What the data source returns to Spark for the first micro-batch, with maxRecordsPerBatch.
    transport = stream._inner._transport
    latest = run(latest_offset(transport, STREAM, start, fail_on_data_loss=True))
    offsets = [start, run(limit_offset(transport, STREAM, start, latest, READ))]
    return {
        "stream": STREAM,
        "records": RECORDS,
        "reader": {"checkpoint": checkpoint, "unread": sorted(unread)},
        "spark": {"offsets": offsets, "records_between": READ},
    }


if __name__ == "__main__":
    sources, out = map(Path, sys.argv[1:])
    (out / "python-api.txt").write_text("".join(f"{line}\n" for line in sorted(python_api.listing(sources))))
    with braid.Client() as client:
        (out / "python-positions.json").write_text(json.dumps(positions(client.stream(STREAM))) + "\n")
