"""Drives a handle at a given rate, and derives the rate that the handle must have measured."""

import itertools
import time
from typing import NamedTuple

# A handle's shortest measurement. See "The reserve" in docs/internals/clients.md.
MEASUREMENT_SECONDS = 15


class Round(NamedTuple):
    """One request to a driver. The times count from the first round, and enclose the client's calls."""

    ended: float
    ids_before: int


def run(take, count, growth, period, seconds, stop):
    """Calls `take(count)` once per period, for `seconds` or until `stop` is set. Each round takes `growth` more ids."""
    rounds = []
    taken = 0
    began = time.monotonic()
    for number in itertools.count():
        ids = count + number * growth
        take(ids)
        rounds.append(Round(time.monotonic() - began, taken))
        taken += ids
        # The schedule is absolute, so a slow round does not lower the rate.
        due = (number + 1) * period
        if due > seconds or stop.wait(began + due - time.monotonic()):
            return rounds


def lowest_rate(rounds):
    """Returns the lowest rate that a measurement can have had, whichever round ended it.

    A busy machine can only lower the result, so it causes no false failure.
    """
    rates = [round.ids_before / round.ended for round in rounds if round.ended >= MEASUREMENT_SECONDS]
    assert rates, f"the handle ended its measurement after {rounds[-1].ended:.1f} s"
    return min(rates)
