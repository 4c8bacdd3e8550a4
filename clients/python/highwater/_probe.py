"""Requests the cluster status from one URL, for the node list check."""

from __future__ import annotations

import math
from collections.abc import Callable

from . import _constants
from ._hedging import HedgedCall, Send
from ._protocol import STATUS_PATH, Failure, Request, Result, explain, timed_out
from ._router import Router
from ._runtime import Attempt, Interrupted, Scheduler, now
from ._timing import Deadline

POLL_SECONDS = 0.05


class Probe(HedgedCall):
    """A call that runs in its own task, so that concurrent checks can share it. It stops once none needs it.

    It hedges like any call, because the URL may be a proxy with a frozen node. It leaves retries to the check.
    """

    def __init__(
        self,
        router: Router,
        send: Send,
        scheduler: Scheduler,
        node: str,
        deadline: Deadline,
        connect_timeout_max: float,
        is_needed: Callable[[], bool],
    ) -> None:
        request = Request("GET", STATUS_PATH, node_timeout_max=_constants.CHECK_SURVEY_MAX)
        request = request._replace(connect_timeout_max=connect_timeout_max)
        super().__init__(router, send, request, [node], deadline, [])
        self._node = node
        self._is_needed = is_needed
        self.task = scheduler.create_task(self.run)

    async def run_inline(self) -> None:
        """Runs the probe in the caller's thread. It gets half of the time left, because the others must wait."""
        self._deadline = Deadline((now() + self._deadline.until) / 2)
        await self.task.run()

    def failure_so_far(self) -> Failure:
        """Describes a probe that has not ended. Any thread may call this."""
        failures = self._failures + [attempt.unanswered() for attempt in self._in_flight.copy()]
        return explain(failures or [timed_out(self._node)])

    def _next_start(self, node: str) -> float:
        if self._backoffs and not self._in_flight:
            return math.inf
        return super()._next_start(node)

    async def _wait(self, until: float) -> tuple[Attempt, Result] | None:
        while self._is_needed():
            ended = await super()._wait(min(until, now() + POLL_SECONDS))
            if ended is not None or now() >= until:
                return ended
        raise Interrupted
