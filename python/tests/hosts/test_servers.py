"""The blocking client in gunicorn, Celery and Jupyter's kernel."""

import contextlib
import os
import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster import BOUND_S, free_port, wait_for
from counting import stored, write
from jupyter_client.manager import start_new_kernel

HERE = Path(__file__).parent


@pytest.fixture
def environment(cluster, stream):
    return {**os.environ, "BRAID_ENDPOINT": ",".join(cluster.endpoints), "STREAM": stream.name}


@contextlib.contextmanager
def server(environment, *arguments):
    with subprocess.Popen([sys.executable, "-m", *arguments], cwd=HERE, env=environment) as process:
        try:
            yield process
            process.terminate()
            assert process.wait(BOUND_S) == 0
        finally:
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(10)
            process.kill()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize("flags", ["-k gevent", "-k gevent --preload", "-k gthread --threads=8 --preload"])
def test_gunicorn(stream, environment, flags):
    def get(path):
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}", timeout=BOUND_S) as response:
            return response.read().decode()

    port = free_port()
    arguments = [f"--bind=127.0.0.1:{port}", "--no-control-socket", *flags.split(), "web:application"]
    with server(environment, "gunicorn", *arguments), ThreadPoolExecutor(20) as pool:
        wait_for("gunicorn listens", lambda: is_listening(port))
        # The only worker serves other requests while this one waits.
        waiting = pool.submit(get, "next")
        wait_for("the member has joined", stream.groups)
        assert get("loop") == "loop: None"
        get("put/0")
        assert waiting.result(BOUND_S) == "0"
        assert len(set(pool.map(get, [f"put/{number}" for number in range(1, 200)]))) == 199
    assert sorted(stored(stream)) == list(range(200))


def run(environment, program):
    command = [sys.executable, "-c", program]
    return subprocess.run(
        command, env=environment, cwd=HERE, capture_output=True, text=True, timeout=BOUND_S, check=False
    )


def test_a_script_with_gevent_is_interrupted_and_flushes_at_its_end(stream, environment):
    program = """
from gevent import monkey; monkey.patch_all()
import os, signal, braid, gevent
stream = braid.Client().stream(os.environ["STREAM"])
reader = stream.reader()
with gevent.Timeout(0.1, False):
    reader.poll()
assert reader.poll(0.1) is None
producer = stream.producer(linger=20)
signal.signal(signal.SIGALRM, lambda *_: (producer.put("key", "1"), producer.flush()))
signal.setitimer(signal.ITIMER_REAL, 0.1)
print(reader.poll().records[0].json())
producer.put("key", "2")
"""
    ended = run(environment, program)
    assert (ended.returncode, ended.stdout, ended.stderr, stored(stream)) == (0, "1\n", "", [1, 2])


def test_eventlet_is_refused(environment):
    ended = run(environment, "import eventlet; eventlet.monkey_patch(); import braid; braid.Client().streams()")
    assert "RuntimeError: Braid does not work with eventlet" in ended.stderr


@pytest.mark.parametrize("before_fork", ["made", "closed", "connected"])
def test_celerys_prefork(stream, environment, tmp_path, before_fork):
    (tmp_path / "queue").mkdir()
    environment.update(QUEUE=str(tmp_path / "queue"), BEFORE_FORK=before_fork, C_FORCE_ROOT="1")
    sent = run(environment, "import jobs\nfor number in range(10): jobs.put.delay(number)")
    assert sent.returncode == 0, sent.stderr
    flags = ["--pool=prefork", "--concurrency=2", "--max-tasks-per-child=3", "--without-mingle", "--without-gossip"]
    with server(environment, "celery", "--app=jobs", "worker", *flags):
        if before_fork == "connected":
            error = tmp_path / "queue.error"
            wait_for("a task names the cause", lambda: error.exists() and "forked while" in error.read_text())
        else:
            wait_for("all tasks have run", lambda: sorted(stored(stream)) == list(range(10)))


def test_a_notebook(stream, environment, tmp_path, monkeypatch):
    def execute(code, on_output=lambda text: None):
        """Returns the cell's output, or the name of its exception."""
        output = []

        def note(message):
            if message["msg_type"] == "stream":
                output.append(message["content"]["text"])
                on_output(output[-1])

        reply = kernel.execute_interactive(code, timeout=BOUND_S, output_hook=note, stop_on_error=False)["content"]
        return reply.get("ename") or "".join(output).strip()

    for name in ("JUPYTER_RUNTIME_DIR", "IPYTHONDIR"):
        monkeypatch.setenv(name, str(tmp_path))
        environment[name] = str(tmp_path)
    manager, kernel = start_new_kernel(env=environment)
    try:
        setup = "import asyncio, os, braid\nstream = braid.Client().stream(os.environ['STREAM'])\n"
        assert execute(setup + "reader = stream.reader()\nprint(asyncio.get_running_loop().is_running())") == "True"
        waiting = "print('waiting', flush=True)\nreader.poll()"
        assert execute(waiting, lambda text: "waiting" in text and manager.interrupt_kernel()) == "KeyboardInterrupt"
        write(stream, [1])
        assert execute("print(reader.poll().records[0].json())") == "1"
        assert (
            execute("producer = stream.producer()\nawait producer.put('key', '2')\nprint(len(stream.to_pandas()))")
            == "2"
        )
        assert execute("async with braid.AsyncClient() as client:\n    print(bool(await client.streams()))") == "True"
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel()
