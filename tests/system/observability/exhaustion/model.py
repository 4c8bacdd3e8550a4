"""Models the series that Prometheus scrapes from a cluster, minute by minute.

Every node exports every counter. It samples its own copy of the marks every 5 minutes from its start, and measures
the rate since its second-newest sample. It has an estimate only if that sample is 5 minutes old and the rate is not 0.
"""

from collections import defaultdict, deque
from dataclasses import dataclass, field, replace

SAMPLE_MINUTES = 5


@dataclass(frozen=True)
class Counter:
    """The state of a counter that has had its first grant."""

    max_value: int
    granted: int = 1
    skipped: int = 0

    @property
    def remaining(self):
        return self.max_value - self.granted - self.skipped

    def lease(self, count):
        return replace(self, granted=self.granted + count) if count <= self.remaining else self


@dataclass(frozen=True)
class Cluster:
    """The nodes of a cluster, and what happens to them. `down` and `partitioned` list pairs of node names and minutes."""

    nodes: str = "abc"
    down: tuple = ()
    partitioned: tuple = ()
    unscraped: str = ""
    # The minutes at which the leader transfers its leadership.
    transfers: tuple = ()
    # The minute at which Prometheus starts, with no data.
    first_scrape: int = 0


@dataclass
class Node:
    """A running process."""

    started: int
    counters: dict = field(default_factory=dict)
    samples: deque = field(default_factory=lambda: deque(maxlen=2))

    def sample(self, minute):
        if (minute - self.started) % SAMPLE_MINUTES == 0:
            self.samples.append((minute, self.counters))

    def gauges(self, name, minute):
        counter = self.counters[name]
        gauges = {"remaining": counter.remaining, "used_ratio": 1 - counter.remaining / counter.max_value}
        sampled_at, sampled = self.samples[0]
        window = minute - sampled_at
        if window == 0:
            return gauges
        rate = (counter.granted - sampled[name].granted) / (window * 60)
        gauges["ids_per_second"] = rate
        if window >= SAMPLE_MINUTES and rate > 0:
            gauges["exhausted_in_seconds"] = int(counter.remaining / rate)
        return gauges


def affected(faults, minute):
    return {node for nodes, minutes in faults if minute in minutes for node in nodes}


def scrape(cluster, uses, minutes):
    """Returns the values of each series by minute. A use has a `name`, a `max_value` and `apply(counter, minute)`."""
    counters = {use.name: Counter(use.max_value) for use in uses}
    running = {}
    leader = cluster.nodes[0]
    series = defaultdict(dict)
    for minute in range(minutes + 1):
        down = affected(cluster.down, minute)
        running = {name: running.get(name) or Node(minute, counters) for name in cluster.nodes if name not in down}
        connected = sorted(running.keys() - affected(cluster.partitioned, minute))
        ready = connected if len(connected) > len(cluster.nodes) / 2 else []
        if ready and (leader not in ready or minute in cluster.transfers):
            leader = next((name for name in ready if name > leader), ready[0])

        if ready:
            counters = {use.name: use.apply(counters[use.name], minute) for use in uses}
        for name in ready:
            running[name].counters = counters
        for node in running.values():
            node.sample(minute)

        if minute < cluster.first_scrape:
            continue
        for name in cluster.nodes:
            target = f'job="ids", instance="{name}"'
            is_up = name in running and name not in cluster.unscraped
            series[f"up{{{target}}}"][minute] = int(is_up)
            if not is_up:
                continue
            state = {"build_info": 1, "voters": len(cluster.nodes), "ready": name in ready, "leads": name == leader}
            for metric, value in state.items():
                series[f"highwater_{metric}{{{target}}}"][minute] = int(value)
            for sequence in counters:
                for metric, value in running[name].gauges(sequence, minute).items():
                    series[f'highwater_sequence_{metric}{{{target}, sequence="{sequence}"}}'][minute] = value
    return series
