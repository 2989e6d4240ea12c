"""What the scenarios of jobs share."""

import http.client
import json
import queue
import time
import uuid
from contextlib import suppress
from urllib.parse import urlsplit

from fleet import BOUND_S, Device, eventually


class Worker(Device):
    """A device that speaks AWS's job topics by hand."""

    def __init__(self, fleet, thing, port, files=None):
        super().__init__(fleet, files or thing, port, thing)
        self.prefix = f"$aws/things/{thing}/jobs/"
        if self.wait(self.client.subscribe(self.prefix + "#", 1)[1]) is None:
            raise ConnectionError

    def ask(self, operation, **request):
        token = str(uuid.uuid4())
        self.publish(self.prefix + operation, {**request, "clientToken": token})
        while eventually("a response", lambda: self.messages.qsize() or self.ends.qsize()) and self.ends.empty():
            if (response := self.next_json()).get("clientToken") == token:
                return response
        raise ConnectionError

    def start(self):
        deadline = time.monotonic() + BOUND_S
        while not (execution := self.ask("start-next").get("execution")):
            with suppress(queue.Empty):
                self.messages.get(timeout=2)  # a notification, unless `ask` has dropped it
            if time.monotonic() > deadline:
                raise TimeoutError("waited in vain for a job")
        return execution


def download(fleet, url, headers=None, port=None):
    """The response, with its body unread. `port` names another gateway."""
    parts = urlsplit(url)
    assert parts.hostname == "localhost", url
    connection = http.client.HTTPSConnection("localhost", port or parts.port, context=fleet.tls(), timeout=BOUND_S)
    connection.request("GET", f"{parts.path}?{parts.query}", headers={"Connection": "close", **(headers or {})})
    return connection.getresponse()


def describe(fleet, job):
    return json.loads(fleet.run(f"braid job describe {job} -o json"))


def histories(fleet, job):
    """Each thing's statuses, from the stream of events, without copies."""
    events = {
        (event["eventId"], event["status"]): event for event in fleet.records("job-events") if event["jobId"] == job
    }
    things = {}
    for event in sorted(events.values(), key=lambda event: int(event["eventId"].split("/")[-1])):
        things.setdefault(event["thingName"], []).append(event["status"])
    return things
