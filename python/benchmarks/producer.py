"""Compares the producer with boto3's `put_records`, by turns, on a running `braid dev`.

Each contender writes the same records from one thread, and waits until all are acknowledged.
"""

from __future__ import annotations

import argparse
import asyncio
import secrets
import statistics
import time
from collections.abc import Callable

import boto3
import braid

Records = list[tuple[str, bytes]]
UNTHROTTLED = braid.Limits(write_bytes_per_s=256 << 20, write_records_per_s=1_000_000)


def contenders(endpoint: str, stream: braid.Stream) -> dict[str, Callable[[Records], None]]:
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    kinesis = boto3.client("kinesis", "us-east-1", endpoint_url=f"http://{endpoint}", **keys)

    def put_records(records: Records) -> None:
        for first in range(0, len(records), 500):
            entries = [{"PartitionKey": key, "Data": data} for key, data in records[first : first + 500]]
            if failed := kinesis.put_records(StreamName=stream.name, Records=entries)["FailedRecordCount"]:
                raise RuntimeError(f"{failed} records of a put_records call failed")

    def produce(records: Records, name: str | None = None) -> None:
        with stream.producer(exactly_once=name) as producer:
            for key, data in records:
                producer.put(key, data)

    async def produce_async(records: Records) -> None:
        async with braid.AsyncClient(endpoint) as client, client.stream(stream.name).producer() as producer:
            for key, data in records:
                await producer.put(key, data)

    return {
        "boto3 put_records": put_records,
        "Producer": produce,
        "Producer, exactly once": lambda records: produce(records, "benchmark"),
        "AsyncProducer": lambda records: asyncio.run(produce_async(records)),
    }


def measure(write: Callable[[Records], None], records: Records) -> tuple[float, float]:
    """Records per second, and per CPU second of this process."""
    wall, cpu = time.perf_counter(), time.process_time()
    write(records)
    return len(records) / (time.perf_counter() - wall), len(records) / (time.process_time() - cpu)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--endpoint", default="127.0.0.1:4570")
    parser.add_argument("--records", type=int, default=20_000)
    parser.add_argument("--record-bytes", type=int, default=100)
    parser.add_argument("--shards", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    records = [(f"key-{number}", secrets.token_bytes(options.record_bytes)) for number in range(options.records)]
    with braid.Client(options.endpoint) as client:
        stream = client.stream(f"benchmark-{secrets.token_hex(4)}")
        stream.create(options.shards, limits=UNTHROTTLED)
        try:
            writers = contenders(options.endpoint, stream)
            rounds = [[measure(write, records) for write in writers.values()] for _ in range(options.rounds)]
        finally:
            stream.delete()
    print(f"{'median of the rounds':24}{'records/s':>12}{'ratio':>7}{'per CPU s':>12}{'ratio':>7}")
    for index, name in enumerate(writers):
        print(f"{name:24}", end="")
        for kind in (0, 1):
            rate = statistics.median(rates[index][kind] for rates in rounds)
            ratio = statistics.median(rates[index][kind] / rates[0][kind] for rates in rounds)
            print(f"{rate:12,.0f}{ratio:7.1f}", end="")
        print()


if __name__ == "__main__":
    main()
