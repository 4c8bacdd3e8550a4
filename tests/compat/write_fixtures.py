"""Writes the stored-data fixtures of a new release. tests/it/storage/compat.rs opens them with every later build.

    unshare --user --map-root-user --net python3 tests/compat/write_fixtures.py BINARY tests/compat/VERSION

Data directories record their members' addresses, so the nodes use fixed ports in a private network namespace.
The tokens in the archive belong to this throwaway cluster only.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness import Highwater, wait_until

NODES = (1, 2, 3)
URLS = [f"http://127.0.0.1:{11000 + node}" for node in NODES]
AUTH = "--admin-token-file admin.token"
SNAPSHOT_OFTEN = "--snapshot-entries 100"
SINGLE = "--listen 127.0.0.1:11001 --peer-listen 127.0.0.1:11101"


class Cluster:
    """Three nodes, and a record of what they have acknowledged."""

    def __init__(self, highwater: Highwater) -> None:
        self.highwater = highwater
        self.keyed: list[dict[str, Any]] = []
        self.backups: dict[str, Any] = {}
        # Paths whose responses show the state that no list includes.
        self.reads: list[str] = []
        members = (f'[[node]]\nid = {n}\napi = "127.0.0.1:{11000 + n}"\npeer = "127.0.0.1:{11100 + n}"\n' for n in NODES)
        (highwater.directory / "cluster.toml").write_text('[cluster]\nname = "fixture"\n' + "".join(members))
        highwater.env["HIGHWATER_URL"] = ",".join(URLS)

    @contextlib.contextmanager
    def running(self, *options: str) -> Iterator[None]:
        """Starts each node with its options. On leaving the context, kills all once they have applied the whole log."""
        with contextlib.ExitStack() as stack:
            for node, more in zip(NODES, options):
                command = f"serve --cluster cluster.toml --node {node} --data-dir node-{node} --heartbeat-ms 500 {more}"
                stack.enter_context(self.highwater.spawn(command, f"node-{node}.log"))
            for url in URLS:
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
            f"sequence advance {prefix}-wide 18446744073709551000",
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
            for measured in ("ids_per_second", "exhausted_in_seconds", "used_ratio", "last_used_at"):
                item.pop(measured, None)
        cluster = {field: self.get("/v1/cluster")[field] for field in ("cluster", "epoch", "feature_level")}
        responses = {path: self.get(path) for path in self.reads}
        reads = {path: {"code": body["code"]} if "code" in body else body for path, body in responses.items()}
        return {"cluster": cluster, "sequences": sequences, "tokens": tokens, "reads": reads}

    def back_up(self, name: str) -> None:
        self.run(f"backup {name}")
        self.backups[name] = self.state()


def write_cluster(highwater: Highwater) -> dict[str, Any]:
    """Names begin with the place where they are stored: v6 and v7 (snapshot versions), tail (sled) and journal."""
    cluster = Cluster(highwater)
    highwater.json("token generate --out admin.token")
    highwater.env["HIGHWATER_TOKEN_FILE"] = "admin.token"
    # The backups of levels 1 and 2 hold snapshots of versions 4 and 5.
    with cluster.running(*[f"{AUTH} {SNAPSHOT_OFTEN}"] * 3):
        cluster.write_all_kinds("v6", "admin.token")
        cluster.back_up("level-1.backup")
        cluster.write_level_2("v6", "admin.token")
        cluster.write_tokens("v6")
        cluster.back_up("level-2.backup")
        cluster.write_level_3("v6")
        cluster.back_up("level-3.backup")
        cluster.write_level_4("v6")
        cluster.take_snapshots(NODES)
    # Node 1 takes no more snapshots. It keeps version 6, and has the purged ranges only in its log.
    with cluster.running(AUTH, *[f"{AUTH} {SNAPSHOT_OFTEN}"] * 2):
        write_all_levels(cluster, "v7")
        cluster.take_snapshots((2, 3))
    with cluster.running(*[AUTH] * 3):
        write_all_levels(cluster, "tail")
    # Startup moves the journal into sled. The kill leaves the last writes in the journal only.
    with cluster.running(*[AUTH] * 3):
        write_all_levels(cluster, "journal")
        cluster.back_up("level-4.backup")
        state = cluster.state()
    return state | {"keyed": cluster.keyed, "backups": cluster.backups}


def write_pending_restore(highwater: Highwater, reads: list[str]) -> dict[str, Any]:
    """Writes the directory and the backup of a restored node whose restore is not finished."""
    node = Cluster(highwater)
    node.reads = reads
    highwater.env["HIGHWATER_TOKEN_FILE"] = "admin.token"
    advance = "--advance-by 100 --floor floored=5000 --old-cluster-is-stopped"
    highwater.json(f"restore level-4.backup --data-dir pending {SINGLE} {advance}")
    with node.running_alone(f"--data-dir pending {AUTH}"):
        (highwater.directory / "marks.csv").write_text("sequence,at_least\npending-imported,700\n")
        node.run("sequence create pending-created", "sequence import marks.csv")
        node.post_keyed("/v1/sequences/pending-created/leases", {"count": 2}, "admin.token")
        node.run("backup pending.backup")
        state = node.state()
        state["cluster"]["restore"] = node.get("/v1/cluster")["restore"]
    # A copy shows where the sequences start that are created from now on.
    shutil.copytree(highwater.directory / "pending", highwater.directory / "copy")
    with node.running_alone(f"--data-dir copy {AUTH}"):
        names = ["unknown", "floored", *(item["sequence"] for item in state["sequences"] if item["retired"])]
        created = {name: highwater.request("PUT", f"{URLS[0]}/v1/sequences/{name}").json()["next"] for name in names}
    return state | {"keyed": node.keyed, "created": created}


def write_single_node(highwater: Highwater) -> dict[str, Any]:
    """Writes the directory of a default node: feature level 1, no snapshot, no authentication, a graceful shutdown."""
    node = Cluster(highwater)
    with node.running_alone("--data-dir single"):
        node.write_all_kinds("single", None)
        state = node.state()
    return state | {"keyed": node.keyed}


def write_all_levels(cluster: Cluster, prefix: str) -> None:
    cluster.write_all_kinds(prefix, "admin.token")
    cluster.write_level_2(prefix, "admin.token")
    cluster.write_tokens(prefix)
    cluster.write_level_3(prefix)
    cluster.write_level_4(prefix)
    cluster.purge(prefix)


def check_placement(directory: Path) -> None:
    """Fails unless each group of names is stored where its prefix says."""
    for node, version in zip(NODES, (6, 7, 7)):
        data = directory / f"node-{node}"
        (snapshot,) = (path.read_bytes() for path in (data / "snapshots").iterdir())
        sled, journal = (data / "sled/db").read_bytes(), (data / "superblock").read_bytes()
        assert snapshot.startswith(b"HWsnap\0" + bytes([version]))
        assert b"v6-widened" in snapshot and (b"v7-day:0" in snapshot) == (version == 7)
        assert b"tail-cached" in sled and b"tail-" not in snapshot
        assert b"journal-cached" in journal and b"journal-" not in sled
    assert (directory / "initialized/bootstrap").read_bytes().startswith(b"HWboots\1")


def write_history(highwater: Highwater) -> Any:
    """Records a demo run and returns the checker's report. Leases are lines of version 1, and reads of version 2."""
    highwater.json("demo --duration 2s --history history.ndjson")
    assert {json.loads(line)["v"] for line in highwater.read("history.ndjson").splitlines()} == {1, 2}
    return highwater.json("verify history.ndjson")


def write_archive(path: Path, directory: Path, *patterns: str) -> None:
    with tarfile.open(path, "w:xz") as archive:
        for pattern in patterns:
            for member in sorted(directory.glob(pattern)):
                archive.add(member, member.name)


def main(binary: Path, output: Path) -> None:
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        sys.exit(f"not in a private network namespace\n\n{__doc__}")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as scratch:
        directory = Path(scratch)
        expected = write_cluster(Highwater(binary, directory))
        Highwater(binary, directory).json("init --data-dir initialized")
        check_placement(directory)
        expected["pending"] = write_pending_restore(Highwater(binary, directory), list(expected["reads"]))
        expected["single"] = write_single_node(Highwater(binary, directory))
        expected["history"] = write_history(Highwater(binary, directory))
        (directory / "expected.json").write_text(json.dumps(expected, indent=1))
        output.mkdir(exist_ok=True)
        write_archive(output / "data-dirs.tar.xz", directory, "node-?", "cluster.toml")
        write_archive(output / "single-node.tar.xz", directory, "single", "pending", "initialized")
        write_archive(output / "files.tar.xz", directory, "*.backup", "*.token", "history.ndjson", "expected.json")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
