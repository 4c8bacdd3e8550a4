"""Draws the steps of a seed, plays them on a new node, and shrinks a history that fails."""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import runbooks
import steps
from deployment import DAILY_PREFIX, Deployment
from node import Node, Refused
from oracle import Violation

DAILY_NAME = f"{DAILY_PREFIX}20240101"
NAMES = ("photos", "photos", "albums", DAILY_NAME)

Action = Callable[[Deployment, Random, str], None]

LEASES = {steps.lease: 8, steps.keyed_lease: 8, steps.redis_lease: 6, steps.mysql_lease: 6, steps.postgres_lease: 6}
CREATES = {steps.create: 20, steps.mysql_create: 8, steps.postgres_create: 8}
IMPORTS = {steps.import_list: 4, steps.import_dump: 4, steps.redis_set: 4}
ADVANCES = {steps.advance: 4, steps.mysql_setval: 3, steps.postgres_setval: 3}
ALTERATIONS = {steps.alter: 4, steps.widen: 2, steps.mysql_alter: 2, steps.postgres_alter: 2}
RETIREMENTS = {steps.retire: 5, steps.mysql_drop: 3, steps.postgres_drop: 3}
CLUSTER_STEPS = {
    steps.export: 2,
    runbooks.backup: 3,
    runbooks.kill: 2,
    runbooks.restore_with_disk: 2,
    runbooks.restore_without_disk: 3,
    runbooks.move: 2,
}
ACTIVE = {**LEASES, **IMPORTS, **ADVANCES, **ALTERATIONS, **RETIREMENTS, **CLUSTER_STEPS}
# The weights of the steps that can succeed in each state of a sequence.
WEIGHTS = {"missing": {**CREATES, **IMPORTS, steps.redis_set: 10}, "active": ACTIVE, "retired": {**CREATES, **CLUSTER_STEPS}}
EVERY_ACTION = [*ACTIVE, *CREATES, steps.purge, runbooks.finish_restore]


@dataclass(frozen=True)
class Step:
    action: Action
    name: str
    # Each step has its own seed, so that it keeps its choices when another step is removed.
    seed: float


@dataclass
class Result:
    steps: list[Step] = field(default_factory=list)
    trace: list[str] = field(default_factory=list)
    successes: Counter[Action] = field(default_factory=Counter)
    refusals: Counter[Action] = field(default_factory=Counter)
    violation: str | None = None


def draw_steps(site: Deployment, seed: int) -> Iterator[Step]:
    """Draws each step after the previous one has run, so that most steps suit the state of their sequence."""
    random = Random(seed)
    names = sorted(set(NAMES))
    for _ in range(random.randint(20 - len(names), 40 - 2 * len(names))):
        name = random.choice([name for name in NAMES if name not in site.stopped] or NAMES)
        if name in site.purged and random.random() < 0.8:
            name = NAMES[0]
        weights = dict(ACTIVE if random.random() < 0.05 else WEIGHTS[site.state(name)])
        if name == DAILY_NAME:
            weights.update({**LEASES, **ADVANCES} if site.state(name) == "missing" else {steps.purge: 12})
        if site.is_restore_pending:
            weights[runbooks.finish_restore] = 12
        [action] = random.choices(list(weights), list(weights.values()))
        yield Step(action, name, random.random())
    # Only a lease reveals the effect of the last changes.
    for name in names:
        if site.state(name) == "retired":
            yield Step(random.choice(list(CREATES)), name, random.random())
        yield Step(steps.lease, name, random.random())


def play(program: str, seed: int, chosen: Iterable[Step] | None = None) -> Result:
    """Plays the steps of the seed, or else the chosen ones, until the first violation."""
    with tempfile.TemporaryDirectory(prefix="highwater-history-") as directory:
        rule_increment = 50 if seed % 2 else 1
        node = Node(program, Path(directory), f"{DAILY_PREFIX}* increment={rule_increment}")
        site = Deployment(node, rule_increment)
        result = Result(trace=node.trace)
        try:
            runbooks.start_cluster(site)
            runbooks.save_backup(site)
            for step in draw_steps(site, seed) if chosen is None else chosen:
                if step.name not in site.stopped:
                    play_step(site, step, result)
        except Violation as violation:
            result.violation = str(violation)
        finally:
            node.kill()
    return result


def play_step(site: Deployment, step: Step, result: Result) -> None:
    result.steps.append(step)
    site.requested_increment = None
    try:
        step.action(site, Random(step.seed), step.name)
        result.successes[step.action] += 1
    except Refused:
        result.refusals[step.action] += 1
    site.observe()


def shrink(program: str, seed: int, failed: Result) -> Result:
    """Removes steps as long as the history still fails: first those of other names, then halves, down to single steps."""
    name = failed.steps[-1].name
    related = [step for step in failed.steps if step.name == name or step.action in CLUSTER_STEPS]
    if (result := play(program, seed, related)).violation:
        failed = result

    size = len(failed.steps)
    while size := size // 2:
        # The last step detects the violation, so it stays.
        for end in range(len(failed.steps) - 1, 0, -size):
            rest = failed.steps[: max(0, end - size)] + failed.steps[end:]
            if end < len(failed.steps) and (result := play(program, seed, rest)).violation:
                failed = result
    return failed
