"""The benchmark's Python caller: takes ids one at a time, and prints the rate as JSON.

Usage: take_ids.py blocking|asyncio buffer|redis|agent URL SEQUENCE WARM_IDS WARM_SECONDS SECONDS

The warm-up ends after WARM_IDS or WARM_SECONDS, whichever comes first. The ids must ascend.
"""

import asyncio
import json
import math
import platform
import sys
from collections.abc import Awaitable, Iterator
from functools import partial
from http.client import HTTPConnection
from time import perf_counter
from typing import Callable, cast
from urllib.parse import urlsplit

import highwater
import highwater.aio
import redis
import redis.asyncio

IDS_PER_CLOCK_READ = 1000


class Phase:
    """The warm-up or the measurement. Iterating yields once per IDS_PER_CLOCK_READ ids until it ends."""

    def __init__(self, seconds: float, ids_max: float = math.inf) -> None:
        self.seconds = seconds
        self.ids_max = ids_max
        self.ids_per_second = 0.0

    def __iter__(self) -> Iterator[range]:
        begun = perf_counter()
        ids = 0
        while ids < self.ids_max and perf_counter() - begun < self.seconds:
            yield range(IDS_PER_CLOCK_READ)
            ids += IDS_PER_CLOCK_READ
        self.ids_per_second = ids / (perf_counter() - begun)


def take(next_id: Callable[[], int], phases: list[Phase]) -> None:
    last = 0
    for phase in phases:
        for calls in phase:
            for _ in calls:
                current = next_id()
                if current <= last:
                    sys.exit(f"id {current} is not above the previous id {last}")
                last = current


async def take_async(next_id: Callable[[], Awaitable[int]], phases: list[Phase]) -> None:
    last = 0
    for phase in phases:
        for calls in phase:
            for _ in calls:
                current = await next_id()
                if current <= last:
                    sys.exit(f"id {current} is not above the previous id {last}")
                last = current


def agent_ids(url: str) -> Iterator[int]:
    """Yields the ids of one response after another, from one persistent connection."""
    parts = urlsplit(url)
    connection = HTTPConnection(parts.netloc, timeout=10)
    target = f"{parts.path}?{parts.query}"
    while True:
        connection.request("POST", target, headers={"Accept": "text/plain"})
        response = connection.getresponse()
        body = response.read()
        if response.status != 200:
            sys.exit(f"the agent returned status {response.status}: {body.decode()}")
        yield from map(int, body.split())


def run_blocking(source: str, url: str, sequence: str, phases: list[Phase]) -> None:
    if source == "buffer":
        with highwater.Client(url.split(",")) as client:
            take(client.sequence(sequence).next_id, phases)
    elif source == "redis":
        with redis.Redis.from_url(url) as server:
            take(cast(Callable[[], int], partial(server.incr, sequence)), phases)
    else:
        take(agent_ids(url).__next__, phases)


async def run_asyncio(source: str, url: str, sequence: str, phases: list[Phase]) -> None:
    if source == "buffer":
        async with highwater.aio.Client(url.split(",")) as client:
            await take_async(client.sequence(sequence).next_id, phases)
    else:
        async with redis.asyncio.Redis.from_url(url) as server:
            await take_async(partial(server.incr, sequence), phases)


def main() -> None:
    style, source, url, sequence, warm_ids, warm_seconds, seconds = sys.argv[1:]
    measurement = Phase(float(seconds))
    phases = [Phase(float(warm_seconds), int(warm_ids)), measurement]
    if style == "asyncio":
        asyncio.run(run_asyncio(source, url, sequence, phases))
    else:
        run_blocking(source, url, sequence, phases)
    versions = {
        "Python": platform.python_version(),
        "Python client": highwater.__version__,
        "redis-py": redis.__version__,
    }
    print(json.dumps({"ids_per_second": measurement.ids_per_second, "versions": versions}))


if __name__ == "__main__":
    main()
