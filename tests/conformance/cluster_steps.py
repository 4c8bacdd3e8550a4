"""Puts another cluster at a client's addresses. Each `do_NAME` method is a step, and README.md describes them."""

import time

from cluster import Member
from nodes import PATIENCE, cli, wait_until

# Once another cluster exists, an id shows which cluster has granted it. The original's ids lie in this range, a
# restored cluster's lie above it, and those of any other cluster lie below it, where they repeat the original's.
ORIGINAL_IDS = range(10**6, 10**9)
KINDS = {"restored", "waiting", "staging", "staging_with_own_tokens"}
KINDS |= {"unrelated", "unrelated_with_own_tokens", "unrelated_without_sequence"}
# The errors of a client that rejects a cluster.
WRONG_CLUSTER = ["fenced", "refused:cluster_mismatch"]


class ClusterSteps:
    """The other cluster of a `Run`, and the checks of which cluster the client uses."""

    def __init__(self, run) -> None:
        self.run = run
        self.addresses = run.addresses

    def do_start_other(self, kind: str) -> None:
        assert kind in KINDS, f"{kind} is not a kind of cluster"
        is_first = not self.addresses.other_api
        if is_first:
            self.run.do_backup()
        self.addresses.other_api = self.start_node(kind).api
        if is_first:
            self.run.cli("sequence", "advance", self.run.name, ORIGINAL_IDS.start)

    def start_node(self, kind: str) -> Member:
        run = self.run
        if kind == "waiting":
            return run.start_waiting_node()
        if kind.startswith("unrelated"):
            node = self.start_empty_node(*(run.cluster.arguments if kind == "unrelated_with_own_tokens" else ()))
        else:
            node = run.start_restored_node(advance_by=ORIGINAL_IDS.stop if kind == "restored" else 0)
        if kind == "staging_with_own_tokens":
            run.cluster.cli_at([node.url], "token", "revoke", run.name)
        if kind == "unrelated":
            cli("sequence", "create", run.name, "--start", 1000, "--url", node.url, "--timeout", f"{PATIENCE:.0f}s")
        wait_until(node.is_serving)
        return node

    def start_empty_node(self, *arguments: str) -> Member:
        node = Member(self.run.case, 1, self.run.case.directory())
        node.start("--listen", node.api, "--peer-listen", node.peer, *arguments)
        node.wait_until_ready()
        return node

    def do_occupy(self, by: str | list[str], nodes: list[int] | None = None) -> None:
        for node in self.addresses.nodes if nodes is None else nodes:
            self.addresses.occupy(node, by)

    def do_retarget(self, node: int) -> None:
        self.addresses.nodes[node].target = self.addresses.other_api

    def do_use_node(self, node: int) -> None:
        others = [other for other in self.addresses.nodes if other != node]
        self.do_occupy("refusing", others)
        if self.run.dns:
            self.run.dns.do_reconnect()
        else:
            self.run.do_lease(count=1)
        self.do_occupy("original", others)

    def do_put_first(self, role: str) -> None:
        leader = self.run.cluster.leader().api
        proxies = self.run.network.proxies
        chosen = next(proxy for proxy in proxies if (proxy.target == leader) == (role == "leader"))
        proxies[0].target, chosen.target = chosen.target, proxies[0].target

    def do_kill(self, nodes: list[int]) -> None:
        targets = [self.addresses.nodes[node].target for node in nodes]
        for member in self.run.cluster.members:
            if member.api in targets:
                member.kill()

    def grantor(self, id: int) -> str:
        return "original" if id in ORIGINAL_IDS or not self.addresses.other_api else "other"

    def lease(self, errors: list[str]) -> str | None:
        """Leases 1 id, and returns the cluster that granted it, or None after one of these errors."""
        reply = self.run.expect(lambda: self.run.driver.call("lease", count=1, key=None), [None, *errors])
        if "error" in reply:
            return None
        id = int(reply["first"])
        self.run.ledger.add_lease(range(id, id + 1), None)
        return self.grantor(id)

    def do_granted_by(self, cluster: str, calls: int = 1, may_reject: bool = False) -> None:
        grantors = {self.lease(WRONG_CLUSTER if may_reject else []) for _ in range(calls)} - {None}
        assert grantors == {cluster}, f"expected ids of the {cluster} cluster, got ids of {sorted(grantors)}"

    def do_follows(self, reconnects: bool = True) -> None:
        network = self.run.network
        hedges = network.hedged["true"]
        give_up = time.monotonic() + PATIENCE
        while True:
            if reconnects:
                self.addresses.disconnect()
            if self.lease([]) == "other":
                break
            assert time.monotonic() < give_up, "the client still uses the original cluster"
            # On a busy machine, a hedge can move the client to a learned member, where it may stay. Failed leases then
            # lead it back, while the members still report a quorum.
            if network.hedged["true"] > hedges and not network.fault:
                self.run.do_fault("drop_request")
            time.sleep(0.1)
        if network.fault:
            network.heal()
        self.do_granted_by("other")

    def has_met_other(self) -> bool:
        """On a busy machine, a hedge can end a call before the other cluster gets a request. Failures then lead to it."""
        if not self.addresses.foreign.routes:
            if self.run.scenario.leases_only:
                # A failure at such a proxy would tell the client that its cluster has stopped. A hedge does not.
                self.run.do_fault("hang", times=1)
            else:
                self.run.do_fault("drop_request", times=len(self.addresses.nodes))
            self.do_granted_by("original")
            self.run.do_heal()
        return bool(self.addresses.foreign.routes)

    def lease_reaches_other(self) -> bool:
        routes = self.addresses.foreign.routes
        before = routes["leases"]
        self.addresses.disconnect()
        self.do_granted_by("original")
        return routes["leases"] > before

    def do_tries_and_returns(self) -> None:
        wait_until(self.lease_reaches_other)
        wait_until(lambda: not self.lease_reaches_other())

    def do_sent_once(self) -> None:
        leases = len(self.addresses.foreign.lone)
        assert leases <= 1, f"the other cluster has received {leases} leases other than hedges"

    def do_changed_nothing(self) -> None:
        served = self.addresses.foreign.served_routes
        assert served <= {"cluster", "livez"}, f"the other cluster has served {sorted(served)}"

    def do_spent_nothing(self) -> None:
        foreign = self.addresses.foreign
        wait_until(self.has_met_other)
        spent = [grant for grant in foreign.delivered_by_name[self.run.name] if self.grantor(grant[0]) == "other"]
        assert foreign.header_ignored or not spent, f"the other cluster has granted {spent}"
