"""The producer's decisions: which records wait, which to send next, and which to give up. No I/O and no clock.

Each key's records keep their order, because:
1. they wait in one lane, that of the shard whose hash range has the key;
2. a lane has at most one slice in flight, whose records stay at its head until they have an outcome;
3. a record is sent again only if no later record of its key is, or may be, stored;
4. after a split or merge, records change their lane only when no lane that ends has a slice in flight. Until the
   producer knows of it, the nodes pass its records on to the right shards.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from operator import attrgetter

from braid._delivery import Entry, ImportEntry
from braid._errors import BraidError, OutcomeUnknownError, UnavailableError, after_unknown_outcome
from braid._hash_keys import md5
from braid._pace import Pace
from braid._sequence import shard_index
from braid._transport import backoff
from braid.v1 import braid_pb2 as v1

Failures = list[tuple[Entry, BraidError]]

_SLICE_RECORDS = 500
# As much as a log entry holds. A larger call would only keep its shards waiting longer.
_CALL_BYTES = 1 << 20
_size = attrgetter("size")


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
    entries: list[Entry] = field(default_factory=list)
    is_in_flight: bool = False
    pace: Pace = field(default_factory=Pace)
    paused_until: float = -math.inf
    # Calls in a row that stored nothing.
    attempts: int = 0
    progress_at: float = -math.inf
    # Why its records wait.
    cause: BraidError | None = None


@dataclass(frozen=True)
class Slice:
    lane: Lane
    entries: list[Entry]
    size: int
    # The shard's pace has kept records out.
    is_limited: bool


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
        # Waiting records that an earlier call may have stored.
        self._in_doubt: set[Entry] = set()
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

    def add(self, entries: list[Entry], now: float) -> None:
        size = 0
        for entry in entries:
            entry.queued_at = now
            size += entry.size
        self.records += len(entries)
        self.size += size
        self._distribute(entries)

    def has_records_of(self, time: float) -> bool:
        """Whether a record that was added at or before `time` still lacks an outcome."""
        return any(lane.entries[0].queued_at <= time for lane in self._busy)

    def cut(self, now: float, records_max: int) -> Call | None:
        """Returns the next call, if one is due."""
        slices: list[Slice] = []
        group, size_max = 0, _CALL_BYTES
        for lane in self._busy:
            if slices and lane.route.group != group:
                continue
            if not self._may_send(lane) or self._ready_at(lane) > now:
                continue
            if slices and (not records_max or lane.entries[0].size > size_max):
                break
            group = lane.route.group
            slices.append(self._slice(lane, now, records_max, size_max))
            records_max -= len(slices[-1].entries)
            size_max -= slices[-1].size
        if not slices:
            return None
        for part in slices:
            part.lane.is_in_flight = True
        self._calls[group] += 1
        return Call(group, slices, now, min(self._deadline(part.lane, part.entries[0]) for part in slices))

    def next_wake(self) -> float:
        """When `cut` or `expire` has something to do, if nothing else happens."""
        wake = math.inf
        for lane in self._busy:
            if not lane.is_in_flight:
                wake = min(wake, self._deadline(lane, lane.entries[0]) - self._attempt_time)
            if self._may_send(lane):
                wake = min(wake, self._ready_at(lane))
        return wake

    def settle(self, call: Call, errors: Mapping[Entry, BraidError], now: float) -> Failures:
        """Takes the errors of the call's records that are not acknowledged. Returns those that are final."""
        failures: Failures = []
        self._calls[call.group] -= 1
        for part in call.slices:
            lane = part.lane
            own = {entry: errors[entry] for entry in part.entries if entry in errors} if errors else {}
            again = self._select_retries(part.entries, own) if own else []
            retried = set(again)
            failures += [self._failure(entry, error) for entry, error in own.items() if entry not in retried]
            if self._in_doubt:
                self._in_doubt.difference_update(entry for entry in part.entries if entry not in retried)
            self._in_doubt.update(entry for entry in again if isinstance(own[entry], OutcomeUnknownError))
            if len(own) < len(part.entries):
                lane.progress_at = now
                lane.attempts = 0
            if own:
                self._pause(lane, list(own.values()), now)
            else:
                cost = self._cost(len(part.entries), part.size)
                lane.pace.on_accepted(cost, call.cut_at, was_limited=part.is_limited)
                lane.cause = None
            lane.is_in_flight = False
            self._replace_head(lane, len(part.entries), part.size - sum(map(_size, again)), again)
        self._try_to_reroute()
        return failures

    def expire(self, now: float) -> Failures:
        """Removes the records whose shard has made no progress for the delivery timeout."""
        failures: Failures = []
        limit = now + self._attempt_time
        for lane in list(self._busy):
            if not lane.is_in_flight and self._deadline(lane, lane.entries[0]) <= limit:
                expired = [entry for entry in lane.entries if self._deadline(lane, entry) <= limit]
                error = self._timeout_error(lane)
                failures += [self._failure(entry, error) for entry in expired]
                self._replace_head(lane, len(expired), sum(map(_size, expired)), [])
        return failures

    def fail_waiting(self, error: BraidError) -> Failures:
        """Removes the records of all lanes that have nothing in flight."""
        failures: Failures = []
        for lane in list(self._busy):
            if not lane.is_in_flight:
                failures += [self._failure(entry, error) for entry in lane.entries]
                self._replace_head(lane, len(lane.entries), sum(map(_size, lane.entries)), [])
        return failures

    def _failure(self, entry: Entry, error: BraidError) -> tuple[Entry, BraidError]:
        if entry not in self._in_doubt:
            return entry, error
        self._in_doubt.remove(entry)
        return entry, after_unknown_outcome(error)

    def _distribute(self, entries: Iterable[Entry]) -> None:
        lanes = self._lanes
        boundaries = self._boundaries
        for entry in entries:
            lane = lanes[bisect_right(boundaries, md5(entry.key).digest())]
            if not lane.entries:
                self._busy[lane] = None
            lane.entries.append(entry)

    def _try_to_reroute(self) -> None:
        if not self._next_routes or any(lane.is_in_flight for lane in self._ending):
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
        moved = [entry for lane in self._ending for entry in lane.entries]
        for lane in self._ending:
            self._busy.pop(lane, None)
        self._next_routes = []
        self._ending = set()
        self._distribute(sorted(moved, key=_order))

    def _may_send(self, lane: Lane) -> bool:
        if lane.is_in_flight or lane in self._ending:
            return False
        has_turn = self._calls[lane.route.group] < self._calls_per_group
        return has_turn and sum(self._calls.values()) < self._rules.max_in_flight

    def _ready_at(self, lane: Lane) -> float:
        if not lane.pace.is_throttled:
            return lane.paused_until
        return max(lane.paused_until, lane.pace.ready_at(self._cost(1, lane.entries[0].size)))

    def _deadline(self, lane: Lane, entry: Entry) -> float:
        return max(entry.queued_at, lane.progress_at) + self._rules.delivery_timeout

    def _cost(self, records: int, size: int) -> float:
        return max(records / self._records_per_s, size / self._bytes_per_s)

    def _slice(self, lane: Lane, now: float, records_max: int, size_max: int) -> Slice:
        entries = lane.entries[: min(records_max, _SLICE_RECORDS)]
        size = sum([entry.size for entry in entries])
        allowance = lane.pace.allowance(now)
        if size <= size_max and self._cost(len(entries), size) <= allowance:
            return Slice(lane, entries, size, is_limited=False)
        sizes = list(accumulate(map(_size, entries)))
        fitting = max(1, bisect_right(sizes, size_max))
        allowed = min(int(allowance * self._records_per_s), bisect_right(sizes, allowance * self._bytes_per_s))
        count = max(1, min(fitting, allowed))
        return Slice(lane, entries[:count], sizes[count - 1], is_limited=count < fitting)

    def _select_retries(self, entries: list[Entry], errors: Mapping[Entry, BraidError]) -> list[Entry]:
        again, overtaken = [], set()
        for entry in reversed(entries):
            error = errors.get(entry)
            is_unknown = isinstance(error, OutcomeUnknownError)
            may_retry = error is not None and error.retryable and (self._rules.retry_unknown or not is_unknown)
            if may_retry and entry.key not in overtaken:
                again.append(entry)
            elif error is None or is_unknown:
                overtaken.add(entry.key)
        return again[::-1]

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

    def _replace_head(self, lane: Lane, count: int, removed_size: int, again: list[Entry]) -> None:
        lane.entries[:count] = again
        self.records -= count - len(again)
        self.size -= removed_size
        del self._busy[lane]
        if lane.entries:
            self._busy[lane] = None


def _order(entry: Entry) -> float:
    """Merged lanes are sorted by this: an import's numbers must grow."""
    return entry.number if isinstance(entry, ImportEntry) else entry.queued_at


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
