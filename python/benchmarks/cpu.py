"""Compares this client's CPU time per record with confluent-kafka's, by turns, on a running `braid dev`.

    ./scripts/python-run --kafka python/benchmarks/cpu.py

Kafka's broker is librdkafka's mock cluster, in another process. The time is that of all threads of this process, from
opening a producer or consumer until it is closed. Both clients have their default options. Writing waits for all
acknowledgements, and reading looks at each record's key and data.
"""

from __future__ import annotations

import argparse
import multiprocessing
import secrets
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection

import braid
import confluent_kafka

Records = list[tuple[str, bytes]]
UNTHROTTLED = braid.Limits(write_bytes_per_s=256 << 20, write_records_per_s=1_000_000, read_bytes_per_s=256 << 20)
# The mock cluster gives each topic four partitions, and keeps 5 MiB of each.
SHARDS = 4
KAFKA_BYTES_MAX = 18 << 20
KAFKA_RECORD_OVERHEAD_BYTES = 24
TIMEOUT_S = 30


def serve_kafka(parent: Connection) -> None:
    holder = confluent_kafka.Producer({"test.mock.num.brokers": 1, "log_level": 3})
    (broker,) = holder.list_topics(timeout=TIMEOUT_S).brokers.values()
    parent.send(f"{broker.host}:{broker.port}")
    parent.poll(None)


@contextmanager
def mock_kafka() -> Iterator[str]:
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=serve_kafka, args=(theirs,))
    process.start()
    theirs.close()
    try:
        yield ours.recv()
    finally:
        ours.close()
        process.join()


def write_kafka(broker: str, topic: str, records: Records) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": broker, "queue.buffering.max.messages": len(records)})
    for key, data in records:
        producer.produce(topic, data, key)
    if producer.flush(TIMEOUT_S):
        raise RuntimeError("Kafka has not acknowledged all records")


def read_kafka(broker: str, topic: str, size: int) -> None:
    consumer = confluent_kafka.Consumer({"bootstrap.servers": broker, "group.id": topic, "enable.auto.commit": False})
    consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(SHARDS)])
    deadline = time.monotonic() + TIMEOUT_S
    while size > 0:
        if time.monotonic() > deadline:
            raise RuntimeError(f"{size} bytes from Kafka are missing")
        for message in consumer.consume(1_000, 0.1):
            size -= len(message.key()) + len(message.value())
    consumer.close()


def write_braid(stream: braid.Stream, records: Records, name: str | None = None) -> None:
    with stream.producer(exactly_once=name) as producer:
        for key, data in records:
            producer.put(key, data)


def read_braid(stream: braid.Stream, size: int) -> None:
    with stream.reader() as reader:
        while size > 0:
            batch = reader.poll(TIMEOUT_S)
            if batch is None:
                raise RuntimeError(f"{size} bytes from Braid are missing")
            for record in batch:
                size -= len(record.partition_key) + len(record.data)


def cpu_time(work: Callable[[], None]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


def run_round(client: braid.Client, broker: str, records: Records) -> dict[str, tuple[float, float]]:
    """Braid's and Kafka's CPU seconds for each task."""
    name = f"benchmark-{secrets.token_hex(4)}"
    size = sum(len(key) + len(data) for key, data in records)
    stream = client.stream(name)
    stream.create(SHARDS, limits=UNTHROTTLED)
    try:
        write = cpu_time(lambda: write_braid(stream, records)), cpu_time(lambda: write_kafka(broker, name, records))
        read = cpu_time(lambda: read_braid(stream, size)), cpu_time(lambda: read_kafka(broker, name, size))
        once = cpu_time(lambda: write_braid(stream, records, "benchmark"))
    finally:
        stream.delete()
    return {"write": write, "read": read, "write, Braid exactly once": (once, write[1])}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--endpoint", help="by default BRAID_ENDPOINT, or the nodes of `braid dev`")
    parser.add_argument("--records", type=int, default=150_000)
    parser.add_argument("--record-bytes", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    if options.records * (options.record_bytes + KAFKA_RECORD_OVERHEAD_BYTES) > KAFKA_BYTES_MAX:
        parser.error(f"the mock cluster keeps only {KAFKA_BYTES_MAX >> 20} MiB: lower --records or --record-bytes")
    records = [(f"key-{number}", secrets.token_bytes(options.record_bytes)) for number in range(options.records)]
    with mock_kafka() as broker, braid.Client(options.endpoint) as client:
        rounds = [run_round(client, broker, records) for _ in range(options.rounds)]
    print(f"{'µs per record, median':28}{'Braid':>7}{'Kafka':>7}{'ratio':>7}  (lowest, highest)")
    for task in rounds[0]:
        ours, theirs = (statistics.median(times[task][side] for times in rounds) / len(records) for side in (0, 1))
        ratios = [times[task][0] / times[task][1] for times in rounds]
        spread = f"({min(ratios):.2f}, {max(ratios):.2f})"
        print(f"{task:28}{ours * 1e6:7.2f}{theirs * 1e6:7.2f}{statistics.median(ratios):7.2f}  {spread}")


if __name__ == "__main__":
    main()
