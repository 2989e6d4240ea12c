"""Tests the checker on a run's own results: it removes and doubles a record at each destination."""

from dataclasses import replace
from random import Random

from .checker import check_destination, check_origin
from .history import Arrival, Destination, History, Violation


def check_checker(history: History, destination: Destination, rng: Random) -> list[Violation]:
    """Returns the changes that the checker has missed. The history must have no violation."""
    required = history.ledger.acknowledged - destination.may_lack
    arrivals = [arrival for arrival in destination.arrivals if arrival.record in required]
    victim = rng.choice(arrivals).record
    changes = {"lost": [arrival for arrival in destination.arrivals if arrival.record != victim]}

    if forbids_repeats(destination):
        final = [arrival for arrival in arrivals if not arrival.may_repeat]
        doubled = rng.choice(final)
        changes["duplicated"] = [*destination.arrivals, doubled]

    return [
        Violation("blind checker", destination.name, f"it misses a {kind} record")
        for kind, changed in changes.items()
        if kind not in kinds_found(history, destination, changed)
    ]


def forbids_repeats(destination: Destination) -> bool:
    return not all(arrival.may_repeat for arrival in destination.arrivals)


def kinds_found(history: History, destination: Destination, arrivals: list[Arrival]) -> set[str]:
    changed = replace(destination, arrivals=arrivals)
    if destination is history.origin:
        violations = check_origin(replace(history, origin=changed))
    else:
        violations = check_destination(history, changed)
    return {violation.kind for violation in violations}
