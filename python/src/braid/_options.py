"""Checks of options. A value out of bounds is refused with the option's name, and never adjusted."""

from __future__ import annotations

import inspect
import math
import re

_NAME = re.compile(r"[a-zA-Z0-9_.-]{1,128}")


def check_range(option: str, value: float, low: float, high: float) -> None:
    if not low <= value <= high:
        raise ValueError(f"{option} must be between {low:,} and {high:,}, not {value!r}")


def check_count(option: str, value: int, low: int, high: int) -> None:
    if not isinstance(value, int):
        raise TypeError(f"{option} must be an int, not {value!r}")
    check_range(option, value, low, high)


def check_timeout(option: str, seconds: float) -> None:
    if not 0 < seconds < math.inf:
        raise ValueError(f"{option} must be a positive, finite number of seconds, not {seconds!r}")


def check_wait(option: str, seconds: float | None) -> None:
    if seconds is not None and not seconds >= 0:
        raise ValueError(f"{option} must be None or a number of seconds that is not negative, not {seconds!r}")


def check_callback(option: str, callback: object, *, may_be_async: bool) -> None:
    if callback is not None and not callable(callback):
        raise TypeError(f"{option} must be a function, not {callback!r}")
    if not may_be_async and inspect.iscoroutinefunction(callback):
        raise TypeError(f"{option} must be a plain function: nothing would await {callback!r}")


def check_name(option: str, name: str) -> None:
    if not _NAME.fullmatch(name):
        raise ValueError(f"{option} must have 1 to 128 characters of a-z A-Z 0-9 _ . -, not {name!r}")
