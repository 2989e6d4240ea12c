"""Accounts for every record at every destination.

A stream is compared with its writers' ledger, and each destination with the stream. So a record whose outcome was
unknown may be absent, but once the stream has it, every destination must have it too.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace

from .history import Arrival, Destination, History, Record, Violation

# A violation names this many of its records.
EXAMPLES = 5

# Where records may come again, a restart repeats a few of them. A reader that forgets its position repeats far more.
REPEATED_SHARE_MAX = 0.05
REPEATS_ALWAYS_ALLOWED = 200


def check(history: History) -> list[Violation]:
    violations = check_origin(history)
    for destination in history.destinations:
        violations += check_destination(history, destination)
    return violations


def check_without_waiting(history: History) -> list[Violation]:
    """The violations that no lag explains. They count even if the next read is right."""
    lasting = [found for found in check(history) if found.kind in ("duplicated", "reordered", "misplaced")]
    origin = replace(history.origin, may_lack=history.origin.may_lack | history.ledger.stored_later)
    return lasting + [found for found in check_origin(replace(history, origin=origin)) if found.kind == "lost"]


def check_origin(history: History) -> list[Violation]:
    ledger = history.ledger
    unknown = ledger.sent_at.keys() - ledger.acknowledged
    origin = replace(history.origin, may_lack=history.origin.may_lack | unknown)
    return compare(sorted(ledger.acknowledged), origin)


def check_destination(history: History, destination: Destination) -> list[Violation]:
    stored = [arrival.record for arrival in history.origin.arrivals]
    trimmed = (history.origin.may_lack & history.ledger.acknowledged) - set(stored)
    expected = sorted(trimmed) + stored
    if destination.has_transitions:
        expected = transitions(expected)
    violations = compare(expected, destination)
    if destination.keeps_positions:
        violations += summarize("misplaced", destination, misplaced(history.origin, destination))
    return violations


def transitions(records: list[Record]) -> list[Record]:
    """The soak's alerts fire for an odd `n`, and resolve for an even one. So nearly every record causes a transition."""
    firing: dict[str, bool] = {}
    causes = []
    for record in records:
        is_odd = record.n % 2 == 1
        if is_odd != firing.get(record.key, False):
            causes.append(record)
        firing[record.key] = is_odd
    return causes


def compare(expected: list[Record], destination: Destination) -> list[Violation]:
    wanted = Counter(expected)
    arrived = Counter(arrival.record for arrival in destination.arrivals)
    lost = (wanted - arrived).keys() - destination.may_lack
    invented = arrived.keys() - wanted.keys() - destination.may_lack
    copies = count_without_allowed_repeats(destination.arrivals)
    duplicated = [record for record, count in copies.items() if count > max(wanted[record], 1)]

    violations = summarize("lost", destination, lost)
    violations += summarize("duplicated", destination, duplicated)
    violations += summarize("invented", destination, invented)
    repeats = arrived.total() - len(arrived)
    if repeats > max(REPEATS_ALWAYS_ALLOWED, arrived.total() * REPEATED_SHARE_MAX):
        violations.append(Violation("duplicated", destination.name, f"{repeats} of {arrived.total()} are repeats"))
    if destination.is_ordered:
        violations += summarize("reordered", destination, overtaken(expected, destination.arrivals))
    if not wanted.keys() - destination.may_lack:
        violations.append(Violation("untested", destination.name, "no record had to arrive here"))
    return violations


def count_without_allowed_repeats(arrivals: list[Arrival]) -> Counter[Record]:
    copies: Counter[Record] = Counter()
    may_repeat: dict[Record, bool] = {}
    for arrival in arrivals:
        if not may_repeat.get(arrival.record, False):
            copies[arrival.record] += 1
        may_repeat[arrival.record] = arrival.may_repeat
    return copies


def overtaken(expected: list[Record], arrivals: list[Arrival]) -> Iterator[Record]:
    """The records whose first copy has arrived after a later record of their key."""
    ranks = {record: rank for rank, record in enumerate(dict.fromkeys(expected))}
    highest: dict[str, int] = {}
    for record in dict.fromkeys(arrival.record for arrival in arrivals):
        if record not in ranks:
            continue
        if ranks[record] < highest.get(record.key, 0):
            yield record
        else:
            highest[record.key] = ranks[record]


def misplaced(origin: Destination, mirror: Destination) -> Iterator[Record]:
    places = {(arrival.record, arrival.position) for arrival in origin.arrivals}
    stored = {arrival.record for arrival in origin.arrivals}
    for arrival in mirror.arrivals:
        if arrival.record in stored and (arrival.record, arrival.position) not in places:
            yield arrival.record


def summarize(kind: str, destination: Destination, records: Iterable[Record]) -> list[Violation]:
    found = sorted(records)
    if not found:
        return []
    examples = ", ".join(map(str, found[:EXAMPLES]))
    return [Violation(kind, destination.name, f"{len(found)} records, such as {examples}")]
