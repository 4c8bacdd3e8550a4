"""The state of one history: the node, the oracle, and the operator's own records."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from node import Node
from oracle import Oracle

DAILY_PREFIX = "day:"
SETTINGS = ("start", "increment", "max_value", "cache", "max_lease", "time")
# A restore's estimate need not cover a sequence that has ever had fewer ids left.
FEW_IDS = 10**7

Sequence = dict[str, Any]


@dataclass(frozen=True)
class Change:
    """A step's effect on one sequence, which the operator must redo if the backup lacks it."""

    name: str
    before: Sequence | None
    after: Sequence | None
    # The target of an advance, an import, a `setval` or a `SET`.
    position: int | None


class Deployment:
    def __init__(self, node: Node, rule_increment: int) -> None:
        self.node = node
        self.rule_increment = rule_increment
        self.oracle = Oracle()
        self.sequences: dict[str, Sequence] = {}
        # The block size with which the application of each sequence is configured.
        self.block_sizes: dict[str, int] = {}
        # The increment that the current step asks for. It becomes the block size if the step creates the sequence.
        self.requested_increment: int | None = None
        self.changes_since_backup: list[Change] = []
        self.needs_floor: set[str] = set()
        self.purged: set[str] = set()
        # The names whose workers stay stopped, because the cluster refused to redo one of their changes.
        self.stopped: set[str] = set()
        self.is_restore_pending = False

    def state(self, name: str) -> str:
        if name not in self.sequences:
            return "missing"
        return "active" if is_active(self.sequences[name]) else "retired"

    def mark(self, name: str) -> int:
        return int(self.sequences.get(name, {}).get("high") or 0)

    def observe(self, positions: dict[str, int] | None = None) -> None:
        """Reads the sequences, and records how they have changed since the previous call."""
        previous = self.sequences
        self.sequences = self.node.sequences()
        for name in sorted({*previous, *self.sequences}):
            change = Change(name, previous.get(name), self.sequences.get(name), (positions or {}).get(name))
            if change.position is not None or definition(change.before) != definition(change.after):
                self.changes_since_backup.append(change)
            if is_active(change.after) and not is_active(change.before):
                self.block_sizes[name] = self.new_block_size(name)
            if change.after and (change.after.get("time") or int(change.after["remaining"]) < FEW_IDS):
                self.needs_floor.add(name)

    def request_increment(self, name: str, increment: int | str | None) -> None:
        """Records a step's increment. An operator who names none does not reconfigure the application."""
        self.requested_increment = int(increment or self.block_sizes.get(name, 1))

    def new_block_size(self, name: str) -> int:
        """Returns the block size of a sequence that the current step has created, without asking the node."""
        automatic = self.rule_increment if name.startswith(DAILY_PREFIX) else 1
        return self.requested_increment or self.block_sizes.get(name, automatic)

    def receive(self, name: str, first: int, last: int) -> None:
        if name not in self.sequences:
            # A prefix rule has created the sequence.
            self.observe()
        self.oracle.receive(name, first, last, self.block_sizes[name])

    def declare(self, name: str, mark: int) -> None:
        self.oracle.declare(name, mark)
        self.observe({name: mark})


def is_active(sequence: Sequence | None) -> bool:
    return sequence is not None and not sequence["retired"]


def settings_of(sequence: Sequence) -> dict[str, Any]:
    """Returns the settings in the form that `sequence create` takes."""
    settings = {key: sequence[key] for key in SETTINGS if key in sequence}
    if layout := settings.get("time"):
        settings["time"] = f"{layout['since_ms']}:{layout['shift']}"
    return settings


def definition(sequence: Sequence | None) -> object:
    return sequence and (settings_of(sequence), sequence["retired"])


def flags(settings: dict[str, Any]) -> list[str]:
    return [f"--{key.replace('_', '-')}={value}" for key, value in settings.items()]
