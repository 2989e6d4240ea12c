"""`braid.kinesis` with the real boto3."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import boto3
import braid
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from botocore.stub import Stubber
from braid.kinesis import exactly_once
from cluster import BOUND_S, UNLIMITED, wait_for
from counting import assert_once_and_in_order, records, stored

THROTTLED = "ProvisionedThroughputExceededException"
UNKNOWN = "InternalFailure"


def connect(endpoint):
    return boto3.client(
        "kinesis",
        "us-east-1",
        endpoint_url=f"http://{endpoint}",
        aws_access_key_id="test",
        aws_secret_access_key="test",
        config=Config(retries={"mode": "standard", "max_attempts": 8}),
    )


def put_records(kinesis, stream, numbers):
    entries = [{"PartitionKey": key, "Data": data} for key, data in records(numbers)]
    return kinesis.put_records(StreamName=stream.name, Records=entries)


def put_record(kinesis, stream, numbers):
    return kinesis.put_record(StreamName=stream.name, PartitionKey="key", Data=str(numbers[0]))


@contextlib.contextmanager
def clock_shifted(hours):
    with mock.patch("braid.kinesis.time", wraps=time) as clock:
        clock.time_ns = lambda: time.time_ns() + hours * 3600 * 10**9
        yield


@pytest.mark.parametrize(("put", "numbers"), [(put_record, [0]), (put_records, list(range(20)))])
@pytest.mark.parametrize("is_hooked", [False, True])
def test_a_retried_call_is_stored_twice_only_without_the_hook(stream, proxy, put, numbers, is_hooked):
    kinesis = exactly_once(connect(proxy.endpoint), "p") if is_hooked else connect(proxy.endpoint)
    with ThreadPoolExecutor() as pool:
        with proxy.losing("responses"):
            putting = pool.submit(put, kinesis, stream, numbers)
            wait_for("the records are stored", lambda: len(stored(stream)) == len(numbers))
        response = putting.result(BOUND_S)
    assert response["ResponseMetadata"]["RetryAttempts"] > 0
    # A shard whose leader has just changed may throttle its part of the retry.
    results = response.get("Records", [response])
    taken_again = [number for number, result in zip(numbers, results) if "ErrorCode" not in result]
    assert taken_again
    assert sorted(stored(stream)) == sorted(numbers if is_hooked else numbers + taken_again)


def test_throttled_calls_of_several_threads_are_repeated(cluster, new_stream):
    stream = new_stream(2, braid.Limits(write_records_per_s=250))
    kinesis = exactly_once(connect(cluster.endpoints[0]), "p")
    with ThreadPoolExecutor() as pool:
        responses = list(pool.map(lambda first: put_records(kinesis, stream, range(first, 1500, 5)), range(5)))
    assert [response["FailedRecordCount"] for response in responses] == [0] * 5
    assert_once_and_in_order(stored(stream), range(1500))


def test_a_large_call_does_not_starve_beside_another_producer(cluster, new_stream):
    def fill_the_shard():
        while not is_done.is_set():
            put_records(rival, stream, [-1] * 50)

    is_done = threading.Event()
    stream = new_stream(1, braid.Limits(write_records_per_s=200))
    rival = connect(cluster.endpoints[0])
    kinesis = exactly_once(connect(cluster.endpoints[0]), "p", retry_for=BOUND_S)
    with ThreadPoolExecutor() as pool:
        pool.submit(fill_the_shard)
        try:
            wait_for("the shard is full", lambda: put_records(rival, stream, [-1] * 200)["FailedRecordCount"])
            assert put_records(kinesis, stream, range(100))["FailedRecordCount"] == 0
        finally:
            is_done.set()
    assert_once_and_in_order([number for number in stored(stream) if number >= 0], range(100))


@pytest.mark.parametrize(("first_code", "retries", "sizes"), [(THROTTLED, 1, [4, 2, 1]), (UNKNOWN, 0, [4, 4, 2])])
def test_a_throttled_call_shrinks_after_an_unknown_outcome(stream, cluster, first_code, retries, sizes):
    def failure(code, count, retries=0):
        return {"Records": [{"ErrorCode": code} for _ in range(count)], "ResponseMetadata": {"RetryAttempts": retries}}

    def note_size(params, **_):
        sent.append(len(params["Records"]))

    sent = []
    kinesis = exactly_once(connect(cluster.endpoints[0]), "p")
    kinesis.meta.events.register("provide-client-params.kinesis.PutRecords", note_size)
    with Stubber(kinesis) as stubber:
        stubber.add_response("put_records", failure(first_code, sizes[0], retries))
        stubber.add_response("put_records", failure(THROTTLED, sizes[1]))
        stubber.add_client_error("put_records", "AccessDeniedException")
        results = put_records(kinesis, stream, range(4))["Records"]
    assert sent == sizes
    assert [result["ErrorCode"] for result in results] == [UNKNOWN] * 4, "the first attempt may still store them"


@pytest.mark.parametrize("resends", [1, 3])
def test_a_late_attempt_of_a_throttled_call_stores_nothing_twice(cluster, new_stream, resends):
    """As behind a proxy that has repeated the first call, and has returned the repeat's response."""

    def add_first_header(params, **_):
        params["headers"]["x-braid-producer"] = headers[0]

    def deliver_late(params, **_):
        headers.append(params["headers"]["x-braid-producer"])
        if len(headers) == 1 + resends:
            stream.update(limits=UNLIMITED)
            wait_for("it is stored", lambda: not put_records(late, stream, range(100, 120))["FailedRecordCount"])

    headers = []
    stream = new_stream(1, braid.Limits(write_records_per_s=1))
    late = connect(cluster.endpoints[0])
    late.meta.events.register("before-call.kinesis.PutRecords", add_first_header)
    kinesis = exactly_once(connect(cluster.endpoints[0]), "p")
    put_records(kinesis, stream, range(100))  # the shard then refuses records for 100 s
    kinesis.meta.events.register("before-call.kinesis.PutRecords", deliver_late)
    results = put_records(kinesis, stream, range(100, 120))["Records"]
    assert stored(stream) == list(range(120))
    assert [result["SequenceNumber"] for result in results] == stream.to_arrow()["sequence_number"].to_pylist()[100:]


def test_records_that_stay_throttled_are_reported(cluster, new_stream):
    stream = new_stream(1, braid.Limits(write_records_per_s=1))
    kinesis = exactly_once(connect(cluster.endpoints[0]), "p", retry_for=0.1)
    failed = [put_records(kinesis, stream, range(100))["FailedRecordCount"] for _ in range(2)]
    assert sum(failed) == 200 - len(stored(stream)) > 0


def test_a_restart_continues_and_fences_its_predecessor(cluster, new_stream):
    stream = new_stream(1)
    old = exactly_once(connect(cluster.endpoints[0]), "p")
    put_records(old, stream, range(5))
    put_records(exactly_once(connect(cluster.endpoints[1]), "p"), stream, range(5, 10))
    with pytest.raises(ClientError, match="InvalidArgumentException"):
        put_records(old, stream, range(10, 15))
    assert stored(stream) == list(range(10))
    with pytest.raises(ValueError, match="already has"):
        exactly_once(old, "other")


def test_a_fenced_producer_stays_fenced(cluster, stream, new_stream):
    with clock_shifted(hours=-25):
        old = exactly_once(connect(cluster.endpoints[0]), "p")
    stream.producer(exactly_once="p").close()
    with clock_shifted(hours=13):
        with pytest.raises(ClientError, match="was opened again"):
            put_records(old, stream, range(5))
        # No Raft group knows the successor in this stream. A new epoch would also hold in the first one.
        with pytest.raises(ClientError, match="forgotten"):
            put_records(old, new_stream(), range(5))
    assert stored(stream) == []


@pytest.mark.parametrize(("put", "numbers"), [(put_record, [0]), (put_records, list(range(20)))])
def test_a_forgotten_producer_takes_a_new_epoch(cluster, stream, put, numbers):
    with clock_shifted(hours=-25):
        kinesis = exactly_once(connect(cluster.endpoints[0]), "p")
    put(kinesis, stream, numbers)
    assert sorted(stored(stream)) == numbers


def test_a_fenced_resend_reports_the_stored_records(cluster, new_stream):
    def fence(**_):
        if len(stored(stream)) == 103:
            stream.producer(exactly_once="p").close()

    def entries(hash_key, count):
        return [{"PartitionKey": "key", "ExplicitHashKey": str(hash_key), "Data": "0"}] * count

    stream = new_stream(2, braid.Limits(write_records_per_s=1))
    kinesis = exactly_once(connect(cluster.endpoints[0]), "p")
    # The first shard then refuses records for 100 s.
    assert kinesis.put_records(StreamName=stream.name, Records=entries(0, 100))["FailedRecordCount"] == 0
    kinesis.meta.events.register("before-call.kinesis.PutRecords", fence)
    response = kinesis.put_records(StreamName=stream.name, Records=entries(2**128 - 1, 3) + entries(0, 10))
    results = response["Records"]
    assert ["SequenceNumber" in result for result in results] == [True] * 3 + [False] * 10
    assert response["FailedRecordCount"] == 10
    assert results[3]["ErrorCode"] == "InternalFailure"
    assert "was opened again" in results[3]["ErrorMessage"]
    assert results[-1]["ErrorCode"] == "ProvisionedThroughputExceededException"


@pytest.mark.parametrize(
    ("code", "status", "reported"),
    [
        ("AccessDeniedException", 400, "AccessDeniedException"),
        ("InvalidArgumentException", 400, "InternalFailure"),
        ("BadGateway", 502, "InternalFailure"),
    ],
)
def test_a_failed_resend_is_unknown_unless_it_was_refused(stream, cluster, code, status, reported):
    kinesis = exactly_once(connect(cluster.endpoints[0]), "p")
    ack = {"ShardId": "shardId-000000000000", "SequenceNumber": "1"}
    with Stubber(kinesis) as stubber:
        stubber.add_response("put_records", {"Records": [ack, {"ErrorCode": "ProvisionedThroughputExceededException"}]})
        stubber.add_client_error("put_records", code, "No; the records at indexes [0] are stored", status)
        first, second = put_records(kinesis, stream, [0, 1])["Records"]
    assert (first, second["ErrorCode"]) == (ack, reported)
    assert second["ErrorMessage"].endswith(": No")


def test_a_stubbed_response_needs_no_metadata(stream, cluster):
    kinesis = exactly_once(connect(cluster.endpoints[0]), "p")
    results = [{"ShardId": "shardId-000000000000", "SequenceNumber": "1"}]
    with Stubber(kinesis) as stubber:
        stubber.add_response("put_records", {"Records": results})
        assert put_records(kinesis, stream, [0]) == {"Records": results, "FailedRecordCount": 0}
