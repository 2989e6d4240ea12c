"""How much a producer sends to one shard, and when. Pure.

A refused record has to be sent again, and the slice of an idempotent producer is refused whole. So a throttled producer
sends small slices, no faster than the shard takes them. It finds its share beside other producers as TCP does: by slow
start, then by additive increase and multiplicative decrease.

Amounts are in seconds of the shard's limits: at 1,000 records/s, 50 small records cost 0.05.
"""

from __future__ import annotations

import math

_FIRST_WINDOW = 0.25
# A throttled shard gets a slice at most this often, and none that costs more than `_SLICE_MAX`.
_INTERVAL = 0.05
_SLICE_MAX = 0.25
# A shard saves up this much of its allowance.
_BURST = 1.0
# The share grows by this for each `_INTERVAL` of accepted cost, and shrinks to this part at each refusal.
_INCREASE = 0.01
_DECREASE = 0.7
# Beside a rival that never backs off, a smaller share would starve.
_SHARE_MIN = 1 / 16


class Pace:
    """Nothing waits until the shard has throttled once: its limits may be switched off."""

    def __init__(self) -> None:
        self.is_throttled = False
        self._window = _FIRST_WINDOW
        self._share = 1.0
        # The allowance up to this time is spent.
        self._spent_until = -math.inf

    def ready_at(self, cost: float) -> float:
        """When to send a slice whose first record has this cost."""
        return self._spent_until + min(max(cost / self._share, _INTERVAL), _BURST)

    def allowance(self, now: float) -> float:
        """What the next slice may cost. Its first record is sent in any case."""
        if not self.is_throttled:
            return self._window
        return min(now - self._spent_until, _SLICE_MAX) * self._share

    def on_accepted(self, cost: float, sent_at: float, *, was_limited: bool) -> None:
        """`was_limited`: the allowance has kept records out of the slice."""
        if not self.is_throttled:
            self._window *= 2 if was_limited else 1
            return
        self._spent_until = max(self._spent_until, sent_at - _BURST) + min(cost / self._share, max(cost, _BURST))
        if was_limited:
            self._share += _INCREASE * min(max(cost, _INTERVAL), _SLICE_MAX) / _INTERVAL

    def on_throttled(self, now: float) -> None:
        self.is_throttled = True
        self._share = max(self._share * _DECREASE, _SHARE_MIN)
        self._spent_until = now
