"""The blocking client in signal handlers, logging handlers, forks and event loops. tests/hosts has the real servers."""

import asyncio
import subprocess
import sys

from cluster import BOUND_S
from counting import stored, take, write

PRELUDE = """
import itertools, logging, logging.config, os, signal, sys, time, braid
client = braid.Client(sys.argv[1])
stream = client.stream(sys.argv[2])
"""


def run(cluster, stream, program):
    command = [sys.executable, "-c", PRELUDE + program, ",".join(cluster.endpoints), stream.name]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=BOUND_S, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
    return ended.stdout


def test_a_signal_handler_puts_and_closes_at_every_step_of_a_put(cluster, stream):
    program = """
def on_signal(*_):
    producer.put("handler", str(-1 - step))
    producer.close()

def signal_at_step(frame, event, argument):
    if next(steps) == step:
        signal.raise_signal(signal.SIGTERM)

signal.signal(signal.SIGTERM, on_signal)
for step in itertools.count():
    steps = itertools.count()
    producer = stream.producer()
    sys.setprofile(signal_at_step)
    try:
        producer.put("main", str(step))
        print(step)
    except RuntimeError as error:
        assert "closed" in str(error)
    sys.setprofile(None)
    if next(steps) <= step:
        break
    print(-1 - step)
"""
    accepted = sorted(map(int, run(cluster, stream, program).split()))
    assert sorted(stored(stream)) == accepted
    assert accepted[0] < -20


def test_a_signal_handler_closes_a_member_that_waits(cluster, stream):
    program = """
member = stream.group("billing", on_revoke=lambda shard_ids: print(len(shard_ids)), on_assign=lambda _: signal.setitimer(signal.ITIMER_REAL, 0.05))
signal.signal(signal.SIGALRM, lambda *_: member.close())
print(list(member))
"""
    assert run(cluster, stream, program) == "2\n[]\n"


HANDLER = """
class Handler(logging.Handler):
    def __init__(self):
        super().__init__()
        self.producer = stream.producer()

    def emit(self, record):
        delivery = self.producer.put(record.name, self.format(record), on_delivery=ON_DELIVERY.get(record.msg))
        if record.name == "app":
            delivery.result()

    def flush(self):
        self.producer.flush()

ON_DELIVERY = {"fail": lambda _: 1 / 0}
def configure():
    logging.config.dictConfig({
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"braid": {"()": Handler}},
        "root": {"level": "DEBUG", "handlers": ["braid"]},
    })
"""


def test_a_logging_handler_writes_to_braid_also_what_braid_logs(cluster, stream):
    program = """
for message in ("first", "fail", "last"):
    configure()  # it holds logging's lock, and flushes the previous handler
    logging.getLogger("app").info(message)
    while message == "fail" and "braid" not in stream.to_arrow()["partition_key"].to_pylist():
        time.sleep(0.01)
"""
    run(cluster, stream, HANDLER + program)
    frame = stream.to_pandas()
    assert list(frame[frame.partition_key == "app"].data) == [b"first", b"fail", b"last"]
    assert set(frame.partition_key) == {"app", "braid"}, "no call has caused another"
    assert any(b"ZeroDivisionError" in data for data in frame[frame.partition_key == "braid"].data)


def test_a_fork_works_unless_a_client_is_connected(cluster, stream):
    program = """
def in_child(work):
    if os.fork() == 0:
        try:
            work()
        except RuntimeError as error:
            print(error, flush=True)
        os._exit(0)
    assert os.wait()[1] == 0

def put(stream, data):
    with stream.producer() as producer:
        producer.put("key", data)

in_child(lambda: put(stream, "1"))
put(stream, "2")
producer = stream.producer()
in_child(client.streams)
in_child(lambda: producer.put("key", "lost"))
client.close()
in_child(lambda: put(braid.Client(sys.argv[1]).stream(stream.name), "3"))
"""
    assert run(cluster, stream, program).count("forked while a Braid client was connected") == 2
    assert stored(stream) == [1, 2, 3]


FORK_AFTER_CLOSE = """
def use():
    with braid.Client(sys.argv[1]) as client:
        client.streams()

def use_and_fork():
    use()
    if os.fork() == 0:
        signal.alarm(30)
        try:
            use()
            print("works", flush=True)
        except RuntimeError as error:
            print(error, flush=True)
        os._exit(0)
    assert os.wait()[1] == 0
"""


def test_a_fork_right_after_close_waits_for_grpcs_threads(cluster, stream):
    program = FORK_AFTER_CLOSE + "for _ in range(40): use_and_fork()"
    assert run(cluster, stream, program) == "works\n" * 40


def test_a_fork_beside_another_librarys_channel_names_the_cause(cluster, stream):
    program = """
import grpc
channel = grpc.insecure_channel(sys.argv[1].split(",")[0])
grpc.channel_ready_future(channel).result()
use_and_fork()
"""
    assert "gRPC's threads still ran" in run(cluster, stream, FORK_AFTER_CLOSE + program)


def test_the_blocking_client_works_in_a_running_event_loop(stream):
    async def cell():
        write(stream, range(10))
        with stream.producer() as producer, stream.reader() as reader:
            await producer.put("key", "10")
            return take(reader, 11)

    assert sorted(asyncio.run(cell())) == list(range(11))
