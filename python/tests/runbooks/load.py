"""A writer and a reader of the stream `clicks`, which have to work through every procedure."""

import json
import os
import subprocess
import threading

from cluster import BOUND_S, PROGRAM, wait_for
from counting import assert_once_and_in_order, records

_BATCH_RECORDS = 10
_PAUSE_S = 0.1


def numbers(lines):
    """An unfinished last line does not count."""
    return [json.loads(line)["number"] for line in lines.split("\n")[:-1]]


class Load:
    """The writer is one import that grows. After a restart it gets its whole input again, and skips what is stored."""

    def __init__(self, deployment):
        self.sent = 0
        self._deployment = deployment
        self._output = deployment.directory / "read.ndjson"
        self._log = deployment.directory / "load.log"
        self._clients = []
        self._is_stopping = threading.Event()

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self._is_stopping.set()
        for client in self._clients:
            client.kill()
            client.wait()

    def start(self):
        with open(self._output, "w") as output, open(self._log, "a") as log:
            options = {"env": os.environ | self._deployment.variables(), "stderr": log}
            put = [PROGRAM, "put", "clicks", "--key-field=key", "--producer=load"]
            tail = [PROGRAM, "tail", "clicks", "--from=trim-horizon", "--lines"]
            writer = subprocess.Popen(put, stdin=subprocess.PIPE, stdout=log, text=True, **options)
            self._clients = [writer, subprocess.Popen(tail, stdout=output, **options)]
        self._is_stopping.clear()
        threading.Thread(target=self._feed, args=[writer.stdin], daemon=True).start()
        self.assert_flowing()

    def assert_flowing(self):
        """Waits until the reader has each record so far, and a later one. Returns the number of the former."""
        sent = self.sent

        def has_them():
            assert all(client.poll() is None for client in self._clients), self._log.read_text()
            return set(numbers(self._output.read_text())) >= set(range(sent + 1))

        wait_for(f"new records arrive; see {self._log}", has_them)
        return sent

    def stop(self):
        """Checks that every record was acknowledged, and that the reader got it once."""
        self.assert_flowing()
        self._is_stopping.set()
        writer, reader = self._clients
        assert writer.wait(BOUND_S) == 0, self._log.read_text()
        wait_for("the reader has all records", lambda: self._output.read_text().count("\n") >= self.sent)
        reader.kill()
        reader.wait()
        assert_once_and_in_order(numbers(self._output.read_text()), range(self.sent))

    def restart(self):
        self.stop()
        self.start()

    def assert_stored(self):
        assert_once_and_in_order(numbers(self._deployment.braid("get clicks --lines")), range(self.sent))

    def _feed(self, pipe):
        with pipe:
            batch = range(self.sent)
            while True:
                pipe.writelines(f'{{"key": "{key}", "number": {number}}}\n' for key, number in records(batch))
                pipe.flush()
                self.sent = batch.stop
                if self._is_stopping.wait(_PAUSE_S):
                    return
                batch = range(self.sent, self.sent + _BATCH_RECORDS)
