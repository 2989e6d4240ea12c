"""Judges the doctor's verdicts, and whether the use of resources levels off."""

from statistics import median
from typing import NamedTuple

from .history import Violation

# The manual's slowest check of clients' calls fails after 20 s, and the checks run every 5 s.
DOCTOR_DELAY_S = 30

# In a shorter run, caches and the Raft groups' first segments are still filling.
LEVEL_RUN_MIN_S = 20 * 60

# The median of a run's last third may exceed that of its middle third by this factor, plus the measure's slack.
GROWTH_MAX = 1.2

# By the unit of a measure.
SLACK = {"MiB of memory": 16, "open files": 16, "files": 40, "MiB on disk": 100}


class Interval(NamedTuple):
    """In seconds of the monotonic clock."""

    start: float
    end: float


class Verdict(NamedTuple):
    during: Interval
    is_well: bool


class Measure(NamedTuple):
    subject: str
    unit: str


class Sample(NamedTuple):
    elapsed_s: float
    values: dict[Measure, float]


class Level(NamedTuple):
    measure: Measure
    middle: float
    last: float

    def __str__(self) -> str:
        return f"{self.measure.subject}: {self.middle:.0f}, then {self.last:.0f} {self.measure.unit}"


def verdicts_in_outages(verdicts: list[Verdict], waits: list[Interval]) -> list[Verdict]:
    """The verdicts that were made while a write had been waiting for long."""
    return [
        verdict
        for verdict in verdicts
        if any(wait.start + DOCTOR_DELAY_S <= verdict.during.start and verdict.during.end <= wait.end for wait in waits)
    ]


def check_doctor(verdicts: list[Verdict], waits: list[Interval]) -> list[Violation]:
    wrong = [verdict for verdict in verdicts_in_outages(verdicts, waits) if verdict.is_well]
    if not wrong:
        return []
    detail = f"{len(wrong)} verdicts were 'well' while a write had waited for over {DOCTOR_DELAY_S} s"
    return [Violation("false health", "the doctor", detail)]


def levels(samples: list[Sample], length_s: float) -> list[Level]:
    middle = [sample for sample in samples if length_s / 3 <= sample.elapsed_s < length_s * 2 / 3]
    last = [sample for sample in samples if length_s * 2 / 3 <= sample.elapsed_s]
    # An upgrade starts further kinds of processes.
    measures = middle[-1].values
    return [Level(measure, median_of(middle, measure), median_of(last, measure)) for measure in measures]


def median_of(samples: list[Sample], measure: Measure) -> float:
    return median(sample.values[measure] for sample in samples if measure in sample.values)


def check_levels(found: list[Level]) -> list[Violation]:
    return [
        Violation("growth", level.measure.subject, str(level))
        for level in found
        if level.last > level.middle * GROWTH_MAX + SLACK[level.measure.unit]
    ]
