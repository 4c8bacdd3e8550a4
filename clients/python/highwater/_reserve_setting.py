"""Parses the `reserve` setting. Each function returns seconds, and 0 for a reserve that the lead already covers."""

from __future__ import annotations

import math
import os
import re
import sys

from . import _constants

_VARIABLE = "HIGHWATER_RESERVE"
_MILLISECONDS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


def parse_reserve(reserve: float) -> float:
    if isinstance(reserve, bool) or not isinstance(reserve, (int, float)):
        raise TypeError(f"reserve must be a number of seconds or None, not {reserve!r}")
    if not 0 <= reserve <= sys.float_info.max:
        raise ValueError(f"reserve {reserve} is out of range: use a finite number of seconds, 0 or more")
    return reserve if reserve > _constants.AHEAD_SECONDS else 0


def client_reserve(reserve: float | None, max_age: float) -> float:
    """Returns the default for a client's handles."""
    if reserve is None:
        return _read_variable()
    seconds = parse_reserve(reserve)
    if seconds and max_age != math.inf:
        fix = "pass only one to the client, and the other to the handles that need it"
        raise ValueError(f"a client cannot have both reserve and max_age, which would expire the reserve: {fix}")
    return seconds


def handle_reserve(reserve: float | None, max_age: float, default: float) -> float:
    """Returns the reserve of a handle for which `max_age` is in effect."""
    if reserve is None:
        return default if max_age == math.inf else 0
    seconds = parse_reserve(reserve)
    if seconds and max_age != math.inf:
        fix = "omit reserve, or pass max_age=math.inf, which also overrides the client's"
        raise ValueError(f"a handle cannot have both reserve and max_age, which would expire the reserve: {fix}")
    return seconds


def _read_variable() -> float:
    text = os.environ.get(_VARIABLE, "")
    if text in ("", "0"):
        return 0
    match = re.fullmatch(r"([0-9]{1,20})(ms|s|m|h|d)", text)
    if not match:
        rule = "use a whole number with one of the units ms, s, m, h or d, such as 15m"
        raise ValueError(f"{_VARIABLE}={text!r} is not a valid duration: {rule}")
    return parse_reserve(int(match[1]) * _MILLISECONDS[match[2]] / 1000)
