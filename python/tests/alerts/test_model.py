"""Alerts equal a model of them while workers are killed, and shards split and merge."""

import json
import random
import time
from collections import defaultdict
from datetime import datetime

from cluster import wait_for
from counting import reshard
from receivers import transitions, webhook

DEVICES = 25
ROUNDS = 8
ROUND_S = 7
FOR_MS, RESOLVE_MS, SILENT_MS, WINDOW_MS = 700, 400, 1_500, 2_000
ALERTS = {
    "instant": ["--when=temp > 30"],
    "held": ["--when=temp > 30", f"--for={FOR_MS}ms", f"--resolve-after={RESOLVE_MS}ms"],
    "dead": [f"--silent={SILENT_MS}ms", f"--resolve-after={RESOLVE_MS}ms"],
    "rare": [f"--window={WINDOW_MS}ms", "--when=count(*) < 3"],
}


def follow(outcomes, for_ms, resolve_ms, end_ms):
    """`outcomes` has a time and a truth value, in order. The state follows a value that has lasted its hold time."""
    runs = [outcome for nth, outcome in enumerate(outcomes) if nth == 0 or outcome[1] != outcomes[nth - 1][1]]
    is_firing = False
    for (start_ms, holds), (next_ms, _) in zip(runs, [*runs[1:], (float("inf"), None)]):
        hold_ms = for_ms if holds else resolve_ms
        if holds != is_firing and (hold_ms == 0 or start_ms + hold_ms < next_ms) and start_ms + hold_ms <= end_ms:
            is_firing = holds
            yield start_ms + hold_ms, "firing" if holds else "resolved"


def model(name, readings, end_ms):
    """`readings` has the arrivals and temperatures of one device."""
    arrivals = [arrival_ms for arrival_ms, _ in readings]
    if name == "dead":
        outcomes = []
        for arrival_ms, next_ms in zip(arrivals, [*arrivals[1:], float("inf")]):
            outcomes.append((arrival_ms, False))
            if next_ms > arrival_ms + SILENT_MS:
                outcomes.append((arrival_ms + SILENT_MS, True))
        return list(follow(outcomes, 0, RESOLVE_MS, end_ms))
    if name == "rare":
        starts = range(arrivals[0] // WINDOW_MS * WINDOW_MS, end_ms, WINDOW_MS)
        counts = [(start + WINDOW_MS, sum(start <= ms < start + WINDOW_MS for ms in arrivals)) for start in starts]
        return list(follow([(end, count < 3) for end, count in counts], 0, 0, end_ms))
    outcomes = [(arrival_ms, temp > 30) for arrival_ms, temp in readings if temp is not None]
    return list(follow(outcomes, *((FOR_MS, RESOLVE_MS) if name == "held" else (0, 0)), end_ms))


def by_device(rows, end_ms):
    found = defaultdict(list)
    for row in rows:
        time_ms = round(datetime.fromisoformat(row["time"].replace("Z", "+00:00")).timestamp() * 1000)
        if time_ms <= end_ms:
            found[row["key"]["device"]].append((time_ms, row["state"]))
    return found


def send_readings(stream, draw, fault):
    """Each device now and then falls silent, and changes between hot and cold."""
    is_hot, is_silent = [False] * DEVICES, [False] * DEVICES
    with stream.producer(exactly_once="test") as producer:
        for nth in range(ROUNDS):
            fault(nth)
            for _ in range(ROUND_S * 10):
                for device in range(DEVICES):
                    is_silent[device] ^= draw.random() < 0.04
                    for _ in range(0 if is_silent[device] else draw.choice([0, 1, 1, 2])):
                        is_hot[device] ^= draw.random() < 0.12
                        temp = None if draw.random() < 0.1 else 35 if is_hot[device] else 20
                        producer.put(f"d{device}", json.dumps({"device": f"d{device}", "temp": temp}))
                # The devices' pace.
                time.sleep(0.1)


def test_transitions_are_written_once_and_notified_at_least_once(client, cli, new_stream, replace_worker, tmp_path):
    def fault(nth):
        if nth % 2:
            replace_worker(keep=nth == 3)
        if nth in (2, 5):
            reshard(stream)
        if nth == 4:
            reshard(client.stream(f"{stream.name}.alerts"))
        if nth == 6:
            cli("alert", "pause", "dead", "--no-wait")

    def is_past(name, time_ms):
        return (cli("alert", "describe", name)[0].get("watermark_ms") or 0) > time_ms

    def notified():
        return {alert["annotations"]["id"] for sent in hook.requests for alert in json.loads(sent.body)["alerts"]}

    stream = new_stream(3)
    client.stream(f"{stream.name}.alerts").create(3)
    (tmp_path / "worker.toml").write_text('hosts = ["127.0.0.1"]')
    replace_worker()
    with webhook() as hook:
        for name, flags in ALERTS.items():
            # A busy machine may take seconds to commit a record.
            cli("alert", "create", name, "--stream", stream.name, "--by=device", "--late=5s", "--to", hook.url, *flags)
        created_ms = time.time() * 1000
        wait_for("a whole window", lambda: is_past("rare", created_ms - 5_000 + WINDOW_MS))
        send_readings(stream, random.Random(98), fault)
        cli("alert", "resume", "dead", "--no-wait")

        readings = defaultdict(list)
        for record in stream.to_arrow().sort_by("arrival_time").to_pylist():
            arrival_ms = round(record["arrival_time"].timestamp() * 1000)
            readings[record["partition_key"]].append((arrival_ms, json.loads(record["data"])["temp"]))
        end_ms = max(own[-1][0] for own in readings.values()) + 3 * WINDOW_MS
        for name in ALERTS:
            wait_for(f"{name} has passed the end", lambda name=name: is_past(name, end_ms), bound_s=180)
            expected = {device: found for device, own in readings.items() if (found := model(name, own, end_ms))}
            written = sorted(transitions(client, stream, name), key=lambda row: row["time"])
            assert by_device(written, end_ms) == expected, name
            assert by_device(cli("alert", "test", name), end_ms) == expected, name
            assert len(written) > 4 * DEVICES
            wait_for("the notifications", lambda written=written: {row["id"] for row in written} <= notified())
            described = cli("alert", "describe", name)[0]
            assert described["totals"]["delivered"] == sum(map(len, readings.values()))

    firing = {alert["name"]: len(alert["firing"]) for alert in cli("alert", "list", "--stream", stream.name)[0]}
    assert firing["dead"] == firing["rare"] == DEVICES
    for name in ALERTS:
        cli("alert", "delete", name, "--yes")
