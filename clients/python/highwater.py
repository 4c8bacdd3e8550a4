"""Highwater's client for Python: unique, strictly ordered ids, mostly from memory.

One file without dependencies, for Python 3.9 and newer: copy it beside your program.

    client = highwater.Client(["http://127.0.0.1:7101", "http://127.0.0.1:7102", "http://127.0.0.1:7103"])
    photo_id = client.sequence("photos").next_id()

A `Sequence` keeps the range in use and the next one, which a thread fetches ahead, so that `next_id()` answers from
memory, and an outage shorter than what is left is not noticed. All threads of a process may share a `Client`. After a fork
the child has nothing of its parent's ranges and connections, and leases its own.

Every error says by its `outcome` whether the request may have happened. A lease whose answer was lost is sent again under
its key, to the next node, and granted once. A grant that cannot follow what this client was granted before is refused.

Three rules keep this module correct under gevent and eventlet, which may patch the standard library at any time. Never subclass
a socket or TLS class. Never do I/O, wait or start a thread while holding a lock: the lock may predate the patch, and a switch
to another green thread would then deadlock the process. Never enter an event loop from a native background thread: the
process can crash if it exits while such a thread runs greenlets.
"""

from __future__ import annotations

import _socket
import http.client
import io
import ipaddress
import itertools
import json
import mmap
import os
import random
import re
import socket
import ssl
import sys
import threading
import time
import urllib.parse
import uuid
import weakref
from collections import Counter, deque
from concurrent.futures import Future, InvalidStateError, wait
from concurrent.futures import TimeoutError as TimedOut
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Callable, Iterable, Iterator, Mapping, NamedTuple, Optional, TypeVar, Union

# All in seconds. Of a call's time one attempt gets a part: the first of several nodes that gives no answer is given up after
# this one, each next after twice as much. A node's own deadline is somewhat earlier, so that its answer comes first.
DEADLINE_MIN, DEADLINE_MAX = 0.05, 60.0
FIRST_SHARE, NODE_TIMEOUT_MIN, MARGIN_MAX, CONNECT_TIMEOUT_MAX = 1.0, 0.01, 0.25, 1.0
# After a setback a node is left alone for as long as it says, otherwise for about so long, twice as long each time.
BACKOFF_FIRST, BACKOFF_MAX, RETRY_AFTER_MAX = 0.02, 0.5, 60.0
RETRIES_PER_SECOND_MAX = 50  # of all calls of a client together
# Less than any node keeps an idle connection: what is sent on one that is just being closed has an unknown outcome.
IDLE_SECONDS_MAX, IDLE_CONNECTIONS_MAX = 5.0, 8
ANSWER_BYTES_MAX = 1024 * 1024
MEMBERS_INTERVAL, NODES_MAX = 30.0, 64
# A range is to last for so many seconds. The next is fetched when this part is left, or what is used in so many seconds.
RANGE_SECONDS, AHEAD_PART, AHEAD_SECONDS = 10.0, 0.2, 2.0
RANGE_FIRST, RANGE_MIN, RANGE_MAX = 100, 10, 1_000_000
REFILL_PAUSE = 1.0  # after one that failed, as long as there are values
# The client forgets a lease size limit after this many seconds, because an operator may have raised it.
LIMIT_SECONDS = 30.0
# The node list check, in seconds: how long a node may poll its peers, how long the client waits for starting or busy nodes,
# and how often it repeats the check while no majority of the listed nodes has responded.
CHECK_SURVEY_MAX, CHECK_WAIT_MAX, CHECK_INTERVAL = 0.05, 3.0, 1.0
MADV_WIPEONFORK = 18  # Linux 4.14 and later; the mmap module does not define it

NAME, KEY = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,127}"), re.compile(r"(?! )[ -~]{1,255}(?<! )")
NUMBERS = {"start", "increment", "max_value", "high", "next", "remaining", "previous", "first", "last", "count", "epoch"}
GRANT_FIELDS = ("sequence", "first", "last", "count", "increment", "epoch", "cluster", "term", "index")
CLUSTER_ID = re.compile(r"[0-9a-fA-F]{32}")
# A `quota` error reports its limit only in its text.
QUOTA_SIZE, QUOTA_RATE = re.compile(r"at most (\d+)"), re.compile(r"(\d+) (?:values|ids) (?:a|per) second")
UNAVAILABLE_HINT = "check that a majority of the nodes is running"
TIMEOUT_HINT = "check the node's load and the network path to it, or raise the deadline"

_T = TypeVar("_T")
# Has no state, so forked workers do not retry in lockstep.
_jitter = random.SystemRandom()
# In a native background thread of this module, `timer` is an unpatched lock that is never released.
_background = threading.local()


class HighwaterError(Exception):
    """Why a call has no result. Its outcome is `not_applied` if nothing changed, `unknown` if it may have happened."""

    outcome = "not_applied"

    def __init__(self, text: str, problem: Optional[Mapping[str, Any]] = None) -> None:
        super().__init__(text)
        #: The node's own description, and its stable name; empty and None where no node gave one.
        self.problem: Mapping[str, Any] = problem or {}
        self.code: Optional[str] = self.problem.get("code")


class Refused(HighwaterError):
    """The cluster understood it and said no. Nothing changed."""


class Unavailable(HighwaterError):
    """No node carried it out before the deadline. Nothing changed."""


class Closed(HighwaterError):
    """The sequence was closed, and gives nothing any more."""


class UnknownOutcome(HighwaterError):
    """It may have happened. Values that were granted to nobody are a gap, never granted again."""

    outcome = "unknown"


class Fenced(HighwaterError):
    """A cluster granted it that has forgotten what it granted before, or another one: others may have the same values."""

    outcome = "unknown"


MAY_PASS = (Unavailable, UnknownOutcome)


@dataclass(frozen=True)
class Grant:
    """A range that is the caller's own: nobody else gets a value of it, ever."""

    sequence: str
    first: int
    last: int
    count: int
    increment: int
    epoch: int  # generation of the cluster's history
    cluster: str
    term: int  # of the leader that granted
    index: int  # where it stands in the cluster's log
    cached: bool  # whether the sequence has a cache
    node: Optional[int]  # which one answered

    @property
    def ids(self) -> range:
        """The values, in order."""
        return range(self.first, self.last + 1, self.increment)


class Client:
    """Calls a cluster's nodes. One is enough for a process, and all its threads may use it.

    Without `nodes` their addresses are those of HIGHWATER_URL, separated by commas, and http://127.0.0.1:7101 without that.
    `deadline`: how many seconds a call may take in all, with every retry. Where the cluster asks for a token: `token`, or
    `token_file`, which is read again when a node does not take the token any more; HIGHWATER_TOKEN_FILE without both.
    `ca_file`: the authorities whose certificates nodes at https:// may have, in PEM; without it the file that HIGHWATER_CA_CERT
    names, or those that the system believes. It is read again when it changes.
    `cluster_id`: the only cluster that this client accepts, as `highwater cluster status` prints it. Other nodes are skipped.

    The first call checks that all reachable `nodes` belong to one cluster, and raises `Fenced` if they do not.
    """

    def __init__(
        self,
        nodes: Optional[Iterable[str]] = None,
        *,
        deadline: float = 5.0,
        token: Optional[str] = None,
        token_file: Optional[str] = None,
        ca_file: Optional[str] = None,
        cluster_id: Optional[str] = None,
    ) -> None:
        nodes = os.environ.get("HIGHWATER_URL", "http://127.0.0.1:7101") if nodes is None else nodes
        nodes = nodes.split(",") if isinstance(nodes, str) else nodes
        self._given = [_address(node.strip()) for node in nodes if node.strip()]
        if not 1 <= len(self._given) <= NODES_MAX:
            raise ValueError(f"got {len(self._given)} node URLs: pass 1 to {NODES_MAX}, such as http://127.0.0.1:7101")
        if not DEADLINE_MIN <= deadline <= DEADLINE_MAX:
            raise ValueError(f"deadline {deadline} s is out of range: use {DEADLINE_MIN} to {DEADLINE_MAX} s")
        if cluster_id is not None and not CLUSTER_ID.fullmatch(cluster_id):
            raise ValueError(f"{cluster_id!r} is not a cluster id: use the 32 hex digits from `highwater cluster status`")
        self.deadline = deadline
        self._token_file = token_file or (None if token else os.environ.get("HIGHWATER_TOKEN_FILE"))
        self._token = _secret(self._token_file) if self._token_file else token
        self._nodes = self._given  # in the order of the next call
        self._lock = threading.Lock()
        self._pid = os.getpid()
        self._fork_marker = _fork_marker()
        self._fork_locks: dict[int, threading.Lock] = {}
        self._fence = _Fence(cluster_id and cluster_id.lower())
        self._checked = False  # whether the node list has passed its check
        self._confirmed = False  # whether enough nodes responded to make that result final
        self._mismatch: dict[str, tuple[int, str]] = {}  # each node's epoch and cluster, if the last check found several
        self._foreign: set[str] = set()  # listed nodes that are not in the pinned cluster
        self._probes: dict[str, _Task[Union[_Answer, _Setback]]] = {}  # the latest one per node
        self._sequences: dict[str, Sequence] = {}
        self._idle: list[_Connection] = []
        self._in_use: set[_Connection] = set()
        self._members_after = self._retry_slot = 0.0
        self._trust = _Trust(ca_file or os.environ.get("HIGHWATER_CA_CERT"))
        if any(node.startswith("https:") for node in self._given):
            self._trust.context()  # a file that is of no use is told now
        _clients.add(self)

    def sequence(self, name: str) -> Sequence:
        """The sequence of this name, with what it has in memory: the same one however often it is asked for."""
        self._detect_fork()
        with self._lock:
            found = self._sequences.get(name)
            if found is None or found._closed:
                found = self._sequences[name] = Sequence(self, name)
            return found

    def lease(self, sequence: str, count: int = 1, key: Optional[str] = None, deadline: Optional[float] = None) -> Grant:
        """Leases the next `count` values, from the cluster and not from memory. With a key of the caller's the same call
        gives the same range for ten minutes, also in another process. `deadline`: in seconds, instead of the client's."""
        if key is not None and not KEY.fullmatch(key):
            raise ValueError(f"{key!r} is not a valid idempotency key: use 1 to 255 printable ASCII characters, no outer spaces")
        return self._lease(sequence, count, key, deadline)

    def _lease(self, sequence: str, count: int, key: Optional[str], deadline: Optional[float], shrinks: bool = False) -> Grant:
        pid = os.getpid()
        highest, cached = self._fence.sequences.get(sequence, (None, False))
        # Nothing of a cached sequence's grant is in the log, so there is nothing to be found again under a key.
        own = None if cached else str(uuid.uuid4())
        request = _Request("POST", _path(sequence) + "/leases", {"count": count}, key or own, shrinks=shrinks)
        if key is None:
            request = request._replace(way_out="retry the lease, which returns new ids and at worst leaves a gap")
        body, headers, _ = self._call(request, deadline)
        if pid != os.getpid():
            # A green thread survives a fork, and both copies receive the same grant.
            raise UnknownOutcome(f"the process forked during this lease, so the parent owns the range; {request.way_out}")
        grant = _grant(body, headers)
        if grant is None or (grant.sequence, grant.count) != (sequence, count):
            # A success that is not understood may have changed anything.
            raise UnknownOutcome(f"the response does not match the lease request: {body}; {request.way_out}")
        # Under a key of the caller's the same range is given again, however long ago it was granted first.
        again = key is not None and "Idempotency-Replayed" in headers
        return self._fence.passed(grant, None if again else highest)

    def create_sequence(self, sequence: str, **settings: int) -> dict[str, Any]:
        """Makes a sequence, or finds it there with the same settings: start, increment, max_value, cache, max_lease."""
        return self._change(sequence, _Request("PUT", _path(sequence), settings))

    def advance(self, sequence: str, to: int) -> dict[str, Any]:
        """Raises the sequence's mark to at least `to`: no value up to it is granted afterwards. It never falls.
        This client discards its buffered ids of the sequence. Other clients keep theirs."""
        return self._change(sequence, _Request("POST", _path(sequence) + "/advance", {"to": to}))

    def retire(self, sequence: str) -> dict[str, Any]:
        """Retires the sequence, so that it grants nothing until it is created again.
        This client discards its buffered ids of the sequence. Other clients keep theirs."""
        return self._change(sequence, _Request("DELETE", _path(sequence)))

    def discard(self, name: str) -> list[range]:
        """Drops this client's buffered ids of the sequence and returns them. See `Sequence.discard`."""
        _path(name)  # validates the name
        self._detect_fork()
        self._fence.forget_cache(name)
        sequence = self._sequences.get(name)
        return [] if sequence is None else sequence._discard()

    def show(self, sequence: str, deadline: Optional[float] = None) -> dict[str, Any]:
        """The sequence's settings and how far it has come, with everything that was answered before."""
        return self._call(_Request("GET", _path(sequence)), deadline).body

    def close(self) -> dict[str, list[range]]:
        """Closes all sequences, and tells what each has not used."""
        self._detect_fork()
        unused = {sequence.name: sequence.close() for sequence in list(self._sequences.values())}
        with self._lock:
            while self._idle:
                self._idle.pop().close()
        return unused

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _change(self, name: str, request: _Request) -> dict[str, Any]:
        """Sends a change, then discards the sequence's buffered ids unless the sequence is certainly unchanged."""
        unknown_attempts: list[_Setback] = []
        changed = True
        try:
            answer = self._call(request, unknown_attempts=unknown_attempts)
            changed = request.method != "PUT" or answer.status == 201
        except HighwaterError:
            changed = False
            raise
        finally:
            if changed or unknown_attempts:
                self.discard(name)
        sequence = self._sequences.get(name)
        if sequence is not None:
            sequence._forget_failure()  # another client may have just created the sequence
        return answer.body

    def _call(
        self, request: _Request, deadline: Optional[float] = None, unknown_attempts: Optional[list[_Setback]] = None
    ) -> _Answer:
        """Asks node after node until one serves it or the time is over.
        Appends each failed attempt that may have been applied to `unknown_attempts`."""
        until = time.monotonic() + (self.deadline if deadline is None else deadline)
        self._detect_fork()
        if not self._checked:
            self._check_nodes(until)
        not_before = dict.fromkeys([node for node in self._nodes if node not in self._foreign] or self._nodes, 0.0)
        setbacks: Counter[str] = Counter()
        last = unknown = None
        for tries in itertools.count():
            # The first of those that may be asked soonest: another one at once, as long as one has had no setback.
            node = min(not_before, key=not_before.__getitem__)
            now = time.monotonic()
            begins = max(now, not_before[node], self._next_retry() if tries else now)
            if until - 2 * NODE_TIMEOUT_MIN <= begins:
                break
            _sleep(begins - now)
            left = until - begins
            share = left if len(not_before) == 1 else min(FIRST_SHARE * 2 ** min(tries, 10), left / 2)
            token = self._token
            result = self._attempt(node, request, share, token)
            if isinstance(result, _Answer):
                if self._members_after < now:
                    self._members_after = now + MEMBERS_INTERVAL
                    with suppress(RuntimeError):  # there are no more threads
                        learning = _Task(self._learn_members)
                        learning.start("highwater-members")
                        learning.join_before_fork()
                return result
            last = result
            if result.unknown and unknown_attempts is not None:
                unknown_attempts.append(result)
            if request.shrinks and request.body and unknown is None and _quota_limit(result.problem, request.body["count"]):
                result = result._replace(final=True)  # a smaller lease needs a shorter wait, or none
            if result.problem.get("code") == "unauthenticated" and self._has_other_token(token):
                continue
            if result.final and (unknown is None or not request.path.endswith("/leases")):
                raise self._rejection(result.problem)
            # A refusal too: what was sent before may still be on its way, and find another state.
            unknown = result if result.unknown or result.final else unknown
            if result.final:
                break
            backoff = min(BACKOFF_FIRST * 2 ** min(setbacks[node], 10), BACKOFF_MAX)
            pause = backoff if result.retry_after is None else result.retry_after
            setbacks[node] += 1
            # Workers that failed together shall not come back together.
            not_before[node] = time.monotonic() + pause * _jitter.uniform(1.0, 1.25)
            with self._lock:
                self._nodes = [other for other in self._nodes if other != node] + [node]
        if unknown is not None and request.method != "GET":
            raise UnknownOutcome(f"the request may have been applied: {unknown.text}; {request.way_out}", unknown.problem)
        raise _unavailable(last or _Setback("the deadline expired before a request was sent", hint="raise the deadline"))

    def _rejection(self, problem: Mapping[str, Any]) -> Refused:
        """Builds the error for a rejected request, with the node's hint or this client's own."""
        hint = problem.get("hint")
        if problem.get("code") == "unauthenticated" and self._token:
            hint = "check that the token belongs to this cluster and has not expired or been revoked"
        elif problem.get("code") == "unauthenticated":
            hint = "this client has no token: pass token= or token_file=, or set HIGHWATER_TOKEN_FILE"
        return Refused(f"{problem.get('detail')}; {hint}" if hint else str(problem.get("detail")), problem)

    def _check_nodes(self, until: float, in_background: bool = False) -> None:
        """Raises `Fenced` unless all listed nodes that respond belong to one acceptable cluster."""
        begun = time.monotonic()
        wait_until = begun + min((until - begun) / 2, CHECK_WAIT_MAX)
        listed = pending = list(dict.fromkeys(self._given))
        bodies: dict[str, dict[str, Any]] = {}  # empty for an address that does not serve /v1/cluster
        foreign: dict[str, dict[str, Any]] = {}
        for tries in itertools.count():
            left = until - time.monotonic()
            if left <= 2 * NODE_TIMEOUT_MIN:
                raise Unavailable("nothing was changed: the deadline expired before the nodes were checked; raise the deadline")
            share = left if len(listed) == 1 else min(FIRST_SHARE * 2 ** min(tries, 10), left / 2)
            failed: dict[str, _Setback] = {}
            for node, result in self._probe_all(pending, share).items():
                if isinstance(result, _Answer):
                    is_foreign = _names_cluster(result.body) and self._fence.pinned not in (None, result.body["cluster"])
                    (foreign if is_foreign else bodies)[node] = result.body
                elif _lacks_cluster_route(result):
                    bodies[node] = {}
                else:
                    failed[node] = result
            clusters = {node: (body["epoch"], body["cluster"]) for node, body in bodies.items() if _names_cluster(body)}
            # A slow or starting node still counts with the cluster that it last reported. An unreachable one may have been stopped.
            running = {node for node, setback in failed.items() if setback.unknown or (setback.problem and not setback.final)}
            reported = {**{node: last for node, last in self._mismatch.items() if node in running}, **clusters}
            if 1 < len(set(reported.values())):
                self._mismatch = reported
                found = ", ".join(f"{node} is in {cluster} (epoch {epoch})" for node, (epoch, cluster) in reported.items())
                raise Fenced(f"the nodes belong to different clusters: {found}; stop the wrong nodes or remove them from the list")
            if len(foreign) == len(listed):
                self._fence.expect(listed[0], foreign[listed[0]]["epoch"], foreign[listed[0]]["cluster"])  # raises
            confirmed = len(bodies) == len(listed) or len(listed) < 2 * len(clusters)
            busy = {node: setback for node, setback in failed.items() if setback.problem and not setback.final}
            retried = busy if bodies else failed
            if bodies and (confirmed or not busy):
                break
            # A wiped node rejects every token, so a rejection is final only once slow nodes have had time to respond.
            slow = any(setback.unknown for setback in failed.values()) and time.monotonic() < wait_until
            for setback in retried.values():
                if setback.final and not busy and not slow:
                    raise self._rejection(setback.problem)
            backoff = min(BACKOFF_FIRST * 2 ** min(tries, 10), BACKOFF_MAX)
            pause = min(setback.retry_after or backoff for setback in retried.values()) * _jitter.uniform(1.0, 1.25)
            resume = max(time.monotonic() + pause, self._next_retry())
            if bodies and wait_until <= resume:
                break
            if until - 2 * NODE_TIMEOUT_MIN <= resume:
                last = list((busy or failed).values())[-1]
                raise _unavailable(last)
            _sleep(max(resume - time.monotonic(), 0.0))
            pending = list(retried)
        deferred = False
        if clusters:
            node, (epoch, cluster) = next(iter(clusters.items()))
            self._fence.expect(node, epoch, cluster)
            with suppress(ValueError, LookupError, TypeError):
                deferred = not self._add_members(bodies[node], may_probe=in_background)
        with self._lock:
            self._mismatch = {}
            self._nodes = sorted(self._nodes, key=lambda node: node in listed and node not in bodies)
            if (clusters and not deferred) or not confirmed:
                self._members_after = time.monotonic() + (MEMBERS_INTERVAL if confirmed else CHECK_INTERVAL)
            # The check also repeats while nodes are skipped, so that the client uses them again after their repair.
            self._foreign, self._confirmed, self._checked = set(foreign), confirmed and not foreign, True

    def _probe_all(self, nodes: list[str], share: float) -> dict[str, Union[_Answer, _Setback]]:
        """Requests the cluster status from all these nodes in parallel. Concurrent callers share the requests."""
        until = time.monotonic() + share
        probes = {node: self._begin_probe(node, share) for node in nodes}
        wait(probes.values(), timeout=max(until - time.monotonic(), 0.0))
        results: dict[str, Union[_Answer, _Setback]] = {}
        for node, probe in probes.items():
            probe.join()
            probe.join_before_fork()
            results[node] = probe.result() if probe.done() else _Setback(f"{node} did not respond in time", hint=TIMEOUT_HINT)
        return results

    def _begin_probe(self, node: str, share: float) -> _Task[Union[_Answer, _Setback]]:
        request = _Request("GET", "/v1/cluster", node_timeout_max=CHECK_SURVEY_MAX)

        def send() -> Union[_Answer, _Setback]:
            token = self._token
            result = self._attempt(node, request, share, token)
            if isinstance(result, _Setback) and result.problem.get("code") == "unauthenticated" and self._has_other_token(token):
                return self._attempt(node, request, share, self._token)
            return result

        self._detect_fork()
        with self._lock:
            probe = self._probes.get(node)
            if probe is not None and probe.can_be_awaited() and not probe.done():
                return probe
            probe = self._probes[node] = _Task(send)
        try:
            probe.start("highwater-probe")
        except RuntimeError:  # no thread can be started
            probe.run()
        return probe

    def _next_retry(self) -> float:
        """When the next retry may be sent. What was not used of the last second may be sent at once."""
        with self._lock:
            self._retry_slot = max(self._retry_slot, time.monotonic() - 1.0) + 1 / RETRIES_PER_SECOND_MAX
            return self._retry_slot

    def _has_other_token(self, refused: Optional[str]) -> bool:
        """Reads the token's file again, and tells whether it holds another one by now."""
        with suppress(OSError, ValueError):
            if self._token_file:
                self._token = _secret(self._token_file)
        return self._token != refused

    def _attempt(self, node: str, request: _Request, share: float, token: Optional[str]) -> Union[_Answer, _Setback]:
        """Asks one node. Its deadline lies inside ours, so that its own answer comes first."""
        until = time.monotonic() + share
        node_timeout = max(min(share - min(MARGIN_MAX, share / 5), request.node_timeout_max), NODE_TIMEOUT_MIN)
        try:
            connection = self._connection(node, min(share, CONNECT_TIMEOUT_MAX, self.deadline / 4))
        except OSError as error:
            return _Setback(f"cannot connect to {node} ({error})", unknown=False, hint=_connect_hint(error))
        if connection.owner[0] != os.getpid():  # a green thread survives a fork
            connection.close()
            return _Setback(f"the process forked while it connected to {node}", unknown=False, hint="retry the call")
        self._in_use.add(connection)
        try:
            response, text = connection.ask(request, int(node_timeout * 1000), until, token)
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            if isinstance(error, (socket.timeout, TimeoutError)):
                return _Setback(f"{node} did not respond in time", hint=TIMEOUT_HINT)
            hint = "check that the node is running and that the URL has its API port and the right scheme"
            return _Setback(f"{node} sent no complete response ({str(error) or type(error).__name__})", hint=hint)
        finally:
            self._in_use.discard(connection)
        connection.idle_since = time.monotonic()
        with self._lock:
            if response.will_close or connection.bypasses_patch or IDLE_CONNECTIONS_MAX <= len(self._idle):
                connection.close()
            else:
                self._idle.append(connection)
        return _judged(node, response.status, response.headers, _body(text))

    def _connection(self, node: str, timeout: float) -> _Connection:
        """An idle connection or a new one. Calls stay with a node, so those to another are of no use."""
        if _must_bypass_patch():
            return _Connection(node, timeout, self._trust)  # even closing an idle green socket may create an event loop
        owner, now = _socket_owner(), time.monotonic()
        with self._lock:
            for idle in list(self._idle):
                if (idle.node, idle.owner) != (node, owner) or idle.idle_since + IDLE_SECONDS_MAX <= now:
                    self._idle.remove(idle)
                    idle.close()
            if self._idle:
                return self._idle.pop()
        return _Connection(node, timeout, self._trust)

    def _learn_members(self) -> None:
        """Learns addresses that were not given. Where that fails, those known so far stay."""
        with suppress(HighwaterError, ValueError, LookupError, TypeError):
            if self._checked and not self._confirmed:
                return self._check_nodes_again()
            body = self._call(_Request("GET", "/v1/cluster")).body
            if not (_names_cluster(body) and self._fence.objection(body["epoch"], body["cluster"])):
                self._add_members(body, may_probe=True)

    def _check_nodes_again(self) -> None:
        """Stops the client if a node that was unreachable during the first check belongs to another cluster."""
        try:
            self._check_nodes(time.monotonic() + self.deadline, in_background=True)
        except Fenced:
            if self._fence.pinned:
                return  # all of its buffered ids are from the pinned cluster
            self._checked = False  # every call now repeats the check and raises its error
            for name in list(self._sequences):
                self.discard(name)

    def _add_members(self, cluster: Mapping[str, Any], may_probe: bool) -> bool:
        """Adds the members' addresses, unless this client is behind a reverse proxy: a given URL has a path prefix, or the
        responding node is unreachable at its advertised address. Returns False if that takes a probe and `may_probe` is false."""
        if any(urllib.parse.urlsplit(node).path for node in self._given):
            return True
        members = cluster["members"]
        is_local = any(_place(node) == "loopback" for node in self._given)
        called = {"network", "loopback"} if is_local else {"network"}
        scheme = self._given[0].partition("://")[0]
        learned = [_address(f"{scheme}://{member['api']}") for member in members]
        for member, node in zip(members, learned):
            if "node" in cluster and member.get("id") == cluster["node"] and _place(node) in called and node not in self._nodes:
                if not may_probe:
                    return False
                # The probe carries no token, because the address may belong to another server.
                if self._attempt(node, _Request("GET", "/livez"), min(2 * FIRST_SHARE, self.deadline), None).status != 200:
                    return True
        known = self._given + [node for node in learned if _place(node) in called]
        with self._lock:  # those that are known keep their places
            self._nodes = list(dict.fromkeys([node for node in self._nodes if node in known] + known))[:NODES_MAX]
        return True

    def _detect_fork(self) -> None:
        """Resets the client in a forked child. A fork from C, as in uWSGI, runs no Python hooks. Call this before any lock."""
        pid = os.getpid()
        if pid != self._pid or not self._fork_marker[0]:
            # Any inherited lock may be held. setdefault is atomic, so all threads of this process get the same new lock.
            with self._fork_locks.setdefault(pid, threading.Lock()):
                if pid != self._pid or not self._fork_marker[0]:
                    self._after_fork()

    def _after_fork(self) -> None:
        """In a child: nothing of the parent's is used, and no lock that a thread of it may hold."""
        self._lock = threading.Lock()
        self._fence.lock = threading.Lock()
        while self._idle:
            self._idle.pop().close()
        for sequence in self._sequences.values():
            sequence._after_fork()
        while self._in_use:
            self._in_use.pop().close()  # a green thread survives a fork and would read the parent's response
        self._probes = {}
        self._pid, self._fork_marker[0] = os.getpid(), 1  # last, because other threads skip the reset once they see both


class Sequence:
    """A sequence's ids from memory: the range in use, and the next one. `Client.sequence` makes it."""

    def __init__(self, client: Client, name: str) -> None:
        _path(name)  # refuses what is no name
        self.name = name
        self._client = client
        self._closed = False
        self._limit = _Limit()
        self._after_fork()

    def _after_fork(self) -> None:
        """Holds nothing, as at the beginning."""
        self._lock = threading.Lock()
        self._ranges: deque[range] = deque()  # in the order of their grants
        self._left = 0
        self._low = 0  # the next range is fetched when no more are left
        self._refill: Optional[_Task[None]] = None  # the one in flight
        self._refill_expires = 0.0
        self._failure: Optional[Exception] = None  # of the last one
        self._failure_raised = False
        self._refill_after = 0.0
        self._size = RANGE_FIRST
        self._used = 0  # since the last range was asked for, which was then
        self._since: Optional[float] = None

    def next_id(self) -> int:
        """The next id. It waits only where none is left in memory, and at most until the client's deadline."""
        return self.next_ids(1)[0]

    def next_ids(self, count: int) -> list[int]:
        """The next `count` ids, rising. They wait as `next_id` does, and are taken all or none."""
        if not 1 <= count <= RANGE_MAX:
            raise ValueError(f"count {count} is out of range: use 1 to {RANGE_MAX}, or call lease()")
        until: Optional[float] = None
        while True:
            self._client._detect_fork()
            with self._lock:
                taken = self._take(count)
                if taken:
                    refill, joined = self._refill_ahead(), None
                else:
                    joined = self._awaitable_refill()
                    refill = joined or self._begin_refill(count)
            if refill is None:
                return taken
            if not joined and not self._start(refill):
                continue
            if taken:
                return taken
            until = until or time.monotonic() + self._client.deadline
            try:
                error = refill.exception(until - time.monotonic())
            except TimedOut:
                joined, error = None, self._failure or Unavailable(f"timed out waiting for ids of {self.name}; {TIMEOUT_HINT}")
            refill.join()
            # Whoever began it may have had less time than is left here.
            if error and not (joined and isinstance(error, MAY_PASS)):
                self._failure_raised = True
                raise error

    def try_next_id(self) -> Optional[int]:
        """The next id, if there is one in memory. Otherwise None at once, and values are fetched."""
        self._client._detect_fork()
        with self._lock:
            taken = self._take(1)
            refill = self._refill_ahead()
            failure = None if taken or isinstance(self._failure, MAY_PASS) else self._failure
            if failure:
                self._failure_raised = True
        if refill is not None and not self._start(refill):
            return None
        if failure:
            raise failure.with_traceback(None)
        return taken[0] if taken else None

    def ids(self) -> Iterator[int]:
        """Id after id, until the sequence is closed."""
        with suppress(Closed):
            while True:
                yield self.next_id()

    def lease(self, count: int = 1, key: Optional[str] = None) -> Grant:
        """A range of one's own, as by `Client.lease`: above all that is in memory, from which `next_id` goes on."""
        return self._client.lease(self.name, count, key)

    def discard(self) -> list[range]:
        """Drops the buffered ids and returns them. They become a gap, and so does a refill that is in flight.
        Later ids come from a new lease. Call this after another client has advanced, altered or retired the sequence."""
        return self._client.discard(self.name)

    def close(self) -> list[range]:
        """Ends it, and tells what was leased and not used: gaps, since nobody else ever gets these values."""
        self._client._detect_fork()
        with self._lock:
            self._closed = True
            refill = self._awaitable_refill()
        if refill is not None:
            wait([refill], timeout=self._client.deadline)  # what it brings is not used either
        with self._lock:
            unused, self._ranges, self._left = list(self._ranges), deque(), 0
        return unused

    def _take(self, count: int) -> list[int]:
        """So many ids, or none. With the lock."""
        if self._closed:
            raise Closed(f"sequence {self.name} is closed: call Client.sequence() for a new handle")
        if self._left < count:
            return []
        taken: list[int] = []
        while len(taken) < count:
            head, missing = self._ranges.popleft(), count - len(taken)
            taken.extend(head[:missing])
            if missing < len(head):
                self._ranges.appendleft(head[missing:])
        self._left -= count
        self._used += count
        return taken

    def _discard(self) -> list[range]:
        with self._lock:
            unused, self._ranges, self._left = list(self._ranges), deque(), 0
            refill, self._refill = self._awaitable_refill(), None
            self._limit, self._failure, self._refill_after = _Limit(), None, 0.0
            # Start small again, or frequent discards would double the range each time.
            self._size, self._used, self._since = RANGE_FIRST, 0, None
        if refill is not None:
            refill.finish(None)  # its waiters start a new refill
        return unused

    def _forget_failure(self) -> None:
        with self._lock:
            self._failure, self._refill_after = None, 0.0

    def _awaitable_refill(self) -> Optional[_Task[None]]:
        """Returns the refill in flight, if the caller can wait for it. Requires the lock."""
        # An overdue refill may never finish: a green thread runs only while the event loop of its OS thread does.
        is_live = self._refill and self._refill.can_be_awaited() and time.monotonic() < self._refill_expires
        return self._refill if is_live else None

    def _refill_ahead(self) -> Optional[_Task[None]]:
        """Prepares a refill if the buffer is low, unless one is in flight or has just failed. Requires the lock."""
        is_low = self._left <= self._low and len(self._ranges) < 2
        if is_low and not self._awaitable_refill() and self._refill_after <= time.monotonic():
            return self._begin_refill()
        return None

    def _begin_refill(self, wanted: int = 0) -> _Task[None]:
        """Fetches a range beside the callers: so much as they use in a while, at least what is `wanted`. With the lock.
        The caller passes the result to `_start` after it has released the lock."""
        begun, used, rate, size, limit = time.monotonic(), self._used, 0.0, self._size, self._limit
        if self._since is not None:
            rate = used / max(begun - self._since, 1e-6)
            size = min(max(int(rate * RANGE_SECONDS), size // 2, RANGE_MIN), size * 2, RANGE_MAX)
        # It ends somewhat before those who wait for it give up, so that they hear why.
        count, until = max(size, wanted - self._left), begun + self._client.deadline * 0.9
        if self._failure_raised:
            self._failure = None  # its cause may be gone, and this refill finds out

        def run() -> None:
            try:
                grant = self._fetch(count, until, limit)
            except Exception as error:
                return self._fail(refill, error)
            except BaseException as error:  # a green thread was killed
                return self._fail(refill, UnknownOutcome(f"the refill of {self.name} was interrupted ({error!r})"))
            self._client._detect_fork()
            with self._lock:
                if self._refill is not refill:
                    return  # discarded, replaced, or inherited from the parent process
                self._ranges.append(grant.ids)
                self._left += grant.count
                self._low = int(max(grant.count * AHEAD_PART, rate * AHEAD_SECONDS))
                self._size, self._since, self._used = min(size, grant.count), begun, self._used - used
                self._refill = self._failure = None

        self._refill = refill = _Task(run)
        self._refill_expires = begun + self._client.deadline
        return refill

    def _start(self, refill: _Task[None]) -> bool:
        """Returns False in a child that another green thread forked meanwhile. The caller's ids then belong to the parent."""
        pid = os.getpid()
        try:
            refill.start(f"highwater-{self.name}")
        except RuntimeError as error:  # the process ends, or the machine has no more threads
            self._fail(refill, Unavailable(f"cannot start the refill thread ({error}); use lease(), which needs no thread"))
        refill.join_before_fork()
        return pid == os.getpid()

    def _fail(self, refill: _Task[None], error: Exception) -> None:
        self._client._detect_fork()
        with self._lock:
            if self._refill is not refill:
                return
            self._refill_after = time.monotonic() + REFILL_PAUSE * _jitter.uniform(1.0, 1.25)
            self._failure, self._failure_raised, self._refill = error, False, None
            if isinstance(error, HighwaterError) and error.code == "retired":
                self._ranges, self._left = deque(), 0
        refill.fail(error)

    def _fetch(self, count: int, until: float, limit: _Limit) -> Grant:
        """Leases so many values, or as many as the sequence and the quotas allow: its last ones too."""
        count = limit.apply(count)
        while True:
            try:
                return self._client._lease(self.name, count, None, until - time.monotonic(), shrinks=True)
            except Refused as refused:
                if refused.code in ("invalid_count", "exhausted"):
                    shown = self._client.show(self.name, until - time.monotonic())
                    if shown["max_lease"] < count:
                        limit.remember(shown["max_lease"])
                    # Of a cached sequence the last values are reserved, so they do not count as remaining.
                    left = shown["remaining"] or (count // 2 if shown["cache"] else 0)
                    allowed = min(shown["max_lease"], left)
                    # If the count fits now, the sequence changed after the rejection. Halving guarantees that the loop ends.
                    count = allowed if allowed < count else count // 2
                else:
                    count = _quota_limit(refused.problem, count)
                    if count:
                        limit.remember(count)
                if not count:
                    raise


class _Limit:
    """The largest lease that the cluster is known to allow. It expires after `LIMIT_SECONDS`."""

    def __init__(self) -> None:
        self._known = (RANGE_MAX, 0.0)

    def remember(self, count: int) -> None:
        self._known = (count, time.monotonic() + LIMIT_SECONDS)

    def apply(self, count: int) -> int:
        limit, expires = self._known
        return min(count, limit) if time.monotonic() < expires else count


class _Task(Future[_T]):
    """A function that runs in its own thread, and its result. If several results are set, the first one wins."""

    def __init__(self, work: Callable[[], _T]) -> None:
        super().__init__()
        self._work = work
        self._lock_type = threading.Lock
        self._thread: Optional[threading.Thread] = None
        self._exiting: Optional[threading.Thread] = None

    def start(self, name: str) -> None:
        timer = threading.Lock()

        def main() -> None:
            if not _is_green(type(timer)):
                timer.acquire()
                _background.timer = timer
            self.run(thread)

        thread = threading.Thread(target=main, name=name, daemon=True)
        thread.start()
        self._thread = thread

    def run(self, thread: Optional[threading.Thread] = None) -> None:
        try:
            result = self._work()
        except BaseException as error:
            self.fail(error)
        else:
            self._exiting = thread
            self.finish(result)

    def finish(self, result: _T) -> None:
        with suppress(InvalidStateError):
            self.set_result(result)

    def fail(self, error: BaseException) -> None:
        with suppress(InvalidStateError):
            self.set_exception(error)

    def join(self) -> None:
        """Waits for the thread to exit if its work has succeeded.
        A fork from C may follow, and the child would deadlock if that thread still held the interpreter lock."""
        if self._exiting is not None:
            self._exiting.join(MARGIN_MAX)

    def join_before_fork(self) -> None:
        """In a uWSGI master, waits for the thread to exit. A worker can deadlock if it is forked while a Python thread runs."""
        if self._thread is not None and _is_uwsgi_master():
            self._thread.join()

    def can_be_awaited(self) -> bool:
        """False if `threading` was patched after the task began: a native thread cannot reliably wake a green one."""
        return self._lock_type is threading.Lock


class _Fence:
    """What a client was granted so far, against a past that comes back: a cluster restored with too small an advance, or an
    old one that runs on beside its successor. Of leases under way at once, the answers may come in any order."""

    def __init__(self, pinned: Optional[str] = None) -> None:
        self.lock = threading.Lock()
        self.pinned = pinned
        self.history: Optional[tuple[int, str]] = None  # the latest epoch, and its cluster
        self.sequences: dict[str, tuple[int, bool]] = {}  # the highest value of each, and whether it has a cache

    def objection(self, epoch: int, cluster: str) -> Optional[str]:
        """Returns why this client must not use the cluster, or None if it may."""
        seen_epoch, seen_cluster = self.history or (epoch, cluster)
        if self.pinned not in (None, cluster):
            return f"this client is pinned to the cluster {self.pinned}, not {cluster}; check its nodes and its cluster_id"
        if epoch < seen_epoch:
            return f"this client has seen epoch {seen_epoch}, so the old cluster is still running after a restore; stop it"
        if epoch == seen_epoch and cluster != seen_cluster:
            return f"this client already uses cluster {seen_cluster}; list the nodes of only one cluster"
        return None

    def expect(self, node: str, epoch: int, cluster: str) -> None:
        """Binds the client to the cluster that `node` reported, or raises `Fenced`."""
        with self.lock:
            if not self.sequences:
                self.history = None  # before the first grant, the latest check decides
            reason = self.objection(epoch, cluster)
            if reason:
                raise Fenced(f"{node} must not be used: {reason}")
            self.history = (epoch, cluster)

    def forget_cache(self, sequence: str) -> None:
        """Makes the next lease carry an idempotency key. The highest value stays: no change lowers a sequence's mark."""
        with self.lock:
            if sequence in self.sequences:
                self.sequences[sequence] = (self.sequences[sequence][0], False)

    def passed(self, grant: Grant, before: Optional[int]) -> Grant:
        """The grant, where it is above `before`, what had been granted when it was asked for."""
        with self.lock:
            reason = self.objection(grant.epoch, grant.cluster)
            if not reason and before is not None and grant.first <= before:
                reason = f"{before} was already granted, so a restore advanced the sequence too little; advance it past all issued ids"
            if not reason:
                self.history = (grant.epoch, grant.cluster)
                highest = max(grant.last, self.sequences.get(grant.sequence, (0, False))[0])
                self.sequences[grant.sequence] = (highest, grant.cached)
                return grant
        raise Fenced(f"{grant.first} to {grant.last} of {grant.sequence} must not be used: {reason}")


class _Request(NamedTuple):
    """What is asked, of whichever node."""

    method: str
    path: str
    body: Optional[Mapping[str, Any]] = None
    key: Optional[str] = None
    way_out: str = "it is safe to retry"
    shrinks: bool = False  # whether the caller retries with a smaller count if a quota rejects this lease
    node_timeout_max: float = float("inf")


class _Answer(NamedTuple):
    body: dict[str, Any]
    headers: http.client.HTTPMessage
    status: int = 200


class _Setback(NamedTuple):
    """Why a node did not serve a request."""

    text: str
    unknown: bool = True  # whether it may have happened
    final: bool = False  # whether the cluster refuses it
    retry_after: Optional[float] = None
    problem: Mapping[str, Any] = {}
    status: int = 0  # of a response that did not come from a node
    hint: str = ""  # the fix, if there is no problem document to supply one


class _BlockingTls:
    """TLS over an unpatched socket. gevent and eventlet replace `ssl.SSLSocket`, but not `ssl.SSLObject`."""

    def __init__(self, sock: _socket.socket, context: ssl.SSLContext, host: str, timeout: float) -> None:
        self._sock, self._incoming, self._outgoing = sock, ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self.settimeout(timeout)
        self._complete(self._tls.do_handshake)

    def settimeout(self, timeout: float) -> None:
        self._until = time.monotonic() + timeout

    def sendall(self, data: bytes) -> None:
        self._complete(lambda: self._tls.write(data))

    def recv_into(self, buffer: Any) -> int:
        try:
            data = self._complete(lambda: self._tls.read(len(buffer)))
        except ssl.SSLEOFError:
            return 0  # as `ssl.SSLSocket` does; the caller detects a truncated response
        buffer[: len(data)] = data
        return len(data)

    def close(self) -> None:
        self._sock.close()

    def _complete(self, operation: Callable[[], _T]) -> _T:
        """Retries a TLS operation until it has all its input, and sends its output."""
        while True:
            with suppress(ssl.SSLWantReadError):
                result = operation()
                self._flush()
                return result
            self._flush()
            self._sock.settimeout(max(self._until - time.monotonic(), 0.001))
            data = self._sock.recv(io.DEFAULT_BUFFER_SIZE)
            if data:
                self._incoming.write(data)
            else:
                self._incoming.write_eof()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._sock.settimeout(max(self._until - time.monotonic(), 0.001))
            self._sock.sendall(self._outgoing.read())


_Socket = Union[_socket.socket, _BlockingTls]


class _Reader(io.RawIOBase):
    """Reads from a socket until a deadline, however slowly the bytes arrive."""

    def __init__(self, sock: _Socket, until: float) -> None:
        self._sock, self._until = sock, until

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._sock.settimeout(max(self._until - time.monotonic(), 0.001))
        return self._sock.recv_into(buffer)


class _Exchange(NamedTuple):
    """The socket interface that http.client uses for one request."""

    sock: _Socket
    until: float

    def sendall(self, data: bytes) -> None:
        self.sock.settimeout(max(self.until - time.monotonic(), 0.001))
        self.sock.sendall(data)

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Reader(self.sock, self.until))

    def close(self) -> None:
        """Does nothing. http.client may call this before it reads the body, and `_Connection` owns the socket."""


class _Trust:
    """Whose certificates nodes may have."""

    def __init__(self, file: Optional[str]) -> None:
        self._file = file
        self._read: Optional[tuple[tuple[int, int], ssl.SSLContext]] = None

    def context(self) -> ssl.SSLContext:
        # A context that predates a gevent or eventlet patch would create blocking sockets.
        read = self._read if self._read and isinstance(self._read[1], ssl.SSLContext) else None
        try:
            found = os.stat(self._file) if self._file else None
            changed = (found.st_mtime_ns, found.st_ino) if found else (0, 0)
            if read is None or read[0] != changed:
                context = ssl.create_default_context(cafile=self._file)
                self._read = read = (changed, context)
        except OSError:
            if read is None:
                raise
            # One that is gone or half written is looked at again at the next connection.
        return read[1]


class _Connection:
    idle_since: float

    def __init__(self, node: str, timeout: float, trust: _Trust) -> None:
        parts = urllib.parse.urlsplit(node)
        host, port = parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)
        self.node, self.owner, self._prefix = node, _socket_owner(), parts.path
        self._http = http.client.HTTPConnection(host, port)
        self.bypasses_patch = _must_bypass_patch()
        sock: Any = (_connect_unpatched if self.bypasses_patch else socket.create_connection)((host, port), timeout)
        self._sock: _Socket = sock
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if parts.scheme == "https" and self.bypasses_patch:
                self._sock = _BlockingTls(sock, trust.context(), host, timeout)
            elif parts.scheme == "https":
                self._sock = trust.context().wrap_socket(sock, server_hostname=host)
        except BaseException:
            self._sock.close()
            raise

    def close(self) -> None:
        self._sock.close()

    def ask(
        self, request: _Request, timeout_ms: int, until: float, token: Optional[str]
    ) -> tuple[http.client.HTTPResponse, bytes]:
        self._http.sock = _Exchange(self._sock, until)
        headers = {} if request.key is None else {"Idempotency-Key": request.key}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        body = None if request.body is None else json.dumps(request.body).encode()
        self._http.request(request.method, f"{self._prefix}{request.path}?timeout={timeout_ms}ms", body, headers)
        response = self._http.getresponse()
        answer = response.read(ANSWER_BYTES_MAX)
        if response.length or not response.isclosed():
            raise http.client.IncompleteRead(answer)
        return response, answer


def _is_green(item: object) -> bool:
    """Whether gevent or eventlet defines this class or function."""
    return str(item.__module__).startswith(("gevent.", "eventlet."))


def _must_bypass_patch() -> bool:
    """Whether this is a native background thread in which a patched function would start an event loop."""
    patchable = (socket.socket, socket.getaddrinfo, ssl.SSLContext, time.sleep)
    return hasattr(_background, "timer") and any(map(_is_green, patchable))


def _sleep(seconds: float) -> None:
    if _must_bypass_patch():
        _background.timer.acquire(timeout=seconds)
    else:
        time.sleep(seconds)


def _connect_unpatched(address: tuple[str, int], timeout: float) -> _socket.socket:
    """Like `socket.create_connection`, but uses only the C module, which gevent and eventlet do not patch."""
    failure = OSError(f"{address[0]} does not resolve to an address")
    for family, kind, protocol, _, target in _socket.getaddrinfo(*address, 0, _socket.SOCK_STREAM):
        sock = None
        try:
            sock = _socket.socket(family, kind, protocol)
            sock.settimeout(timeout)
            sock.connect(target)
            return sock
        except OSError as error:
            failure = error
            if sock is not None:
                sock.close()
    raise failure


def _socket_owner() -> tuple[int, type, int]:
    """A connection is reused only if this value is unchanged. A green socket works only in the OS thread that created it."""
    is_green = socket.socket.__module__ != "socket"
    return os.getpid(), socket.socket, threading.get_native_id() if is_green else 0


def _fork_marker() -> Union[mmap.mmap, bytearray]:
    """Returns a byte that is 1, and that Linux resets to 0 in a child. A descendant may reuse the id of an exited process."""
    if sys.platform == "linux":
        with suppress(OSError, AttributeError):
            page = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
            page.madvise(MADV_WIPEONFORK)
            page[0] = 1
            return page
    return bytearray([1])


def _is_uwsgi_master() -> bool:
    """Whether uWSGI has yet to fork its workers from this process."""
    uwsgi: Any = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0 and uwsgi.mule_id() == 0


def _lacks_cluster_route(setback: _Setback) -> bool:
    """Whether the address does not serve `GET /v1/cluster`. A proxy may forward only leases."""
    if setback.problem:
        return setback.final and setback.problem["code"] != "unauthenticated"
    return 200 <= setback.status < 500 and setback.status not in (408, 429)


def _names_cluster(body: Mapping[str, Any]) -> bool:
    return isinstance(body.get("epoch"), int) and isinstance(body.get("cluster"), str)


def _unavailable(last: _Setback) -> Unavailable:
    hint = last.hint or last.problem.get("hint") or UNAVAILABLE_HINT
    return Unavailable(f"nothing was changed: {last.text}; {hint}", last.problem)


def _connect_hint(error: OSError) -> str:
    """Returns the fix for a failure to connect or to complete the TLS handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        code = getattr(error, "verify_code", None)  # OpenSSL's X509_V_ERR_* value
        if code in (9, 10):  # not yet valid, expired
            return "renew the certificate, or correct this machine's clock"
        if code in (62, 64):  # host name mismatch, IP address mismatch
            return "use a host that the node's certificate lists, or reissue the certificate for this host"
        return "pass the cluster's CA certificate as ca_file=, or set HIGHWATER_CA_CERT"
    if isinstance(error, (socket.timeout, TimeoutError)):
        return TIMEOUT_HINT
    if isinstance(error, ssl.SSLError):
        return "the TLS handshake failed: use http:// if the node runs without TLS"
    if isinstance(error, socket.gaierror):
        return "the host name does not resolve: check its spelling and DNS"
    if isinstance(error, ConnectionRefusedError):
        return "nothing is listening there: start the node, or correct the host and port"
    return "check the URL and the network path to the node"


def _quota_limit(problem: Mapping[str, Any], count: int) -> int:
    """Returns a smaller count that fits the quota that rejected `count`, or 0 if a smaller lease would not help."""
    if problem.get("code") != "quota":
        return 0
    # A rate quota is retryable, and one second's worth of ids fits after at most one second.
    stated = (QUOTA_RATE if problem["retryable"] else QUOTA_SIZE).search(str(problem.get("detail")))
    if stated and int(stated[1]) < count:
        return int(stated[1])
    return 0 if problem["retryable"] else count // 2


def _judged(node: str, status: int, headers: http.client.HTTPMessage, body: dict[str, Any]) -> Union[_Answer, _Setback]:
    """What an answer means for the request."""
    if 200 <= status < 300 and body:
        return _Answer(body, headers, status)
    asked = headers.get("Retry-After", "")
    retry_after = min(float(asked), RETRY_AFTER_MAX) if asked.isascii() and asked.isdigit() else None
    if not body.keys() >= {"code", "outcome", "retryable"}:
        # Whatever stands between may have passed the request on, unless it says that it is the caller's fault.
        unknown = not 300 <= status < 500
        text = f"{node} returned HTTP {status} without a Highwater response body"
        hint = "check that the URL points to a node's API port, and check any proxy in between"
        return _Setback(text, unknown, False, retry_after, status=status, hint=hint)
    unknown = body["outcome"] != "not_applied"
    final = not unknown and not body["retryable"] and status < 500
    return _Setback(f"{node} returned {body['code']}: {body.get('detail')}", unknown, final, retry_after, body)


def _body(text: bytes) -> dict[str, Any]:
    """The JSON object, or an empty one. What is a value of the number space is an integer, exactly, in either form."""
    try:
        body = json.loads(text).items()
        return {name: int(str(value)) if name in NUMBERS and value is not None else value for name, value in body}
    except (ValueError, AttributeError, RecursionError):
        return {}


def _grant(body: Mapping[str, Any], headers: http.client.HTTPMessage) -> Optional[Grant]:
    with suppress(LookupError, TypeError, ValueError):
        node = int(headers["Highwater-Node"]) if "Highwater-Node" in headers else None
        grant = Grant(**{name: body[name] for name in GRANT_FIELDS}, cached=bool(body.get("cached")), node=node)
        if 0 < grant.increment and 0 < grant.epoch and grant.last == grant.first + (grant.count - 1) * grant.increment:
            return grant
    return None


def _path(sequence: str) -> str:
    if not NAME.fullmatch(sequence):
        raise ValueError(f"{sequence!r} is not a valid sequence name: use 1 to 128 letters, digits or ._:- and start with a letter or digit")
    return f"/v1/sequences/{sequence}"


def _secret(path: str) -> str:
    """What a secret's file holds, unless others can read it too. One of root's may be its group's."""
    with open(path, encoding="ascii") as file:
        status = os.fstat(file.fileno())
        if os.name == "posix" and status.st_mode & (0o077 if status.st_uid else 0o037):
            raise ValueError(f"{path} is accessible to other users: run chmod 600 on it and rotate the token")
        return file.read().strip()


def _address(text: str) -> str:
    """`https://host:port` or `http://host:port`, the latter also of `host:port`. A proxy's URL may have a path prefix."""
    parts = urllib.parse.urlsplit(text if "://" in text else f"http://{text}")
    prefix = parts.path.rstrip("/")
    # Other paths are mistakes: a file name or a mistyped scheme, two URLs, or an API path.
    is_prefix = "://" in text and re.fullmatch(r"(?!/v1(/|$))(/[!-.0-~]+)+", prefix)
    bare = (not prefix or is_prefix) and not parts.query and not parts.fragment and "@" not in parts.netloc
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0 or not bare:
        raise ValueError(f"{text!r} is not a valid node URL: use http://host:port or https://host:port, such as http://127.0.0.1:7101")
    return f"{parts.scheme}://{parts.netloc}{prefix}"


def _place(node: str) -> str:
    """Where an address leads: `loopback` to whichever machine asks, `nowhere` where a node names none of its machine's."""
    host = urllib.parse.urlsplit(node).hostname or ""
    with suppress(ValueError):
        address = ipaddress.ip_address(host)
        return "nowhere" if address.is_unspecified else "loopback" if address.is_loopback else "network"
    return "loopback" if host == "localhost" else "network"


_clients: weakref.WeakSet[Client] = weakref.WeakSet()


def _after_fork() -> None:
    for client in _clients:
        client._after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
