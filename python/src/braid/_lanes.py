"""The producer's decisions: which records wait, which to send next, and which to give up. No I/O and no clock.

Each key's records keep their order, because:
1. they wait in one lane, that of the shard whose hash range has the key;
2. a lane has at most one slice in flight, whose refused records return to its head;
3. a record is sent again only if no later record of its key is, or may be, stored;
4. after a split or merge, records change their lane only when no lane that ends has a slice in flight. Until the
   producer knows of it, the nodes pass its records on to the right shards.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter, defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from braid._delivery import Ledger
from braid._errors import BraidError, OutcomeUnknownError, UnavailableError
from braid._hash_keys import md5
from braid._pace import Pace
from braid._runs import Entry, Run
from braid._sequence import shard_index
from braid._transport import backoff
from braid.v1 import braid_pb2 as v1

Failures = list[tuple[Run, BraidError]]

_SLICE_RECORDS = 500
# As much as a log entry holds. A larger call would only keep its shards waiting longer.
_CALL_BYTES = 1 << 20


@dataclass(frozen=True)
class Route:
    """A shard and its hash keys, both ends inclusive."""

    shard_index: int
    start: int
    end: int
    group: int = field(compare=False)


@dataclass(eq=False)
class Lane:
    route: Route
    # The runs in flight are not among these.
    runs: deque[Run] = field(default_factory=deque)
    in_flight: Slice | None = None
    pace: Pace = field(default_factory=Pace)
    paused_until: float = -math.inf
    # Calls in a row that stored nothing.
    attempts: int = 0
    progress_at: float = -math.inf
    # Why its records wait.
    cause: BraidError | None = None


@dataclass(eq=False)
class Slice:
    lane: Lane
    runs: list[Run] = field(default_factory=list)
    records: int = 0
    size: int = 0
    # The shard's pace has kept records out.
    is_limited: bool = False


@dataclass(eq=False)
class Call:
    """Slices for the shards of one Raft group. No attempt may last beyond `deadline`."""

    group: int
    slices: list[Slice]
    cut_at: float
    deadline: float


@dataclass(frozen=True)
class Rules:
    delivery_timeout: float
    max_in_flight: int
    retry_unknown: bool


class Lanes:
    """The records without an outcome: `records` of them, with `size` bytes."""

    def __init__(self, shards: Sequence[v1.Shard], limits: v1.StreamLimits, rules: Rules) -> None:
        self.records = 0
        self.size = 0
        self._rules = rules
        # An attempt with less time than this would too often end with an unknown outcome.
        self._attempt_time = min(rules.delivery_timeout / 4, 1.0)
        self._lanes: list[Lane] = []
        # The lanes that have records, the least recently served first.
        self._busy: dict[Lane, None] = {}
        self._calls: Counter[int] = Counter()
        self._next_routes: list[Route] = []
        self._ending: set[Lane] = set()
        self.set_limits(limits)
        self.reroute(shards)

    def __len__(self) -> int:
        return len(self._lanes)

    def set_limits(self, limits: v1.StreamLimits) -> None:
        self._bytes_per_s = limits.write_bytes_per_s or 1 << 20
        self._records_per_s = limits.write_records_per_s or 1_000

    def reroute(self, shards: Sequence[v1.Shard]) -> None:
        """Changes to these shards as soon as the order of records allows it."""
        self._next_routes = _routes(shards)
        kept = set(self._next_routes)
        self._ending = {lane for lane in self._lanes if lane.route not in kept}
        self._try_to_reroute()

    def add(self, entries: list[Entry], ledger: Ledger, now: float) -> None:
        boundaries = self._boundaries
        parts: defaultdict[int, list[Entry]] = defaultdict(list)
        for entry in entries:
            parts[bisect_right(boundaries, md5(entry[1]).digest())].append(entry)
        for position, part in parts.items():
            for first in range(0, len(part), _SLICE_RECORDS):
                run = Run(part[first : first + _SLICE_RECORDS], ledger, now)
                self._append(self._lanes[position], run)
                self.records += len(run)
                self.size += run.size

    def has_records_of(self, time: float) -> bool:
        """Whether a record that was added at or before `time` still lacks an outcome."""
        return any((lane.in_flight or lane).runs[0].queued_at <= time for lane in self._busy)

    def cut(self, now: float, records_max: int) -> Call | None:
        """Returns the next call, if one is due."""
        slices: list[Slice] = []
        group = 0
        size_max = _CALL_BYTES
        for lane in self._busy:
            if slices and lane.route.group != group:
                continue
            if not self._may_send(lane) or self._ready_at(lane) > now:
                continue
            if slices and (not records_max or lane.runs[0].first_size > size_max):
                break
            group = lane.route.group
            lane.in_flight = self._slice(lane, now, min(records_max, _SLICE_RECORDS), size_max)
            slices.append(lane.in_flight)
            records_max -= lane.in_flight.records
            size_max -= lane.in_flight.size
        if not slices:
            return None
        self._calls[group] += 1
        return Call(group, slices, now, min(self._deadline(part.lane, part.runs[0]) for part in slices))

    def next_wake(self) -> float:
        """When `cut` or `expire` has something to do, if nothing else happens."""
        wake = math.inf
        for lane in self._busy:
            if lane.in_flight is None:
                wake = min(wake, self._deadline(lane, lane.runs[0]) - self._attempt_time)
            if self._may_send(lane):
                wake = min(wake, self._ready_at(lane))
        return wake

    def settle(self, call: Call, errors: Mapping[Run, BraidError], now: float) -> Failures:
        """Takes the errors of the call's records that are not acknowledged. Returns those that are final."""
        failures: Failures = []
        self._calls[call.group] -= 1
        for part in call.slices:
            lane = part.lane
            own = {run: errors[run] for run in part.runs if run in errors}
            again = self._select_retries(part.runs, own) if own else {}
            failures += [(run, error) for run, error in own.items() if run not in again]
            if len(own) < len(part.runs):
                lane.progress_at = now
                lane.attempts = 0
            if own:
                self._pause(lane, list(own.values()), now)
            else:
                lane.pace.on_accepted(self._cost(part.records, part.size), call.cut_at, was_limited=part.is_limited)
                lane.cause = None
            lane.in_flight = None
            lane.runs.extendleft(again)
            self._forget(lane, [run for run in part.runs if run not in again])
        self._try_to_reroute()
        return failures

    def expire(self, now: float) -> Failures:
        """Removes the records whose shard has made no progress for the delivery timeout."""
        failures: Failures = []
        for lane in [lane for lane in self._busy if lane.in_flight is None]:
            expired = []
            while lane.runs and self._deadline(lane, lane.runs[0]) <= now + self._attempt_time:
                expired.append(lane.runs.popleft())
            if expired:
                error = self._timeout_error(lane)
                failures += [(run, error) for run in expired]
                self._forget(lane, expired)
        return failures

    def fail_waiting(self, error: BraidError) -> Failures:
        """Removes all records that are not in flight."""
        failures: Failures = []
        for lane in list(self._busy):
            waiting = list(lane.runs)
            lane.runs.clear()
            failures += [(run, error) for run in waiting]
            self._forget(lane, waiting)
        return failures

    def _append(self, lane: Lane, run: Run) -> None:
        lane.runs.append(run)
        self._busy[lane] = None

    def _forget(self, lane: Lane, runs: list[Run]) -> None:
        """These runs have left the lane, which goes to the end of the line."""
        self.records -= sum(map(len, runs))
        self.size -= sum(run.size for run in runs)
        del self._busy[lane]
        if lane.runs or lane.in_flight:
            self._busy[lane] = None

    def _try_to_reroute(self) -> None:
        if not self._next_routes or any(lane.in_flight for lane in self._ending):
            return
        known = {lane.route: lane for lane in self._lanes}
        self._lanes = [known.get(route) or Lane(route) for route in self._next_routes]
        for lane, route in zip(self._lanes, self._next_routes):
            lane.route = route  # the shard may have moved
            if route not in known:
                lane.progress_at = max((ended.progress_at for ended in self._ending), default=-math.inf)
        self._boundaries = [route.start.to_bytes(16, "big") for route in self._next_routes[1:]]
        # A group without a leader must not take the calls of all others.
        self._calls_per_group = max(1, self._rules.max_in_flight // len({route.group for route in self._next_routes}))
        moved = [single for lane in self._ending for run in lane.runs for single in run.singles()]
        for lane in self._ending:
            self._busy.pop(lane, None)
        self._next_routes = []
        self._ending = set()
        # In the order of their puts: an import's numbers must also grow in a merged lane.
        for single in sorted(moved, key=lambda single: (single.queued_at, single.tickets())):
            self._append(self._lanes[bisect_right(self._boundaries, md5(single.keys()[0]).digest())], single)

    def _may_send(self, lane: Lane) -> bool:
        if lane.in_flight or lane in self._ending:
            return False
        has_turn = self._calls[lane.route.group] < self._calls_per_group
        return has_turn and sum(self._calls.values()) < self._rules.max_in_flight

    def _ready_at(self, lane: Lane) -> float:
        if not lane.pace.is_throttled:
            return lane.paused_until
        return max(lane.paused_until, lane.pace.ready_at(self._cost(1, lane.runs[0].first_size)))

    def _deadline(self, lane: Lane, run: Run) -> float:
        return max(run.queued_at, lane.progress_at) + self._rules.delivery_timeout

    def _cost(self, records: int, size: int) -> float:
        return max(records / self._records_per_s, size / self._bytes_per_s)

    def _slice(self, lane: Lane, now: float, records_max: int, size_max: int) -> Slice:
        """Takes records from the lane's head: at least one."""
        allowance = lane.pace.allowance(now)
        paced_records = min(records_max, int(allowance * self._records_per_s))
        paced_size = min(size_max, int(allowance * self._bytes_per_s))
        part = Slice(lane)
        while lane.runs:
            run = lane.runs[0]
            count = run.count_within(paced_records - part.records, paced_size - part.size) or int(not part.runs)
            if not count:
                part.is_limited = run.count_within(records_max - part.records, size_max - part.size) > 0
                break
            lane.runs.popleft()
            if count < len(run):
                run, rest = run.split(count)
                lane.runs.appendleft(rest)
            part.runs.append(run)
            part.records += count
            part.size += run.size
        return part

    def _select_retries(self, runs: list[Run], errors: Mapping[Run, BraidError]) -> dict[Run, None]:
        """Returns the runs to send again, the last first."""
        again: dict[Run, None] = {}
        overtaken: set[bytes] = set()
        for run in reversed(runs):
            error = errors.get(run)
            keys = run.keys()
            is_unknown = isinstance(error, OutcomeUnknownError)
            may_retry = error is not None and error.retryable and (self._rules.retry_unknown or not is_unknown)
            if may_retry and overtaken.isdisjoint(keys):
                again[run] = None
            elif error is None or is_unknown:
                overtaken.update(keys)
        return again

    def _pause(self, lane: Lane, errors: list[BraidError], now: float) -> None:
        lane.cause = errors[0]
        lane.attempts += 1
        # Throttling is no outage: the node says when to return, and a longer wait would leave the shard idle.
        if any(error.reason == "THROTTLED" for error in errors):
            lane.pace.on_throttled(now)
            lane.attempts = 1
        lane.paused_until = now + backoff(lane.attempts, max(error.retry_after for error in errors))

    def _timeout_error(self, lane: Lane) -> BraidError:
        message = f"not stored within the delivery timeout of {self._rules.delivery_timeout:g} s"
        if lane.cause is not None:
            kind = UnavailableError if isinstance(lane.cause, OutcomeUnknownError) else type(lane.cause)
            return kind(f"{message}: {lane.cause}", reason=lane.cause.reason, retryable=True)
        if lane.pace.is_throttled:
            return BraidError(f"{message}: the shard is throttled", reason="THROTTLED", retryable=True)
        return UnavailableError(f"{message}: the calls before it took too long", retryable=True)


def _routes(shards: Sequence[v1.Shard]) -> list[Route]:
    """Routes that cover all hash keys, even if the listing was made in the middle of a change."""
    open_shards = [shard for shard in shards if not shard.sequence_number_range.ending_sequence_number]
    by_start = {int(shard.hash_key_range.starting_hash_key): shard for shard in open_shards}
    if not by_start:
        return [Route(0, 0, (1 << 128) - 1, 0)]
    starts = sorted(by_start)
    bounds = [0, *starts[1:], 1 << 128]
    return [
        Route(shard_index(by_start[start].shard_id), low, high - 1, by_start[start].group)
        for start, low, high in zip(starts, bounds, bounds[1:])
    ]
