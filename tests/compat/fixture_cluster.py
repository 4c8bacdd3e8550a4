"""The nodes that write_fixtures.py runs, and the requests that fill them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from harness import Highwater, wait_until
from list_protocols import Redis, connect

NODES = (1, 2, 3)
URLS = [f"http://127.0.0.1:{21000 + node}" for node in NODES]
SINGLE = "--listen 127.0.0.1:21001 --peer-listen 127.0.0.1:21101"
REDIS_ADDRESS = "127.0.0.1:21201"


class Cluster:
    """Three nodes, and a record of what they have acknowledged."""

    def __init__(self, highwater: Highwater) -> None:
        self.highwater = highwater
        self.keyed: list[dict[str, Any]] = []
        self.backups: dict[str, Any] = {}
        # Paths whose responses show the state that no list includes.
        self.reads: list[str] = []
        members = (f'[[node]]\nid = {n}\napi = "127.0.0.1:{21000 + n}"\npeer = "127.0.0.1:{21100 + n}"\n' for n in NODES)
        (highwater.directory / "cluster.toml").write_text('[cluster]\nname = "fixture"\n' + "".join(members))
        highwater.env["HIGHWATER_URL"] = ",".join(URLS)

    @contextlib.contextmanager
    def running(self, *options: str) -> Iterator[None]:
        """Starts each node with its options. On leaving the context, kills all once they have applied the whole log."""
        with contextlib.ExitStack() as stack:
            for node, more in zip(NODES, options):
                command = f"serve --cluster cluster.toml --node {node} --data-dir node-{node} --heartbeat-ms 500 {more}"
                stack.enter_context(self.highwater.spawn(command, f"node-{node}.log"))
            for url in URLS[: len(options)]:
                self.highwater.wait_until_ready(url)
            yield
            wait_until("all nodes have applied the log", lambda: len(set(self.members("applied_index"))) == 1)

    @contextlib.contextmanager
    def running_alone(self, options: str) -> Iterator[None]:
        """Starts one node. On leaving the context, shuts it down gracefully."""
        self.highwater.env["HIGHWATER_URL"] = URLS[0]
        with self.highwater.spawn(f"serve {SINGLE} {options}", "single.log") as process:
            self.highwater.wait_until_ready(URLS[0])
            yield
            process.terminate()
            assert process.wait() == 0

    def run(self, *commands: str) -> None:
        for command in commands:
            self.highwater.json(f"{command} --timeout 60s")

    def get(self, path: str) -> Any:
        return self.highwater.request("GET", URLS[0] + path).json()

    def members(self, field: str) -> list[Any]:
        return [member[field] for member in self.get("/v1/cluster")["members"]]

    def post_keyed(self, path: str, body: Any, token: str | None) -> None:
        key = f"key-{len(self.keyed)}"
        headers = {"Idempotency-Key": key}
        if token:
            headers["Authorization"] = f"Bearer {self.highwater.read(token).strip()}"
        response = self.highwater.request("POST", f"{URLS[0]}{path}?timeout=60s", body, headers)
        assert response.status < 300, response.text
        self.keyed.append({"path": path, "body": body, "key": key, "token": token, "response": response.json()})

    def write_all_kinds(self, prefix: str, token: str | None) -> None:
        """Writes one of each command of feature level 1."""
        self.run(
            f"sequence create {prefix}-plain",
            f"sequence create {prefix}-unused --start 7 --increment 5 --column int4 --max-lease 50",
            f"sequence create {prefix}-wide --max-value 18446744073709551615",
            f"sequence advance {prefix}-wide 18446744073709551000 --yes",
            f"sequence create {prefix}-exhausted --max-value 10",
            f"lease {prefix}-exhausted 10",
            f"sequence create {prefix}-retired",
            f"lease {prefix}-retired 77",
            f"sequence retire {prefix}-retired",
            f"sequence alter {prefix}-plain --max-lease 5000",
        )
        self.post_keyed(f"/v1/sequences/{prefix}-plain/leases", {"count": 12}, token)
        self.post_keyed(f"/v1/sequences/{prefix}-plain/advance", {"to": 500}, token)
        self.post_keyed("/v1/leases", [{"sequence": f"{prefix}-{name}", "count": 3} for name in ("plain", "wide")], token)

    def write_level_2(self, prefix: str, token: str | None) -> None:
        """Adds an import and a cached sequence with an open window."""
        (self.highwater.directory / "marks.csv").write_text(f"sequence,at_least\n{prefix}-imported,123456\n")
        self.run("sequence import marks.csv", f"sequence create {prefix}-cached --cache 1000", f"lease {prefix}-cached 5")
        self.post_keyed(f"/v1/sequences/{prefix}-cached/leases", {"count": 4}, token)

    def write_tokens(self, prefix: str) -> None:
        """Creates a limited token, a rotated one whose former secret stays valid, and a revoked one."""
        self.run(
            f"token create {prefix}-worker --scope lease:{prefix}-* --lease-max 100 --out {prefix}-worker.token",
            f"token create {prefix}-reader --scope read --expires-in 36000d --out {prefix}-former.token",
            f"token rotate {prefix}-reader --overlap 35000d --out {prefix}-reader.token",
            f"token create {prefix}-revoked --scope admin --out {prefix}-revoked.token",
            f"token revoke {prefix}-revoked",
        )
        self.post_keyed(f"/v1/sequences/{prefix}-plain/leases", {"count": 2}, f"{prefix}-worker.token")

    def write_level_3(self, prefix: str) -> None:
        """Limits the sequences that a token may create."""
        self.run(f"token sequence-limit {prefix}-worker 7")
        self.reads.append(f"/v1/tokens/{prefix}-worker/sequence-limit")

    def write_level_4(self, prefix: str) -> None:
        """Adds a widened sequence and a token with the backup scope."""
        self.run(
            f"sequence create {prefix}-widened --start 9007199254740990",
            f"lease {prefix}-widened",
            f"sequence alter {prefix}-widened --max-value 9223372036854775807 --allow-string-ids",
            f"token create {prefix}-backup --scope backup --out {prefix}-backup.token",
        )
        self.post_keyed(f"/v1/sequences/{prefix}-widened/leases", {"count": 5}, "admin.token")

    def write_level_5(self, prefix: str) -> None:
        """Adds time-based sequences, and a counter that a token without the admin scope creates under a rule."""
        self.run(
            f"sequence create {prefix}-js --time js",
            f"sequence create {prefix}-snowflake --time snowflake",
            f"sequence create {prefix}-custom --time 1420070400000:20 --increment 3",
            f"lease {prefix}-custom 2",
            f"sequence create {prefix}-converted",
            f"lease {prefix}-converted 4",
            f"sequence alter {prefix}-converted --time tso --column bigint --allow-string-ids",
            # The mark is in the year 2093, so only the stored mark keeps the next id above it.
            f"sequence create {prefix}-ahead --time js",
            f"sequence advance {prefix}-ahead 8800000000000000 --yes",
        )
        for name in ("js", "snowflake"):
            self.post_keyed(f"/v1/sequences/{prefix}-{name}/leases", {"count": 3}, "admin.token")
        token = self.highwater.read(f"{prefix}-worker.token").strip()
        with connect(REDIS_ADDRESS, Redis) as redis:
            assert [redis.call(f"AUTH {token}"), redis.call(f"SETNX {prefix}-rule:1 40")] == ["+OK", 1]

    def purge(self, prefix: str) -> None:
        """Purges a range that holds one sequence, and names that never existed."""
        purged, kept = f"{prefix}-day:20191231", f"{prefix}-day:20200101"
        self.run(f"sequence create {purged}", f"sequence create {kept}", f"lease {kept} 3")
        self.post_keyed(f"/v1/sequences/{purged}/leases", {"count": 6}, "admin.token")
        self.run(f"sequence purge --prefix {prefix}-day: --before {kept} --yes")
        self.reads += [f"/v1/sequences/{name}" for name in (purged, f"{prefix}-day:20190101", f"{prefix}-day:20200102")]

    def take_snapshots(self, nodes: tuple[int, ...]) -> None:
        """Leases until these nodes have a snapshot of everything written so far."""
        written = max(self.members("applied_index"))

        def lease_and_check() -> bool:
            self.highwater.request("POST", f"{URLS[0]}/v1/sequences/v6-plain/leases")
            indexes = self.members("snapshot_index")
            return all((indexes[node - 1] or 0) > written for node in nodes)

        wait_until("snapshots are taken", lease_and_check)

    def state(self) -> dict[str, Any]:
        """Returns the sequences and tokens as the API shows them, without the fields that are measured."""
        sequences = self.get("/v1/sequences?limit=1000")["sequences"]
        listed = {sequence["sequence"] for sequence in sequences}
        retired = {name.replace("-plain", "-retired") for name in listed} - listed
        sequences += [self.get(f"/v1/sequences/{name}") for name in sorted(retired)]
        tokens = self.get("/v1/tokens")["tokens"] if "HIGHWATER_TOKEN_FILE" in self.highwater.env else []
        for item in sequences + tokens:
            from_clock = ("next", "remaining", "ahead_ms") if "time" in item else ()
            for measured in ("ids_per_second", "exhausted_in_seconds", "used_ratio", "last_used_at", *from_clock):
                item.pop(measured, None)
        cluster = {field: self.get("/v1/cluster")[field] for field in ("cluster", "epoch", "feature_level")}
        responses = {path: self.get(path) for path in self.reads}
        reads = {path: {"code": body["code"]} if "code" in body else body for path, body in responses.items()}
        return {"cluster": cluster, "sequences": sequences, "tokens": tokens, "reads": reads}

    def create(self, names: list[str]) -> dict[str, Any]:
        """Creates sequences, and returns the next id of each."""
        return {name: self.highwater.request("PUT", f"{URLS[0]}/v1/sequences/{name}").json()["next"] for name in names}

    def back_up(self, name: str) -> None:
        self.run(f"backup {name}")
        self.backups[name] = self.state()
