"""Derives the cluster and the steps of a history from its seed.

The seeds 1 to 3, 4 to 6 and so on each share one shuffled list of all steps. Each such group therefore has every step,
both sizes and every disk speed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

FSYNC_MS = (0, 30, 100)
# The methods of `History`.
STEPS = (
    "restart",
    "renew",
    "replace_running",
    "replace_lost",
    "replace_at_new_address",
    "replace_with_learner",
    "move",
    "demote",
    "grow",
    "shrink",
    "restore",
    "stop_one_too_many",
)
# With a demoted node, a cluster of 3 hosts can spare no voter.
SIZE_BEFORE = {"grow": 3, "shrink": 5, "replace_with_learner": 5}
SIZE_AFTER = {"grow": 5, "shrink": 3}


@dataclass(frozen=True)
class Plan:
    seed: int
    size: int
    fsync_ms: int
    steps: list[str]

    def __str__(self) -> str:
        return f"seed {self.seed} ({self.size} hosts, fsync +{self.fsync_ms} ms: {' '.join(self.steps)})"


def draw(seed: int, chosen_steps: Sequence[str] = ()) -> Plan:
    group, position = divmod(seed - 1, len(FSYNC_MS))
    dealt = Random(group).sample(STEPS, len(STEPS))[position :: len(FSYNC_MS)]
    first_size = 3 if seed % 2 else 5
    size = first_size
    steps = []
    for step in chosen_steps or dealt:
        if SIZE_BEFORE.get(step, size) != size:
            steps.append("grow" if size == 3 else "shrink")
        steps.append(step)
        size = SIZE_AFTER.get(step, SIZE_BEFORE.get(step, size))
    return Plan(seed, first_size, FSYNC_MS[position], steps)
