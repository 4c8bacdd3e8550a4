"""Draws a schedule of overlapping faults from a seed, and plays it.

A schedule names nodes by role: 1 is the leader when the step begins, and the others follow by id. A seed therefore
determines the schedule, but not the outcome of each election.
"""

from __future__ import annotations

import random
import signal
from collections.abc import Sequence
from dataclasses import dataclass

from client import IDLE, MIXED
from faults import (
    BlackHole,
    BlockedOutput,
    Dns,
    DnsFailure,
    Down,
    Fault,
    Frozen,
    Loss,
    LostConnections,
    NoNewConnections,
    Pair,
    Restart,
    Verdict,
    all_pairs,
    both_ways,
    lasting,
    one_way,
)
from trial import STATUS_SECONDS, Trial, note

CHECKED_STEPS = 4
ACTIVE_FAULTS_MAX = 4
LEADER = 1
STOP_SIGNALS = (signal.SIGKILL, signal.SIGTERM)


@dataclass(frozen=True)
class Brief:
    """A state that ends before the cluster has to recover, so that the next faults hit it in transition."""

    seconds: float


@dataclass(frozen=True)
class Checked:
    """A state that lasts long enough to check the grants and `status`."""

    is_idle: bool
    # The roles to offer to `--can-stop`, in order. If it is empty, no node is stopped.
    candidates: list[int]
    by: signal.Signals


@dataclass(frozen=True)
class Step:
    heal: list[Fault]
    add: list[Fault]
    state: Brief | Checked

    def __str__(self) -> str:
        parts = [*(f"heal {fault}" for fault in self.heal), *(f"add {fault}" for fault in self.add)]
        if isinstance(self.state, Brief):
            return "; ".join([*parts, f"wait {self.state.seconds} s"])
        parts.append("check when idle" if self.state.is_idle else "check under load")
        if self.state.candidates:
            parts.append(f"{self.state.by.name} to the first approved of {self.state.candidates}")
        return "; ".join(parts)


class Draw:
    def __init__(self, seed: int | str, size: int) -> None:
        self.random = random.Random(f"{seed}/{size}")
        self.roles = list(range(1, size + 1))

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def shuffled_roles(self) -> list[int]:
        """Returns all roles in random order. The leader is often first, because its faults matter most."""
        roles = self.random.sample(self.roles, len(self.roles))
        if self.chance(0.4):
            roles.sort(key=lambda role: role != LEADER)
        return roles

    def minority(self) -> frozenset[int]:
        return frozenset(self.shuffled_roles()[: self.random.randint(1, len(self.roles) // 2)])

    def minority_or_all(self) -> frozenset[int]:
        return frozenset(self.roles) if self.chance(0.6) else self.minority()

    def pairs(self) -> frozenset[Pair]:
        """Returns one link, or all links between a minority and the rest, in one direction or in both."""
        if self.chance(0.3):
            first, second, *_ = self.shuffled_roles()
            side = frozenset([first])
            other_side = frozenset([second])
        else:
            side = self.minority()
            other_side = frozenset(self.roles) - side
        if self.chance(0.5):
            return both_ways(side, other_side)
        return self.random.choice([one_way(side, other_side), one_way(other_side, side)])

    def pairs_or_all(self) -> frozenset[Pair]:
        return all_pairs(self.roles) if self.chance(0.4) else self.pairs()

    def fault(self) -> Fault:
        choice = self.random.choice
        weights = {
            BlackHole(self.pairs(), choice([576, 1280, 1450])): 5,
            Loss(self.pairs(), 100): 2,
            Loss(self.pairs(), choice([5, 20, 50])): 2,
            NoNewConnections(self.pairs_or_all(), choice(list(Verdict))): 4,
            LostConnections(self.pairs_or_all(), choice(list(Verdict))): 3,
            Dns(self.minority_or_all(), choice(list(DnsFailure))): 5,
            BlockedOutput(self.minority_or_all()): 2,
            Down(self.minority(), choice(STOP_SIGNALS)): 2,
            Restart(self.minority(), choice(STOP_SIGNALS)): 2,
            Frozen(self.minority()): 1,
        }
        return self.random.choices(list(weights), list(weights.values()))[0]

    def checked(self) -> Checked:
        candidates = self.shuffled_roles() if self.chance(0.7) else []
        return Checked(self.chance(0.25), candidates, self.random.choice(STOP_SIGNALS))

    def schedule(self) -> list[Step]:
        states: list[Brief | Checked] = []
        for _ in range(CHECKED_STEPS):
            if self.chance(0.5):
                states.append(Brief(round(self.random.uniform(0.1, 3), 1)))
            states.append(self.checked())

        steps = []
        active: list[Fault] = []
        for state in states:
            add = [self.fault() for _ in range(self.random.randint(1, 2))]
            kept = [fault for fault in active if self.chance(0.55)][: ACTIVE_FAULTS_MAX - len(add)]
            steps.append(Step([fault for fault in active if fault not in kept], add, state))
            active = kept + lasting(add)
        return steps


def play(trial: Trial, steps: Sequence[Step]) -> None:
    # The injected fault for each fault of the schedule.
    injected: dict[Fault, Fault] = {}
    for number, step in enumerate(steps, 1):
        note(f"step {number}")
        ids = dict(enumerate(trial.by_role(), 1))
        injected.update((fault, fault.renumbered(ids)) for fault in step.add)
        is_idle = isinstance(step.state, Checked) and step.state.is_idle
        trial.load.sizes = IDLE if is_idle else MIXED
        trial.change(add=[injected[fault] for fault in step.add], heal=[injected[fault] for fault in step.heal])
        if isinstance(step.state, Brief):
            trial.hold(step.state.seconds)
        else:
            check(trial, step.state)


def check(trial: Trial, state: Checked) -> None:
    if not state.is_idle:
        trial.expect_grants()
        # The first grants may have passed before the fault took effect.
        trial.hold(STATUS_SECONDS - 2)
        trial.expect_grants()
    trial.check_health_report()
    stops: list[Fault] = []
    if state.candidates:
        roles = trial.by_role()
        stops = trial.stop_approved_node([roles[role - 1] for role in state.candidates], state.by)
    trial.expect_grants()
    if stops:
        trial.change(heal=stops)
