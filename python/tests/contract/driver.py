"""Lets the scenarios drive the Python client: see clients.py. It uses only the public API."""

import concurrent.futures
import contextlib
import functools
import json
import sys
import time

import braid


def record(number, keys, size):
    return f"key-{number % keys}", str(number).ljust(size)


def outcome(delivery, timeout=None):
    try:
        delivery.result(timeout)
    except (braid.OutcomeUnknownError, concurrent.futures.TimeoutError):
        return "unknown"
    except braid.BraidError:
        return "refused"
    return "acked"


class Producer:
    def __init__(self, stream, **options):
        self._producer = stream.producer(**options)
        self._outcomes = []

    def queue(self, first, end, **shape):
        for number in range(first, end):
            self._producer.put(*record(number, **shape), on_delivery=functools.partial(self._note, number))

    def put(self, timeout, **shape):
        deadline = time.monotonic() + timeout
        try:
            delivery = self._producer.put(*record(**shape), timeout=timeout)
        except TimeoutError:
            return "refused"
        return outcome(delivery, max(0, deadline - time.monotonic()))

    def flush(self, timeout=None):
        try:
            with contextlib.suppress(braid.DeliveryError):  # `outcomes` has the failures
                self._producer.flush(timeout=timeout)
        except TimeoutError:
            return False
        return True

    def outcomes(self):
        return list(self._outcomes)

    def close(self, timeout=None):
        with contextlib.suppress(braid.DeliveryError):
            self._producer.close(timeout=timeout)

    def _note(self, number, delivery):
        self._outcomes.append((number, outcome(delivery)))


class Consumer:
    def __init__(self, consumer):
        self._consumer = consumer

    def poll(self, timeout):
        batch = self._consumer.poll(timeout)
        if batch is None:
            return None
        return {"shard": batch.shard_id, "numbers": [int(record.data) for record in batch], "missed": batch.missed}

    def close(self):
        self._consumer.close()


class Reader(Consumer):
    def __init__(self, stream, checkpoint=None, **options):
        if checkpoint is not None:
            options["start"] = checkpoint
        super().__init__(stream.reader(**options))

    def checkpoint(self):
        return self._consumer.checkpoint()


class Member(Consumer):
    def __init__(self, stream, group, name=None, manual=False, callbacks=False, commit_on_revoke=False, **options):
        self._events = []
        self._commits_on_revoke = commit_on_revoke
        if manual:
            options.update(auto_commit=False)
        if callbacks:
            options.update(on_assign=self._on_assign, on_revoke=self._on_revoke)
        super().__init__(stream.group(group, member=name, **options))

    def commit(self):
        self._consumer.commit()

    def events(self):
        return self._events

    def _on_assign(self, shards):
        self._events.append(("assign", shards))

    def _on_revoke(self, shards):
        if self._commits_on_revoke:
            self.commit()
        self._events.append(("revoke", shards))


def main():
    client = braid.Client()
    handles = []

    def serve(call, handle=None, **arguments):
        if handle is not None:
            return getattr(handles[handle], call)(**arguments)
        kind = {"producer": Producer, "reader": Reader, "member": Member}[call]
        handles.append(kind(client.stream(arguments.pop("stream")), **arguments))
        return len(handles) - 1

    for line in sys.stdin:
        try:
            response = {"result": serve(**json.loads(line))}
        except braid.BraidError as error:
            response = {"error": str(error), "reason": error.reason}
        print(json.dumps(response), flush=True)


if __name__ == "__main__":
    main()
