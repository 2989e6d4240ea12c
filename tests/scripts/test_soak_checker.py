"""The soak's checkers fail for each kind of wrong result, at each kind of destination."""

import sys
import unittest
from dataclasses import replace
from random import Random
from unittest import mock

from checkout import ROOT

sys.path.append(str(ROOT / "jepsen"))

from soak import canary, checker, health, plan
from soak.health import Interval, Measure, Sample, Verdict
from soak.history import Arrival, Destination, History, Ledger, Record

VICTIM = Record("a", 2)


def sound_history() -> History:
    """Has one destination with each of the guarantees that jepsen/soak/destinations.py assigns."""
    ledger = Ledger()
    records = [ledger.next_record(key) for _ in range(4) for key in "ab"]
    ledger.acknowledged.update(records)
    stored = [Arrival(record, position=str(offset)) for offset, record in enumerate(records)]
    once = [Arrival(record) for record in records]
    repeatable = [Arrival(record, may_repeat=True) for record in records]
    destinations = [
        Destination("committing group", once),
        Destination("table", once, is_ordered=False),
        Destination("alert", once, has_transitions=True),
        Destination("mirror", stored, keeps_positions=True),
        Destination("group", repeatable),
        Destination("webhook", repeatable, has_transitions=True),
    ]
    return History(ledger, Destination("stream", stored), destinations)


def found(history: History) -> set[tuple[str, str]]:
    return {(violation.kind, violation.place) for violation in checker.check(history)}


def index_of(record: Record, arrivals: list[Arrival]) -> int:
    return [arrival.record for arrival in arrivals].index(record)


class Records(unittest.TestCase):
    def setUp(self) -> None:
        self.history = sound_history()
        self.places = {place.name: place for place in (self.history.origin, *self.history.destinations)}

    def change(self, name: str, arrivals: list[Arrival], **fields: object) -> History:
        changed = replace(self.places[name], arrivals=arrivals, **fields)
        if name == "stream":
            return replace(self.history, origin=changed, destinations=[])
        return replace(self.history, destinations=[changed])

    def test_a_sound_history_passes(self) -> None:
        self.assertEqual(found(self.history), set())

    def test_a_removed_record_is_lost_everywhere(self) -> None:
        for name, place in self.places.items():
            for victim in place.arrivals:
                with self.subTest(name, victim=victim):
                    rest = [arrival for arrival in place.arrivals if arrival != victim]
                    self.assertEqual(found(self.change(name, rest)), {("lost", name)})

    def test_a_doubled_record_is_found_unless_the_guarantee_is_at_least_once(self) -> None:
        for name, place in self.places.items():
            expected = set() if name in ("group", "webhook") else {("duplicated", name)}
            for victim in place.arrivals:
                with self.subTest(name, victim=victim):
                    self.assertEqual(found(self.change(name, [*place.arrivals, victim])), expected)

    def test_a_record_may_repeat_only_until_it_is_committed(self) -> None:
        arrivals = self.places["committing group"].arrivals
        uncommitted = Arrival(VICTIM, may_repeat=True)
        nth = index_of(VICTIM, arrivals)
        before = [*arrivals[:nth], uncommitted, *arrivals[nth:]]
        self.assertEqual(found(self.change("committing group", before)), set())
        after = [*arrivals, uncommitted]
        self.assertEqual(found(self.change("committing group", after)), {("duplicated", "committing group")})

    def test_swapped_records_of_a_key_are_found_unless_in_a_table(self) -> None:
        for name, place in self.places.items():
            with self.subTest(name):
                arrivals = list(place.arrivals)
                arrivals.append(arrivals.pop(index_of(VICTIM, arrivals)))
                expected = set() if name == "table" else {("reordered", name)}
                self.assertEqual(found(self.change(name, arrivals)), expected)

    def test_a_foreign_record_is_found_everywhere(self) -> None:
        for name, place in self.places.items():
            with self.subTest(name):
                arrivals = [*place.arrivals, Arrival(Record("other", 1))]
                self.assertEqual(found(self.change(name, arrivals)), {("invented", name)})

    def test_a_changed_payload_is_another_record(self) -> None:
        self.assertEqual(Record.from_fields(VICTIM.to_fields()), VICTIM)
        self.assertNotEqual(Record.from_fields(VICTIM.to_fields() | {"text": "changed"}), VICTIM)

    def test_a_mirror_keeps_positions(self) -> None:
        first, *rest = self.places["mirror"].arrivals
        moved = [first._replace(position="elsewhere"), *rest]
        self.assertEqual(found(self.change("mirror", moved)), {("misplaced", "mirror")})

    def test_an_unknown_record_must_arrive_everywhere_once_the_stream_has_it(self) -> None:
        unknown = self.history.ledger.next_record("a")
        self.assertEqual(found(self.history), set())
        origin = replace(self.history.origin, arrivals=[*self.history.origin.arrivals, Arrival(unknown)])
        expected = {("lost", place.name) for place in self.history.destinations}
        self.assertEqual(found(replace(self.history, origin=origin)), expected)

    def test_a_table_has_a_resent_record_as_often_as_the_stream(self) -> None:
        resent = Arrival(self.history.ledger.next_record("a"), may_repeat=True)
        origin = replace(self.history.origin, arrivals=[*self.history.origin.arrivals, resent, resent])
        for copies, expected in (1, {("lost", "table")}), (2, set()), (3, {("duplicated", "table")}):
            history = self.change("table", self.places["table"].arrivals + [Arrival(resent.record)] * copies)
            self.assertEqual(found(replace(history, origin=origin)), expected)

    def test_an_expired_record_must_still_be_in_a_table(self) -> None:
        oldest, *rest = self.history.origin.arrivals
        origin = replace(self.history.origin, arrivals=rest, may_lack=frozenset([oldest.record]))
        self.assertEqual(found(replace(self.history, origin=origin)), set())
        self.assertEqual(found(replace(self.change("table", rest), origin=origin)), {("lost", "table")})

    def test_a_destination_that_may_lack_everything_is_untested(self) -> None:
        everything = frozenset(self.history.ledger.acknowledged)
        self.assertEqual(found(self.change("alert", [], may_lack=everything)), {("untested", "alert")})

    def test_only_a_change_of_state_is_a_transition(self) -> None:
        records = [Record("a", n) for n in (2, 3, 3, 5, 6)]
        self.assertEqual(checker.transitions(records), [Record("a", 3), Record("a", 6)])

    def test_the_canary_notices_a_checker_that_finds_nothing(self) -> None:
        for name, place in self.places.items():
            with self.subTest(name):
                self.assertEqual(canary.check_checker(self.history, place, Random(1)), [])
                with mock.patch.object(checker, "compare", return_value=[]):
                    missed = canary.check_checker(self.history, place, Random(1))
                self.assertEqual(len(missed), 1 if name in ("group", "webhook") else 2)


class Health(unittest.TestCase):
    def test_the_doctor_must_not_say_well_late_in_an_outage(self) -> None:
        outage = [Interval(100, 160)]
        for during, is_well, violations in (
            (Interval(140, 141), True, 1),
            (Interval(140, 141), False, 0),
            (Interval(110, 111), True, 0),
            (Interval(159, 161), True, 0),
        ):
            with self.subTest(during=during, is_well=is_well):
                self.assertEqual(len(health.check_doctor([Verdict(during, is_well)], outage)), violations)

    def test_steady_growth_is_found_but_not_a_warm_up_or_a_peak(self) -> None:
        for name, memory, violations in (
            ("leak", lambda second: 50 + second / 10, 1),
            ("warm-up", lambda second: min(50 + second, 500), 0),
            ("peak", lambda second: 900 if second == 2000 else 100, 0),
        ):
            with self.subTest(name):
                measure = Measure("node", "MiB of memory")
                samples = [Sample(second, {measure: memory(second)}) for second in range(0, 2400, 10)]
                self.assertEqual(len(health.check_levels(health.levels(samples, 2400))), violations)


class Swarm(unittest.TestCase):
    def test_a_seed_always_chooses_the_same_features_and_keeps_a_writer(self) -> None:
        choices = [plan.swarm(seed) for seed in range(200)]
        self.assertEqual(choices, [plan.swarm(seed) for seed in range(200)])
        self.assertEqual(set().union(*choices), set(plan.FEATURES))
        self.assertFalse(any(without >= set(plan.WRITERS) for without in choices))
