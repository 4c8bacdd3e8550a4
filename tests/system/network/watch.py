"""Watches a cluster as an operator and a load balancer do, and checks that they see no alarm."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from client import REQUEST_INTERVAL, call
from trial import Trial, note
from violation import Property, Violation

# A node that waits for a CPU is frozen too, so the checks and the load must leave CPU time to spare. That holds for
# unoptimized nodes, with 2 cases per CPU.
LIGHT_LOAD_INTERVAL = 2
# The pause between the requests for one node's readiness.
READINESS_INTERVAL = 0.2
# The pause between `status` commands, which query the nodes in turn. Each command starts a process.
STATUS_INTERVAL = 0.5
CLOCK_INTERVAL = 0.02
# The length from which the trace shows a pause of the trial's own process.
NOTED_PAUSE_MS = 50


class Watch:
    def __init__(self, trial: Trial) -> None:
        self.trial = trial
        self.alarms: list[str] = []
        self.status_checks = 0
        self.turns = itertools.cycle(trial.nodes)
        # The longest time for which the machine did not run this process. It has probably paused the nodes too.
        self.longest_pause_ms = 0
        self.stopped = threading.Event()
        self.threads = [
            self.repeat(self.measure_pause, 0),
            self.repeat(self.check_status, STATUS_INTERVAL),
            *(self.repeat(partial(self.check_readiness, node), READINESS_INTERVAL) for node in trial.nodes),
        ]

    def repeat(self, check: Callable[[], None], interval: float) -> threading.Thread:
        def loop() -> None:
            while not self.stopped.wait(interval):
                check()

        thread = threading.Thread(target=loop, daemon=True)
        thread.start()
        return thread

    def stop(self) -> None:
        """Returns once the checks in progress have ended. Each has a timeout."""
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def record(self, alarm: str) -> None:
        note(f"alarm: {alarm}")
        self.alarms.append(alarm)

    def check_status(self) -> None:
        node = next(self.turns)
        is_healthy, text = self.trial.status(node, "--check")
        self.status_checks += 1
        if not is_healthy:
            self.record(f"status --check at node {node}: {' '.join(text.split())}")

    def check_readiness(self, node: int) -> None:
        status, text = call(node, "GET", "/readyz")
        if status != 200:
            self.record(f"node {node} is not ready: {status} {' '.join(text.split())}")

    def measure_pause(self) -> None:
        due = time.monotonic() + CLOCK_INTERVAL
        time.sleep(CLOCK_INTERVAL)
        pause_ms = int((time.monotonic() - due) * 1000)
        self.longest_pause_ms = max(self.longest_pause_ms, pause_ms)
        if pause_ms >= NOTED_PAUSE_MS:
            note(f"the machine paused the test for {pause_ms} ms")


@contextmanager
def expect_no_alarm(trial: Trial) -> Iterator[None]:
    """Checks that `status` stays healthy, every node ready and the term unchanged. The trace shows every alarm."""
    first_term = trial.term()
    trial.load.interval = LIGHT_LOAD_INTERVAL
    watch = Watch(trial)
    try:
        yield
    finally:
        watch.stop()
        trial.load.interval = REQUEST_INTERVAL
    last_term = trial.term()
    if last_term != first_term:
        watch.record(f"the term changed from {first_term} to {last_term}")
    summary = f"{len(watch.alarms)} alarms, {watch.status_checks} status checks, longest pause {watch.longest_pause_ms} ms"
    note(summary)
    if watch.alarms:
        raise Violation(Property.HARMLESS, f"{watch.alarms[0]} [{summary}]")
