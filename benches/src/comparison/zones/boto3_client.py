"""Writes or reads a stream with boto3, through one node in each zone. boto3.rs runs this, and sets the credentials.

write ENDPOINTS STREAM < LINES
read ENDPOINTS STREAM RECORDS
"""

import sys
from typing import Any

import boto3
from botocore.config import Config

CALL_RECORDS = 500


def connect(endpoint: str) -> Any:
    # A retry would send bytes twice.
    config = Config(retries={"total_max_attempts": 1}, proxies={})
    return boto3.client("kinesis", endpoint_url=f"http://{endpoint}", region_name="us-east-1", config=config)


def write(clients: list[Any], stream: str, lines: list[bytes]) -> None:
    records = [{"PartitionKey": str(nth), "Data": line} for nth, line in enumerate(lines)]
    for call, start in enumerate(range(0, len(records), CALL_RECORDS)):
        client = clients[call % len(clients)]
        response = client.put_records(StreamName=stream, Records=records[start : start + CALL_RECORDS])
        if response["FailedRecordCount"]:
            sys.exit(f"{response['FailedRecordCount']} records failed")


def count_records(client: Any, stream: str) -> int:
    count = 0
    for shard in client.list_shards(StreamName=stream)["Shards"]:
        start = client.get_shard_iterator(StreamName=stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
        page = client.get_records(ShardIterator=start["ShardIterator"])
        while page["Records"] or page["MillisBehindLatest"]:
            count += len(page["Records"])
            page = client.get_records(ShardIterator=page["NextShardIterator"])
    return count


def main() -> None:
    action, endpoints, stream = sys.argv[1:4]
    clients = [connect(endpoint) for endpoint in endpoints.split(",")]
    if action == "write":
        write(clients, stream, sys.stdin.buffer.read().splitlines())
        return
    for client in clients:
        count = count_records(client, stream)
        if count != int(sys.argv[4]):
            sys.exit(f"read {count} of {sys.argv[4]} records")


if __name__ == "__main__":
    main()
