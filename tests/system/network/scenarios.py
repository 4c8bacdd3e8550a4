"""Fixed sequences of faults, as regression tests. Each ends like a seed, with all faults healed."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from signal import SIGKILL, SIGTERM

from client import call, metrics
from faults import (
    BlackHole,
    BlockedOutput,
    Delay,
    Dns,
    DnsFailure,
    Down,
    LostConnections,
    NoNewConnections,
    OccasionalQueryLoss,
    Restart,
    SlowLink,
    Verdict,
    all_pairs,
    both_ways,
    one_way,
)
from model import ESTABLISH_SECONDS
from name_servers import RESOLVER_TIMEOUT
from tolerance import QUERY_LOSS_SECONDS
from topology import set_mtu
from trial import STATUS_SECONDS, Trial, note
from violation import Property, Violation
from watch import expect_no_alarm

MTU = 1450
ETHERNET_MTU = 1500
JUMBO_MTU = 9000
# The elections that do not yet count as a series. A busy machine can cause an election at any moment.
ELECTIONS_MAX = 2
OBSERVATION_SECONDS = 30
SNAPSHOT_TIMEOUT = 90
# The interval between a node's regular lookups of a peer.
LOOKUP_INTERVAL = 5
# The time for the next lookup, for the fault to count as persistent, and for the warning to reach the other nodes.
WARNING_TIMEOUT = 30


@contextmanager
def few_elections(trial: Trial) -> Iterator[None]:
    first_term = trial.term()
    yield
    elections = trial.term() - first_term
    note(f"{elections} elections")
    if elections > ELECTIONS_MAX:
        raise Violation(Property.STABLE, f"the term rose by {elections}")


def expect_lasting_grants(trial: Trial, seconds: int) -> None:
    for elapsed in range(0, seconds + 1, 2):
        trial.hold(elapsed)
        trial.expect_grants()


def leader_loses_large_packets(trial: Trial) -> None:
    trial.start()
    leader, *followers = trial.by_role()
    trial.change(add=[BlackHole(both_ways([leader], followers), MTU)])
    expect_lasting_grants(trial, STATUS_SECONDS)
    trial.check_health_report()


def leader_and_follower_lose_large_packets(trial: Trial) -> None:
    """The follower has the leader's long log, so it is the obvious successor, and a useless one."""
    trial.start()
    leader, follower, *others = trial.by_role()
    trial.change(add=[BlackHole(both_ways([leader, follower], others), MTU)])
    expect_lasting_grants(trial, STATUS_SECONDS)
    trial.check_health_report()


def follower_without_entries_is_no_spare(trial: Trial) -> None:
    trial.start()
    leader, stuck, other = trial.by_role()
    trial.change(add=[BlackHole(one_way([leader, other], [stuck]), MTU)])
    trial.expect_grants()
    trial.stop_approved_node([other, leader, stuck], SIGTERM)


def start_with_jumbo_frames(trial: Trial) -> None:
    for node in trial.nodes:
        set_mtu(node, JUMBO_MTU)
    trial.start()


def lost_jumbo_frames_cause_no_alarm(trial: Trial) -> None:
    start_with_jumbo_frames(trial)
    with expect_no_alarm(trial):
        trial.change(add=[BlackHole(all_pairs(trial.nodes), ETHERNET_MTU)])
        trial.check_health_report()


def hosts_with_jumbo_frames_report_lost_standard_frames(trial: Trial) -> None:
    start_with_jumbo_frames(trial)
    leader, follower, other = trial.by_role()
    trial.change(add=[BlackHole(both_ways([follower], [other]), MTU)])
    if not trial.wait_until(lambda: "MTU" in trial.status(leader, "--check")[1], trial.state_began + WARNING_TIMEOUT):
        raise Violation(Property.REPORTED, f"no node warns about the MTU after {WARNING_TIMEOUT} s")


def leader_changes_without_new_connections(trial: Trial) -> None:
    trial.start()
    leader, *_ = trial.by_role()
    trial.change(add=[NoNewConnections(all_pairs(trial.nodes), Verdict.DROP), Down(frozenset([leader]), SIGKILL)])
    trial.expect_grants()


def leader_stays_if_no_voter_can_dial(trial: Trial) -> None:
    trial.start()
    leader, *followers = trial.by_role()
    with few_elections(trial):
        lost = LostConnections(one_way(followers, [leader]), Verdict.DROP)
        trial.change(add=[NoNewConnections(all_pairs(trial.nodes), Verdict.DROP), lost])
        expect_lasting_grants(trial, OBSERVATION_SECONDS)


def leader_stays_if_preferred_voter_cannot_dial(trial: Trial) -> None:
    preferred, *others = trial.nodes
    trial.start(lambda node: ["--leader-priority", "1"] if node == preferred else [])
    trial.change(add=[Down(frozenset([preferred]), SIGTERM)])
    trial.expect_grants()
    trial.hold(ESTABLISH_SECONDS)
    # The preferred node connects, and loses the ability to dial before the leader's checks choose it.
    trial.change(heal=trial.faults)
    trial.expect_healthy()
    with few_elections(trial):
        trial.change(add=[NoNewConnections(one_way([preferred], others), Verdict.DROP)])
        expect_lasting_grants(trial, OBSERVATION_SECONDS)
    with few_elections(trial):
        trial.change(add=[LostConnections(one_way([preferred], others), Verdict.RESET)])
        expect_lasting_grants(trial, STATUS_SECONDS)


def node_joins_with_slow_lookups(trial: Trial) -> None:
    trial.start()
    leader, *_ = trial.by_role()
    trial.change(add=[Dns(frozenset(trial.nodes), DnsFailure.FIRST_SILENT), Restart(frozenset([leader]), SIGTERM)])
    trial.expect_grants()


def nodes_reconnect_without_dns(trial: Trial) -> None:
    trial.start()
    lost = LostConnections(all_pairs(trial.nodes), Verdict.RESET)
    trial.change(add=[Dns(frozenset(trial.nodes), DnsFailure.BOTH_SILENT), lost])
    trial.expect_grants()


def leader_changes_with_blocked_output(trial: Trial) -> None:
    trial.start()
    leader, *_ = trial.by_role()
    trial.change(add=[BlockedOutput(frozenset(trial.nodes)), Down(frozenset([leader]), SIGTERM)])
    trial.expect_grants()


def slow_links_cause_no_elections(trial: Trial) -> None:
    trial.start()
    with few_elections(trial):
        trial.change(add=[SlowLink(frozenset(trial.nodes), 1000)])
        expect_lasting_grants(trial, OBSERVATION_SECONDS)


def snapshot_on_slow_link_causes_no_elections(trial: Trial) -> None:
    """The snapshot has about 2 MB, so the follower acknowledges no entry for about 15 seconds."""
    trial.start(lambda node: ["--snapshot-entries", "100"])
    follower = trial.by_role()[-1]
    down = Down(frozenset([follower]), SIGKILL)
    trial.change(add=[down])
    for entry in range(300):
        marks = [{"sequence": f"{entry}_{number}_".ljust(100, "x"), "at_least": 1} for number in range(50)]
        trial.submit("POST", "/v1/sequences", marks)
    with few_elections(trial):
        trial.change(add=[SlowLink(frozenset([follower]), 1000)], heal=[down])
        deadline = trial.state_began + SNAPSHOT_TIMEOUT
        if not trial.wait_until(lambda: metrics(follower).get("highwater_snapshot_bytes", 0) > 1_000_000, deadline):
            raise Violation(Property.RECOVERY, f"node {follower} has no snapshot after {SNAPSHOT_TIMEOUT} s")
        trial.expect_healthy()


def lost_dns_query_causes_no_alarm(trial: Trial) -> None:
    trial.start()
    loss = OccasionalQueryLoss(frozenset([trial.by_role()[-1]]))
    with expect_no_alarm(trial):
        trial.change(add=[loss])
        if not trial.wait_until(lambda: bool(trial.name_servers.lost_at), trial.state_began + QUERY_LOSS_SECONDS):
            raise RuntimeError(f"the node sent no DNS query for {QUERY_LOSS_SECONDS} s")
        trial.change(heal=[loss])
        # A warning that is merely postponed must not pass.
        trial.hold(WARNING_TIMEOUT - LOOKUP_INTERVAL)


def persistent_dns_faults_are_reported(trial: Trial) -> None:
    """Each kind of failure affects one node, and the remaining node must report them all."""
    trial.start()
    observer, *affected = trial.nodes

    def is_reported() -> bool:
        status, text = call(observer, "GET", "/v1/cluster")
        warnings = json.loads(text).get("host_warnings", []) if status == 200 else []
        return {warning["node"] for warning in warnings if warning["source"] == "dns"} == set(affected)

    trial.change(add=[Dns(frozenset([node]), failure) for node, failure in zip(affected, DnsFailure)])
    if not trial.wait_until(is_reported, trial.state_began + WARNING_TIMEOUT):
        raise Violation(Property.REPORTED, f"the DNS warnings are not those of nodes {affected} after {WARNING_TIMEOUT} s")
    note("every DNS fault has a warning")
    # A warning must outlast a lookup that succeeds late, and the start of the next lookup.
    if trial.wait_until(lambda: not is_reported(), time.monotonic() + RESOLVER_TIMEOUT + LOOKUP_INTERVAL):
        raise Violation(Property.REPORTED, "a DNS warning ended before its fault")
    is_healthy, text = trial.status(observer, "--check")
    if is_healthy or "DNS" not in text:
        raise Violation(Property.REPORTED, f"status --check at node {observer}: {text}")


def late_status_replies_cause_no_alarm(trial: Trial) -> None:
    """The round trip exceeds the time that the leader has for a follower's status request, but Raft's timeouts allow it."""
    trial.start(lambda node: ["--election-timeout-ms", "2000"])
    with expect_no_alarm(trial):
        trial.change(add=[Delay(all_pairs(trial.nodes), 400)])
        trial.hold(2 * STATUS_SECONDS)
    trial.expect_grants()


# Each scenario, with the sizes of cluster that it supports.
SCENARIOS: dict[Callable[[Trial], None], tuple[int, ...]] = {
    leader_loses_large_packets: (3, 5),
    leader_and_follower_lose_large_packets: (5,),
    follower_without_entries_is_no_spare: (3,),
    lost_jumbo_frames_cause_no_alarm: (3,),
    hosts_with_jumbo_frames_report_lost_standard_frames: (3,),
    leader_changes_without_new_connections: (3, 5),
    leader_stays_if_no_voter_can_dial: (3,),
    leader_stays_if_preferred_voter_cannot_dial: (3,),
    node_joins_with_slow_lookups: (3,),
    nodes_reconnect_without_dns: (3,),
    leader_changes_with_blocked_output: (3,),
    slow_links_cause_no_elections: (3,),
    snapshot_on_slow_link_causes_no_elections: (3,),
    lost_dns_query_causes_no_alarm: (3,),
    persistent_dns_faults_are_reported: (5,),
    late_status_replies_cause_no_alarm: (3, 5),
}
BY_NAME = {scenario.__name__: scenario for scenario in SCENARIOS}
