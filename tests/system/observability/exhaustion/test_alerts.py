"""Checks when the exhaustion alerts fire for each use of a counter. promtool evaluates the shipped rules. Times are in minutes."""

import json
import re
import subprocess
import tempfile
import unittest
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Callable

from model import SAMPLE_MINUTES, Cluster, scrape

ROOT = Path(__file__).resolve().parents[4]
RULES = ROOT / "cluster/deploy/prometheus/alerts.yml"
RUNBOOKS = ROOT / "docs/operate/alerts.md"
PAGE = "HighwaterSequenceEnds"
WARNING = "HighwaterSequenceNearEnd"

HOUR = 60
DAY = 24 * HOUR
YEAR = 365 * DAY
IDS = 10**9
# The minutes at which every job first runs, and at which the longest tests end.
BEGIN = 30
END = 22 * HOUR


@dataclass(frozen=True)
class Verdict:
    """The state of an alert in every minute from `first` to `last`."""

    alert: str
    is_firing: bool
    first: int
    last: int


def fires(alert, first, last=END):
    return Verdict(alert, True, first, last)


def silent(alert, first=0, last=END):
    return Verdict(alert, False, first, last)


@dataclass(frozen=True)
class Use:
    name: str
    apply: Callable
    verdicts: list
    max_value: int = IDS


def job(period, life):
    """Leases every `period` minutes, at a pace that uses `IDS` in `life` minutes."""

    def apply(counter, minute):
        is_due = minute >= BEGIN and (minute - BEGIN) % period == 0
        return counter.lease(IDS * period // life) if is_due else counter

    return apply


def steady(life):
    return job(1, life)


def load(count, at=300, minutes=1):
    return lambda counter, minute: counter.lease(count // minutes) if at <= minute < at + minutes else counter


def change(at, **fields):
    return lambda counter, minute: replace(counter, **fields) if minute == at else counter


def both(first, second):
    return lambda counter, minute: second(first(counter, minute), minute)


def until(end, apply):
    return lambda counter, minute: apply(counter, minute) if minute < end else counter


NO_ALERT = [silent(PAGE), silent(WARNING)]

# Harmless uses come first. A new steady load may take 1/13 of its time to page, and a few minutes more.
USES = [
    Use("idle", load(0), NO_ALERT),
    Use("steady-1y", steady(YEAR), NO_ALERT),
    Use("steady-40d", steady(40 * DAY), NO_ALERT),
    Use("nightly-1y", job(DAY, YEAR), NO_ALERT),
    Use("workers-restart", load(800), NO_ALERT, max_value=99999),
    Use("workers-roll", load(800, minutes=16), NO_ALERT, max_value=99999),
    Use("workers-restart-twice", both(load(800), load(800, at=330)), NO_ALERT, max_value=99999),
    Use("smallint-workers-restart", load(200), NO_ALERT, max_value=32767),
    Use("load-of-2-percent", load(IDS // 50, minutes=25), NO_ALERT),
    Use("advanced-to-half", change(180, skipped=IDS // 2), NO_ALERT),
    # These uses warn, but must not page.
    Use("steady-20d", steady(20 * DAY), [silent(PAGE), silent(WARNING, last=15 * HOUR), fires(WARNING, 18 * HOUR)]),
    Use("steady-20d-with-a-load", both(steady(20 * DAY), load(IDS // 100)), [silent(PAGE), fires(WARNING, 18 * HOUR)]),
    Use("hourly-20d", job(HOUR, 20 * DAY), [silent(PAGE), fires(WARNING, END)]),
    Use("nightly-20d", job(DAY, 20 * DAY), [silent(PAGE), fires(WARNING, HOUR)]),
    Use("steady-50h", steady(50 * HOUR), [silent(PAGE), fires(WARNING, 3 * HOUR)]),
    # These uses page until the counter is exhausted, and afterwards.
    Use(
        "steady-20h", steady(20 * HOUR), [silent(PAGE, last=BEGIN + 85), fires(PAGE, BEGIN + 100), fires(WARNING, 2 * HOUR)]
    ),
    Use("steady-6h", steady(6 * HOUR), [fires(PAGE, BEGIN + 35), fires(WARNING, 2 * HOUR)]),
    Use("steady-1h", steady(HOUR), [fires(PAGE, BEGIN + 10), fires(WARNING, HOUR)]),
    Use("every-20m-20h", job(20, 20 * HOUR), [fires(PAGE, BEGIN + 140), fires(WARNING, 2 * HOUR)]),
    Use("every-30m-20h", job(30, 20 * HOUR), [fires(PAGE, BEGIN + 140), fires(WARNING, 2 * HOUR)]),
    Use("hourly-20h", job(HOUR, 20 * HOUR), [fires(PAGE, BEGIN + 140), fires(WARNING, 2 * HOUR)]),
    # These uses stop paging.
    Use("every-4h-20h", job(4 * HOUR, 20 * HOUR), [fires(PAGE, 45, 145), silent(PAGE, 165, 265), fires(PAGE, 285, 385)]),
    Use("load-of-20-percent", load(IDS // 5), [fires(PAGE, 310, 420), silent(PAGE, 435), fires(WARNING, 320)]),
    Use(
        "stopped", until(180, steady(6 * HOUR)), [fires(PAGE, BEGIN + 35, 270), silent(PAGE, 310), fires(WARNING, 2 * HOUR)]
    ),
    Use(
        "widened",
        both(steady(6 * HOUR), change(180, max_value=10**15)),
        [fires(PAGE, BEGIN + 35, 179), silent(PAGE, 180), fires(WARNING, 2 * HOUR, 179), silent(WARNING, 180)],
    ),
    Use(
        "widened-after-exhaustion",
        both(steady(HOUR), change(180, max_value=10**15)),
        [fires(PAGE, BEGIN + 10, 179), silent(PAGE, 180), silent(WARNING, 180)],
    ),
]

# The nodes start at different times, so each takes its samples at other minutes.
STAGGERED = (("b", range(2)), ("c", range(4)))


def promtool_test(series, uses):
    """Returns a promtool test that counts the firing minutes of each verdict."""
    end = max(verdict.last for use in uses for verdict in use.verdicts)
    inputs = [
        {"series": name, "values": " ".join(str(values.get(minute, "stale")) for minute in range(end + 1))}
        for name, values in series.items()
    ]
    checks = []
    for use in uses:
        for verdict in use.verdicts:
            alerts = f'ALERTS{{alertname="{verdict.alert}", alertstate="firing", sequence="{use.name}"}}'
            minutes = verdict.last - verdict.first + 1
            # Prometheus 2 includes the start of a range and Prometheus 3 does not, so it lies between two evaluations.
            query = f"sum(count_over_time({alerts}[{minutes * 60 - 30}s]))"
            expected = [{"labels": "{}", "value": minutes}] if verdict.is_firing else []
            checks.append({"expr": query, "eval_time": f"{verdict.last}m", "exp_samples": expected})
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}


class ExhaustionAlerts(unittest.TestCase):
    def check(self, cluster, uses):
        self.run_promtool(promtool_test(scrape(cluster, uses, END), uses))

    def run_promtool(self, test):
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory, "test.yml")
            file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
            result = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, timeout=600)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def test_uses_of_a_single_node_that_restarts(self):
        self.check(Cluster(nodes="a", down=[("a", [200, 700])]), USES)

    def test_uses_of_three_nodes_with_rolling_restarts_and_leader_changes(self):
        quick = [("a", [200]), ("b", [201]), ("c", [202])]
        slow = [("c", range(700, 703)), ("b", range(707, 710)), ("a", range(714, 717))]
        self.check(Cluster(down=[*STAGGERED, *quick, *slow], transfers=range(50, END, 50)), USES)

    def test_short_job_counts_in_any_minute_between_two_samples(self):
        uses = []
        for at in range(BEGIN, BEGIN + SAMPLE_MINUTES):
            harmless = [silent(PAGE, last=HOUR), silent(WARNING, last=HOUR)]
            uses.append(Use(f"load-of-2-percent-at-{at}", load(IDS // 50, at), harmless))
            uses.append(
                Use(f"nightly-20d-at-{at}", load(IDS // 20, at), [silent(PAGE, last=HOUR), fires(WARNING, HOUR, 90)])
            )
        for started in range(SAMPLE_MINUTES):
            with self.subTest(started=started):
                self.check(Cluster(nodes="a", down=[("a", range(started))]), uses)

    def test_leader_that_cannot_be_scraped_hides_no_demand(self):
        uses = [
            Use("steady-50h", steady(50 * HOUR), [silent(PAGE, last=300)]),
            Use("every-20m-20h", job(20, 20 * HOUR), [fires(PAGE, BEGIN + 140, 300)]),
        ]
        self.check(Cluster(down=STAGGERED, unscraped="a"), uses)

    def test_follower_that_returns_from_a_partition_adds_no_demand(self):
        uses = [
            Use("steady-4d", steady(4 * DAY), [silent(PAGE)]),
            Use("hourly-4d", job(HOUR, 4 * DAY), [silent(PAGE)]),
            Use("steady-20h", steady(20 * HOUR), [fires(PAGE, BEGIN + 100)]),
            Use("widened", both(steady(6 * HOUR), change(180, max_value=10**15)), [fires(PAGE, 70, 179), silent(PAGE, 180)]),
        ]
        self.check(Cluster(down=STAGGERED, partitioned=[("c", range(100, 1200))]), uses)

    def test_partitioned_follower_hides_no_demand_if_the_other_cannot_be_scraped(self):
        uses = [Use("steady-20h", steady(20 * HOUR), [fires(PAGE, BEGIN + 100, 300)])]
        self.check(Cluster(down=STAGGERED, unscraped="b", partitioned=[("c", range(10, 300))]), uses)

    def test_outage_starts_no_page_and_ends_none(self):
        uses = [
            Use("workers-restart", load(800, at=298), [silent(PAGE, last=450), silent(WARNING, last=450)], max_value=99999),
            Use("steady-50h", steady(50 * HOUR), [silent(PAGE, last=450), fires(WARNING, 180, 450)]),
            Use("steady-20h", steady(20 * HOUR), [fires(PAGE, BEGIN + 100, 450)]),
            Use("steady-24h", steady(DAY), [fires(PAGE, 200, 450)]),
            Use("widened", both(steady(6 * HOUR), change(400, max_value=10**15)), [silent(PAGE, 400, 450)]),
            Use("stopped", until(300, steady(20 * HOUR)), [fires(PAGE, 200, 319), silent(PAGE, 425, 450)]),
        ]
        periodic = Use("every-20m-20h", job(20, 20 * HOUR), [fires(PAGE, BEGIN + 140, 450)])
        self.check(Cluster(down=[*STAGGERED, ("abc", range(300, 320))]), [*uses, periodic])
        self.check(Cluster(down=[*STAGGERED, ("abc", range(300, 370))]), uses)

    def test_long_outage_ends_no_alert_that_is_still_true(self):
        uses = [
            Use("stopped", until(300, steady(20 * HOUR)), [fires(PAGE, 200, 539), silent(PAGE, 560, 660)]),
            Use("widened", both(steady(6 * HOUR), change(541, max_value=10**15)), [silent(PAGE, 541, 660)]),
            Use("steady-20h", steady(20 * HOUR), [fires(PAGE, BEGIN + 100, 660), fires(WARNING, 120, 660)]),
        ]
        for nodes in "ab", "abc":
            with self.subTest(nodes):
                self.check(Cluster(down=[*STAGGERED, (nodes, range(300, 540))]), uses)

    def test_restart_ends_no_page_that_has_just_begun(self):
        uses = [Use("steady-27h", steady(27 * HOUR), [silent(PAGE, last=190), fires(PAGE, 220, 400)])]
        self.check(Cluster(nodes="a", down=[("a", [225])]), uses)

    def test_runbook_queries_return_the_demand_and_the_time_left(self):
        # This load takes 10 ids per second, and leaves ids for 10 days at the end of the test.
        end = 25 * HOUR
        leases = load(600 * end, at=1, minutes=end)
        uses = [Use("steady", leases, [silent(PAGE, last=end)], max_value=600 * (end + 10 * DAY))]
        test = promtool_test(scrape(Cluster(), uses, end), uses)
        queries = re.findall(r"\| `(job_sequence:.+)` \|", RUNBOOKS.read_text())
        values = [10, 10, 240]
        self.assertEqual(len(queries), len(values))
        for query, value in zip(queries, values):
            expected = [{"labels": '{job="ids", sequence="steady"}', "value": value}]
            test["promql_expr_test"].append({"expr": f"round({query})", "eval_time": f"{end}m", "exp_samples": expected})
        self.run_promtool(test)

    def test_new_prometheus_does_not_extrapolate_its_first_minutes(self):
        harmless = [silent(PAGE, last=450), silent(WARNING, last=450)]
        uses = [
            Use("workers-restart", load(800), harmless, max_value=99999),
            Use("load-of-2-percent", load(IDS // 50, minutes=25), harmless),
            Use("nearly-full", change(180, skipped=IDS * 96 // 100), [fires(PAGE, 302, 450), fires(WARNING, 311, 450)]),
            Use("1h-left", steady(330), [fires(PAGE, 310, 450)]),
            Use("13h-left", steady(270 + 13 * HOUR), [fires(PAGE, 365, 450)]),
        ]
        self.check(Cluster(down=STAGGERED, first_scrape=301), uses)
