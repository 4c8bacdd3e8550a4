"""Draws the harmless phase of a seed within the limits of `tolerance`, and plays it.

The phase has its own random stream, so it does not affect the seed's schedule. It names nodes by role, as a schedule does.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from client import IDLE, MIXED
from faults import Delay, Fault, OccasionalLoss, OccasionalQueryLoss, SlowDisk, all_pairs, both_ways, of_kind
from schedule import Draw
from tolerance import (
    ADAPTATION_SECONDS,
    FREEZE_INTERVAL_SECONDS,
    FREEZE_MS_MAX,
    FSYNC_MS_MAX,
    FSYNCS_PER_SILENCE,
    ROUND_TRIP_MS_MAX,
    ROUND_TRIP_STEP_MS,
    ROUND_TRIP_STEP_SECONDS,
    spare_silence_ms,
)
from trial import Trial
from watch import expect_no_alarm

PHASE_SECONDS = 22
# The longest time in which a delay grows and the timeouts adapt.
DELAY_SECONDS = ROUND_TRIP_MS_MAX / ROUND_TRIP_STEP_MS * ROUND_TRIP_STEP_SECONDS + ADAPTATION_SECONDS
# The time for which all faults of the phase overlap.
OVERLAP_SECONDS = PHASE_SECONDS - DELAY_SECONDS
ROUND_TRIPS_MS = (20, 50, 100, 150, ROUND_TRIP_MS_MAX, ROUND_TRIP_MS_MAX, ROUND_TRIP_MS_MAX)
# The probability of each kind of fault.
FAULT_CHANCE = 0.7


@dataclass(frozen=True)
class Freeze:
    # The time since the late faults began.
    at_seconds: float
    role: int
    milliseconds: int

    def __str__(self) -> str:
        return f"{self.role} for {self.milliseconds} ms at {self.at_seconds} s"


@dataclass(frozen=True)
class Phase:
    early: list[Fault]
    # The faults that begin once the timeouts have adapted to the delay.
    late: list[Fault]
    freezes: list[Freeze]
    is_idle: bool

    def __str__(self) -> str:
        parts = [
            *(f"add {fault}" for fault in self.early),
            f"wait {DELAY_SECONDS:.0f} s",
            *(f"add {fault}" for fault in self.late),
            *(f"freeze {freeze}" for freeze in self.freezes),
            "check when idle" if self.is_idle else "check under load",
        ]
        return "; ".join(parts)


def draw_phase(seed: int, size: int) -> Phase:
    draw = Draw(f"harmless {seed}", size)
    early: list[Fault] = []
    late: list[Fault] = []

    if draw.chance(FAULT_CHANCE):
        early.append(OccasionalQueryLoss(draw.minority_or_all()))

    round_trip_ms = 0
    if draw.chance(FAULT_CHANCE):
        round_trip_ms = draw.random.choice(ROUND_TRIPS_MS)
        # Every node has a distant peer in both cases, so all nodes extend their timeouts alike.
        distant = draw.minority()
        pairs = all_pairs(draw.roles) if draw.chance(0.6) else both_ways(distant, set(draw.roles) - distant)
        early.append(Delay(pairs, round_trip_ms))

    lost_packets = 0
    if draw.chance(FAULT_CHANCE):
        lost_packets = 1
        late.append(OccasionalLoss(draw.pairs_or_all()))

    spare_ms = spare_silence_ms(round_trip_ms, lost_packets)
    has_freezes = draw.chance(FAULT_CHANCE)
    if draw.chance(FAULT_CHANCE):
        share = draw.random.uniform(0.3, 0.7) if has_freezes else 1
        fsync_ms = min(int(spare_ms * share / FSYNCS_PER_SILENCE), FSYNC_MS_MAX)
        late.append(SlowDisk(draw.minority_or_all(), fsync_ms))
        spare_ms -= FSYNCS_PER_SILENCE * fsync_ms

    freezes = draw_freezes(draw, min(spare_ms, FREEZE_MS_MAX)) if has_freezes else []
    return Phase(early, late, freezes, is_idle=draw.chance(0.2))


def draw_freezes(draw: Draw, milliseconds: int) -> list[Freeze]:
    freezes = []
    at_seconds = 0.0
    while True:
        at_seconds += FREEZE_INTERVAL_SECONDS + milliseconds / 1000 + draw.random.uniform(0.1, 2)
        # The last freeze leaves time to observe its effect.
        if at_seconds > OVERLAP_SECONDS - FREEZE_INTERVAL_SECONDS:
            return freezes
        freezes.append(Freeze(round(at_seconds, 1), draw.shuffled_roles()[0], milliseconds))


def play_phase(trial: Trial, phase: Phase) -> None:
    """Plays the phase on a healthy cluster, and heals its faults."""
    ids = dict(enumerate(trial.by_role(), 1))
    early = [fault.renumbered(ids) for fault in phase.early]
    trial.load.sizes = IDLE if phase.is_idle else MIXED
    with expect_no_alarm(trial):
        trial.change(add=[fault for fault in early if not isinstance(fault, Delay)])
        adapted = trial.state_began + DELAY_SECONDS
        for delay in of_kind(Delay, early):
            grow_delay(trial, delay)
            # The steps take longer on a busy machine.
            trial.hold(ADAPTATION_SECONDS)
        trial.wait_until(lambda: False, adapted)

        trial.change(add=[fault.renumbered(ids) for fault in phase.late])
        for freeze in phase.freezes:
            trial.hold(freeze.at_seconds)
            trial.freeze(ids[freeze.role], freeze.milliseconds)
        trial.hold(OVERLAP_SECONDS)
    # Without this check, a cluster could pass by reporting health that it does not have.
    trial.expect_grants()
    trial.change(heal=trial.faults)


def grow_delay(trial: Trial, delay: Delay) -> None:
    for round_trip_ms in range(ROUND_TRIP_STEP_MS, delay.round_trip_ms, ROUND_TRIP_STEP_MS):
        trial.change(add=[replace(delay, round_trip_ms=round_trip_ms)], heal=of_kind(Delay, trial.faults))
        trial.hold(ROUND_TRIP_STEP_SECONDS)
    trial.change(add=[delay], heal=of_kind(Delay, trial.faults))
