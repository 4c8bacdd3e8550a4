"""The sequence endpoints of a node, in memory."""

from __future__ import annotations

import dataclasses
import re
import time
from collections.abc import Mapping
from typing import Any, NamedTuple

_EXACT_DOUBLE_MAX = 2**53 - 1
_COUNT_MAX = 2**32 - 1
_LAYOUTS = {"js": "1735689600000:12", "snowflake": "1288834974657:22", "tso": "0:18"}


class Reply(NamedTuple):
    status: int
    body: dict[str, Any]
    is_replay: bool = False


class _Rejection(Exception):
    def __init__(self, status: int, code: str, detail: str) -> None:
        problem = {"type": f"urn:highwater:problem:{code}", "title": code.replace("_", " "), "status": status}
        outcome = {"code": code, "detail": detail, "outcome": "not_applied", "retryable": False}
        self.reply = Reply(status, {**problem, **outcome})


@dataclasses.dataclass(frozen=True)
class _Layout:
    since_ms: int
    shift: int

    @classmethod
    def parse(cls, text: str) -> _Layout:
        match = re.fullmatch(r"([0-9]+):(1[2-9]|2[0-2])", _LAYOUTS.get(text, text))
        if not match:
            rule = "use js, snowflake, tso, or SINCE_MS:SHIFT with a shift from 12 to 22"
            raise _Rejection(400, "invalid_body", f"invalid time layout: {rule}")
        return cls(int(match[1]), int(match[2]))

    def elapsed_ms(self) -> int:
        return time.time_ns() // 1_000_000 - self.since_ms


@dataclasses.dataclass(frozen=True)
class _Settings:
    start: int = 1
    increment: int = 1
    max_value: int = _EXACT_DOUBLE_MAX
    cache: int = 0
    max_lease: int = 1_000_000
    time: _Layout | None = None

    @classmethod
    def parse(cls, body: Mapping[str, Any]) -> _Settings:
        names = [field.name for field in dataclasses.fields(cls)]
        for name in body.keys() - names:
            raise _Rejection(400, "unknown_field", f"unknown field {name}: the fake supports {', '.join(names)}")
        layout = _Layout.parse(str(body["time"])) if "time" in body else None
        numbers = [name for name in body if name != "time" and body[name] is not None]
        given = {name: _integer(body, name, "invalid_body") for name in numbers}
        if layout not in (None, _Layout.parse("js")):
            given.setdefault("max_value", 2**63 - 1)
        settings = cls(**given, time=layout)
        if settings.increment == 0:
            raise _Rejection(400, "invalid_body", "increment must be at least 1")
        if settings.max_value < settings.start:
            raise _Rejection(400, "invalid_body", f"max_value {settings.max_value} is below start {settings.start}")
        if not 1 <= settings.max_lease <= _COUNT_MAX:
            raise _Rejection(400, "invalid_body", f"max_lease is out of range: expected 1 to {_COUNT_MAX}")
        if settings.cache > _COUNT_MAX:
            raise _Rejection(400, "invalid_body", f"cache is out of range: expected 0 to {_COUNT_MAX}")
        return settings

    def round_up(self, used: int) -> int:
        """Returns the next value if its block, the `increment` ids that end at it, would hold the id `used`."""
        value = self.start if used < self.start else used + (self.start - used) % self.increment
        return value if used > 0 and value - used < self.increment and value <= self.max_value else used

    def is_reset_by(self, body: Mapping[str, Any]) -> bool:
        """Returns whether a create omits one of these settings that is not the default."""
        omitted = [field.name for field in dataclasses.fields(self) if body.get(field.name) is None]
        if omitted == ["time"]:  # a request with all other settings selects a counter
            return False
        if self.time and "time" in omitted:
            return True
        defaults = self.parse({"time": f"{self.time.since_ms}:{self.time.shift}"} if self.time else {})
        return any(getattr(self, name) != getattr(defaults, name) for name in omitted)

    def count_up_to(self, value: int | None) -> int:
        """Returns the number of the sequence's ids that are not above `value`."""
        if value is None or value < self.start:
            return 0
        return (min(value, self.max_value) - self.start) // self.increment + 1


@dataclasses.dataclass
class _Sequence:
    name: str
    settings: _Settings
    high: int | None = None
    index: int | None = None
    retired: bool = False

    def mark_with_room(self, settings: _Settings) -> int | None:
        """Returns the mark with which the first block of these settings does not overlap the last one."""
        if self.high is None or (self.high == 0 and self.settings.start > 0):
            return self.high
        skipped = settings.count_up_to(self.high + max(self.settings.increment, settings.increment) - 1)
        return max(self.high, settings.start + (skipped - 1) * settings.increment) if skipped else self.high

    def describe(self) -> dict[str, Any]:
        settings = self.settings
        position = self.high
        fields = {name: value for name, value in dataclasses.asdict(settings).items() if value is not None}
        if layout := settings.time:
            high = self.high or 0
            elapsed = layout.elapsed_ms()
            position = max(high, elapsed << layout.shift)
            fields["ahead_ms"] = max(0, (high >> layout.shift) - elapsed)
        total = settings.count_up_to(settings.max_value)
        used = settings.count_up_to(position)
        return {
            "sequence": self.name,
            **fields,
            "high": self.high,
            "next": settings.start + used * settings.increment if used < total else None,
            "remaining": total - used,
            "used_ratio": used / total,
            "retired": self.retired,
            "index": self.index,
        }


class FakeNode:
    """The state of a fake cluster. It is not thread-safe."""

    def __init__(self, cluster_id: str) -> None:
        self._cluster = {"epoch": 1, "cluster": cluster_id}
        self._sequences: dict[str, _Sequence] = {}
        self._grants: dict[str, dict[str, Any]] = {}  # by idempotency key
        self._advances: dict[str, Reply] = {}  # likewise
        self.leases = 0

    def handle(self, method: str, path: str, body: Mapping[str, Any], key: str | None) -> Reply:
        if path == "/v1/cluster":
            return Reply(200, {**self._cluster, "members": []})
        name, _, action = path.removeprefix("/v1/sequences/").partition("/")
        try:
            if action == "leases":
                return self._lease(name, _integer(body, "count", "invalid_count"), key)
            if action == "advance":
                return self._advance(name, _integer(body, "to", "invalid_body"), key)
            if method == "PUT":
                return self._create(name, body)
            sequence = self._find(name)
            if method == "DELETE":
                sequence.retired = True
            return Reply(200, sequence.describe())
        except _Rejection as rejection:
            return rejection.reply

    def _find(self, name: str) -> _Sequence:
        if name not in self._sequences:
            raise _Rejection(404, "unknown_sequence", f"sequence {name} does not exist")
        return self._sequences[name]

    def _find_active(self, name: str) -> _Sequence:
        sequence = self._find(name)
        if sequence.retired:
            raise _Rejection(410, "retired", f"sequence {name} is retired")
        return sequence

    def _create(self, name: str, body: Mapping[str, Any]) -> Reply:
        settings = _Settings.parse(body)
        sequence = self._sequences.get(name)
        if sequence is not None and not sequence.retired:
            if sequence.settings != settings:
                raise _Rejection(409, "sequence_exists", f"sequence {name} already exists with different settings")
            return Reply(200, sequence.describe())
        if sequence is not None and sequence.settings.is_reset_by(body):
            raise _Rejection(410, "retired", f"sequence {name} is retired, and the request omits settings that it had")
        sequence = self._sequences.setdefault(name, _Sequence(name, settings))
        if settings.max_value < (sequence.high or 0):
            detail = f"max_value {settings.max_value} is below the high-water mark {sequence.high}"
            raise _Rejection(409, "below_granted", detail)
        # A recreated sequence continues above its high-water mark.
        sequence.high = sequence.mark_with_room(settings)
        sequence.settings = settings
        sequence.retired = False
        return Reply(201, sequence.describe())

    def _advance(self, name: str, to: int, key: str | None) -> Reply:
        if key is not None and key in self._advances:
            return self._advances[key]
        sequence = self._find_active(name)
        if to > sequence.settings.max_value:
            detail = f"cannot advance to {to}: max_value is {sequence.settings.max_value}"
            raise _Rejection(409, "above_max_value", detail)
        previous = sequence.high
        high = sequence.high = max(sequence.settings.round_up(to), previous or 0)
        reply = Reply(200, {"sequence": name, "previous": previous, "high": high, "changed": high != previous})
        if key is not None:
            self._advances[key] = reply
        return reply

    def _lease(self, name: str, count: int, key: str | None) -> Reply:
        if not 1 <= count <= _COUNT_MAX:
            raise _Rejection(400, "invalid_count", f"invalid count {count}: expected 1 to {_COUNT_MAX}")
        if key is not None and key in self._grants:
            grant = self._grants[key]
            if (grant["sequence"], grant["count"]) != (name, count):
                raise _Rejection(422, "key_reused", "the idempotency key was already used for a different request")
            return Reply(201, grant, is_replay=True)
        sequence = self._find_active(name)
        settings = sequence.settings
        state = sequence.describe()
        if count > settings.max_lease:
            raise _Rejection(400, "invalid_count", f"count {count} exceeds the max_lease of {settings.max_lease}")
        if count > state["remaining"]:
            detail = f"sequence {name} is exhausted: {count} requested, {state['remaining']} remaining"
            raise _Rejection(409, "exhausted", detail)
        self.leases += 1
        sequence.high = state["next"] + (count - 1) * settings.increment
        sequence.index = self.leases
        ids = {"first": state["next"], "last": sequence.high, "count": count, "increment": settings.increment}
        origin = {**self._cluster, "term": 1, "index": self.leases}
        grant = {"sequence": name, **ids, **origin, "cached": settings.cache > 0}
        if key is not None:
            self._grants[key] = grant
        return Reply(201, grant)


def _integer(body: Mapping[str, Any], name: str, code: str) -> int:
    """Reads a number or a string of digits, or rejects the request with the error `code`."""
    text = str(body[name])
    if not (text.isascii() and text.isdigit() and int(text) < 2**64):
        raise _Rejection(400, code, f"{name} must be an integer from 0 to 2^64 - 1, got {text}")
    return int(text)
