"""Programs that end without closing their producer or consumer."""

import subprocess
import sys

import pytest
from cluster import BOUND_S
from counting import stored, write

PROGRAM = """
import asyncio, concurrent.futures, multiprocessing, sys, threading, braid

endpoints, name, fails = sys.argv[1], sys.argv[2], sys.argv[3] == "fails"
fork = multiprocessing.get_context("fork")

def blocking():
    stream = braid.Client(endpoints).stream(name)
    producer = stream.producer(linger=20)
    if fails:
        stream.delete()
    for number in range(100):
        producer.put("k", str(number))

async def in_loop(**options):
    stream = braid.AsyncClient(endpoints).stream(name)
    producer = await stream.producer(**options)
    if fails:
        await stream.delete()
    for number in range(100):
        await producer.put("k", str(number))

async def in_flight(**options):
    await in_loop(linger=0, **options)
    for _ in range(4):
        await asyncio.sleep(0)

async def while_closing():
    producer = await braid.AsyncClient(endpoints).stream(name).producer(linger=20)
    await producer.put("k", "0")
    asyncio.create_task(producer.close())
    await asyncio.sleep(0)

def in_worker(work):
    worker = fork.Process(target=work)
    worker.start()
    worker.join()
    sys.exit(worker.exitcode)

def after_main_thread():
    stream = braid.Client(endpoints).stream(name)
    producer = stream.producer(linger=20)
    def work():
        threading.main_thread().join()
        for number in range(100):
            producer.put("k", str(number))
    threading.Thread(target=work).start()
"""


def run(cluster, stream, ending, outcome="works"):
    command = [sys.executable, "-c", PROGRAM + ending, ",".join(cluster.endpoints), stream.name, outcome]
    return subprocess.run(command, capture_output=True, text=True, timeout=BOUND_S, check=False)


ENDINGS = [
    "blocking()",
    "asyncio.run(in_loop())",
    "asyncio.new_event_loop().run_until_complete(in_loop(linger=20))",
    "in_worker(blocking)",
    "in_worker(lambda: asyncio.run(in_loop()))",
]


@pytest.mark.parametrize(
    "ending",
    [
        *ENDINGS,
        "asyncio.run(in_flight(exactly_once='p'))",
        "in_worker(after_main_thread)",
        "with concurrent.futures.ProcessPoolExecutor(1, fork) as pool: pool.submit(blocking).result()",
    ],
)
def test_it_loses_nothing(cluster, stream, ending):
    ended = run(cluster, stream, ending)
    assert (ended.returncode, ended.stderr, stored(stream)) == (0, "", list(range(100)))


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_failure_is_reported_and_sets_the_exit_status(cluster, stream, ending):
    ended = run(cluster, stream, ending, "fails")
    assert ended.returncode == 120
    assert ended.stderr.count("a producer was not closed: 100 records were refused") == 1, ended.stderr


def test_a_call_in_flight_is_repeated_if_duplicates_are_allowed(cluster, stream):
    ended = run(cluster, stream, "asyncio.run(in_flight(retry_unknown=True))")
    assert (ended.returncode, ended.stderr, set(stored(stream))) == (0, "", set(range(100)))


def test_a_cancelled_close_stores_its_records_or_reports_them(cluster, stream):
    ended = run(cluster, stream, "asyncio.run(while_closing())")
    is_reported = ended.returncode == 120 and "0 records were refused, and 1 may or may not be stored" in ended.stderr
    assert is_reported or (ended.returncode, stored(stream)) == (0, [0]), ended.stderr


def test_a_closed_event_loop_is_reported(cluster, stream):
    ending = "loop = asyncio.new_event_loop(); loop.run_until_complete(in_loop(linger=20)); loop.close()"
    ended = run(cluster, stream, ending)
    assert (ended.returncode, stored(stream)) == (120, [])
    assert "its event loop is closed: 100 records are lost" in ended.stderr


def test_on_revoke_does_not_commit_the_last_batch_at_exit(cluster, new_stream):
    stream = new_stream(1)
    write(stream, range(10))
    ending = (
        "member = braid.Client(endpoints).stream(name).group('billing', on_revoke=lambda _: print(member.commit()))\n"
        "for batch in member: sys.exit(3)"
    )
    ended = run(cluster, stream, ending)
    assert (ended.returncode, ended.stdout, ended.stderr) == (3, "None\n", "")
    (shard,) = stream.groups()["billing"].shards.values()
    assert not shard.committed
