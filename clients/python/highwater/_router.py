"""Sends a request to one node after another until it succeeds or its deadline expires."""

from __future__ import annotations

import itertools
import logging
import random
from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from . import Refused, UnknownOutcome, _constants
from ._credentials import Token
from ._log import log
from ._protocol import Failure, Request, Response, Result, quota_limit
from ._runtime import Attempt, now

if TYPE_CHECKING:
    from ._base_client import BaseClient

# Has no state, so forked workers do not retry in lockstep.
_random = random.SystemRandom()


def jitter(seconds: float) -> float:
    """Lengthens a pause by up to 25%, so that workers that failed together do not retry together."""
    return seconds * _random.uniform(1.0, 1.25)


def backoff(failures: int) -> float:
    return min(_constants.BACKOFF_FIRST * 2.0 ** min(failures, 10), _constants.BACKOFF_MAX)


class Deadline:
    """The time limit of a call, divided among its attempts. Even a single URL may lead to several nodes."""

    def __init__(self, until: float) -> None:
        self._until = until
        self._shortest = min(max((until - now()) / 10, 0.02), 0.5)  # a shorter attempt is unlikely to succeed

    def attempt_timeout(self, start: float, attempts: int, urls: int) -> float:
        """Returns the timeout of the attempt that begins at `start` and follows `attempts` others."""
        left = self._until - start
        share = min(_constants.FIRST_SHARE * 2.0 ** min(attempts, 10), left / 2, _constants.DEADLINE_MAX)
        # The only URL may be one slow node, which needs all of a short deadline.
        return left if left < (1.0 if urls == 1 else 2 * self._shortest) else share

    def is_too_late(self, start: float) -> bool:
        """Whether an attempt that begins at `start` has too little time to succeed."""
        return self._until - start < max(2 * _constants.NODE_TIMEOUT_MIN, self._shortest / 5)

    def explain(self, earlier: Failure | None, latest: Failure) -> Failure:
        """Returns the failure to report. If the deadline cut the latest attempt short, it keeps the earlier cause."""
        if earlier is None or earlier.is_timeout or not (latest.is_timeout and self.is_too_late(now())):
            return latest
        return earlier._replace(text=f"{earlier.text}, and then {latest.text}")


class Router:
    """A client's node order, token and retry budget. The client's lock guards the changes."""

    def __init__(self, client: BaseClient[Any], nodes: list[str], token: Token) -> None:
        self._client = client
        self.nodes = nodes  # in the order in which the next call tries them
        self.skipped: set[str] = set()  # listed nodes that are not in the pinned cluster
        self.token = token
        self._retry_slot = 0.0

    async def call(self, request: Request, until: float, unknown_attempts: list[Failure]) -> Response:
        """Appends each failed attempt that may have been applied to `unknown_attempts`."""
        not_before = dict.fromkeys([node for node in self.nodes if node not in self.skipped] or self.nodes, 0.0)
        failures: Counter[str] = Counter()
        last = Failure("the deadline expired before a request was sent", hint="raise the deadline")
        unknown = unknown_attempts[-1] if unknown_attempts else None
        deadline = Deadline(until)
        for attempts in itertools.count():
            node = min(not_before, key=not_before.__getitem__)
            # The first attempt on each node is not a retry.
            start = max(now(), not_before[node], self.reserve_retry() if failures[node] else 0.0)
            if deadline.is_too_late(start):
                break
            await self._client._scheduler.sleep(max(start - now(), 0.0))
            if request.is_abandoned and request.is_abandoned():
                break
            token = self.token.value
            result = await self.attempt(node, request, deadline.attempt_timeout(start, attempts, len(not_before)), token)
            if isinstance(result, Response):
                return result
            last = deadline.explain(last if attempts else None, result)
            if result.unknown:
                unknown_attempts.append(result)
            log(logging.DEBUG, "%s %s failed: %s", request.method, request.path, result.text)
            if unknown is None and _should_shrink(request, result):
                result = result._replace(final=True)
            if result.is_unauthenticated and self.token.reload(token):
                continue
            if result.final and (unknown is None or request.method == "GET"):
                raise self.rejection(result.problem, request.path)
            # An earlier attempt of a rejected write may have been applied, or may still be in transit.
            if result.unknown or result.final:
                unknown = last
            if result.final:
                break
            pause = backoff(failures[node]) if result.retry_after is None else result.retry_after
            failures[node] += 1
            not_before[node] = now() + jitter(pause)
            with self._client._lock:
                self.nodes = [other for other in self.nodes if other != node] + [node]
        if unknown is not None and request.method != "GET":
            text = f"the request may have been applied: {unknown.text}; {request.retry_hint}"
            raise UnknownOutcome(text, unknown.problem)
        raise last.to_error()

    async def attempt(self, node: str, request: Request, timeout: float, token: str | None) -> Result:
        connect_timeout = min(timeout, _constants.CONNECT_TIMEOUT_MAX, request.connect_timeout_max)
        self._client._fork.check()  # a green thread survives a fork, and must not take the parent's connection
        return await self._client._transport.send(Attempt(node, request, token, timeout, connect_timeout))

    def reserve_retry(self) -> float:
        """Returns the time at which the next retry may be sent. The budget allows a burst of one second's worth."""
        with self._client._lock:
            self._retry_slot = max(self._retry_slot, now() - 1.0) + 1 / _constants.RETRIES_PER_SECOND_MAX
            return self._retry_slot

    def rejection(self, problem: Mapping[str, Any], path: str = "") -> Refused:
        """Builds the error for a rejected request, with the node's hint or this client's own."""
        hint = problem.get("hint")
        if problem.get("code") == "unauthenticated" and self.token.value:
            hint = "check that the token belongs to this cluster and has not expired or been revoked"
        elif problem.get("code") == "unauthenticated":
            hint = "this client has no token: pass token= or token_file=, or set HIGHWATER_TOKEN_FILE"
        elif problem.get("code") == "unknown_sequence" and path.startswith("/v1/sequences/"):
            name = path.split("/")[3]
            hint = f"check the name, or create it with `highwater sequence create {name}`"
            if self._client._fence.highest(name) is not None:  # creating it again would repeat a counter's ids
                hint = "it existed before, so check the node list, or recover it above every id that was ever granted"
        return Refused(f"{problem.get('detail')}; {hint}" if hint else str(problem.get("detail")), problem)


def _should_shrink(request: Request, failure: Failure) -> bool:
    """Whether this is a refill, and a smaller lease would pass a quota sooner than a retry."""
    return bool(request.is_abandoned and request.body and quota_limit(failure.problem, request.body["count"]))
