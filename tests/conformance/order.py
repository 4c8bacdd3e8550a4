"""Checks the order of ids across worker processes."""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

CALLS = 12


class Call(NamedTuple):
    """One request to a driver. The times enclose the client's calls, so a slow runner causes no false violation."""

    began: float
    ended: float
    ids: list


def run(drivers, age):
    """Lets the workers take ids concurrently. Each is idle at other times, for less and for more than `age`."""

    def work(number, driver):
        calls = []
        for turn in range(number, number + CALLS):
            time.sleep(age * (0, 0.5, 0, 1.5)[turn % 4])
            began = time.monotonic()
            reply = driver.call("next", calls=1, batch=1 + turn % 2, callers=1 + turn % 3)
            assert not reply.get("error"), reply
            calls.append(Call(began, time.monotonic(), sorted(int(id) for ids in reply["ids"] for id in ids)))
        return calls

    with ThreadPoolExecutor(len(drivers)) as pool:
        return [call for calls in pool.map(work, range(len(drivers)), drivers) for call in calls]


def violations(calls, age):
    """Returns the pairs in which a call began more than `age` after another ended, but got a lower id."""
    return [(a, b) for a in calls for b in calls if a.ended + age < b.began and b.ids[0] < a.ids[-1]]
