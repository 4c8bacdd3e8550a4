"""Writes the stored-data fixtures of a new release. tests/system/storage/compat opens them with every later build.

Data directories record their members' addresses, so the nodes use fixed ports. add_release.py therefore runs this
script in a private network namespace.
The tokens in the archive belong to this throwaway cluster only.
"""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from fixture_cluster import NODES, REDIS_ADDRESS, SINGLE, URLS, Cluster
from fixture_shards import write_shards
from harness import Highwater, wait_until
from list_protocols import Mysql, connect

AUTH = "--admin-token-file admin.token"
SNAPSHOT_OFTEN = "--snapshot-entries 100"
RULES = f"--redis-listen {REDIS_ADDRESS} --auto-create-prefix v6-rule:*,v7-rule:*,tail-rule:*,journal-rule:*"
MYSQL_ADDRESS = "127.0.0.1:21301"

# A MySQL counter row is one of several sequences. Each mark is different, so an id shows which one the row has used.
ROW_MARKS = {
    "invoices:Typed": 10,
    "bare": 20,
    "Written": 30,
    "OTHERCASE": 40,
    "keyahead": 55,
    "invoices:keyahead": 50,
    "rowahead": 60,
    "invoices:rowahead": 65,
    "shared": 70,
    "separated": 80,
    "invoices:separated": 85,
    "orders:separated": 90,
    "retired": 100,
    "numbered": 110,
    "tickets": 120,
    "public.orders:qualified": 130,
}
# These rows fail until they are imported with the marks of their fallbacks.
FALLBACK_MARKS = {
    "invoices:bare": 20,
    "invoices:written": 30,
    "invoices:othercase": 40,
    "invoices:shared": 70,
    "orders:shared": 70,
    "numbered:1": 110,
}
# The table, the condition and the next id of each row, in the order of the updates. None is error 1146.
ROWS = [
    ("invoices", "shop = 'Acme'", 6),
    ("invoices", "shop = 'ACME '", 7),
    ("invoices", "shop_id = 7", 3),
    ("invoices", "shop = 'Typed'", 11),
    ("invoices", "shop = 'Bare'", 21),
    ("invoices", "shop = 'Written'", 31),
    ("invoices", "shop = 'OtherCase'", 41),
    ("invoices", "shop = 'keyahead'", 56),
    ("invoices", "shop = 'rowahead'", 66),
    ("invoices", "shop = 'shared'", 71),
    ("orders", "shop = 'shared'", 71),
    ("invoices", "shop = 'separated'", 86),
    ("orders", "shop = 'separated'", 91),
    ("invoices", "shop = 'retired'", None),
    ("numbered", "id = 1", 111),
    ("tickets", "stub = 'a'", 121),
    ("orders", "shop = 'qualified'", 131),
]


def write_cluster(highwater: Highwater) -> dict[str, Any]:
    """Names begin with the place where they are stored: v6 and v7 (snapshot versions), tail (sled) and journal."""
    cluster = Cluster(highwater)
    highwater.json("token generate --out admin.token")
    highwater.env["HIGHWATER_TOKEN_FILE"] = "admin.token"
    first = f"{AUTH} {RULES}"
    # The cluster forms at level 1, so that each level is raised by its first use.
    with cluster.running(*[f"{AUTH} --feature-level-max 1"] * 3):
        pass
    # The backups of levels 1 and 2 hold snapshots of versions 4 and 5.
    with cluster.running(f"{first} {SNAPSHOT_OFTEN}", *[f"{AUTH} {SNAPSHOT_OFTEN}"] * 2):
        cluster.write_all_kinds("v6", "admin.token")
        cluster.back_up("level-1.backup")
        cluster.write_level_2("v6", "admin.token")
        cluster.write_tokens("v6")
        cluster.back_up("level-2.backup")
        cluster.write_level_3("v6")
        cluster.back_up("level-3.backup")
        cluster.write_level_4("v6")
        cluster.back_up("level-4.backup")
        cluster.write_level_5("v6")
        cluster.take_snapshots(NODES)
    # Node 1 takes no more snapshots. It keeps version 6, and has the purged ranges only in its log.
    with cluster.running(first, *[f"{AUTH} {SNAPSHOT_OFTEN}"] * 2):
        write_all_levels(cluster, "v7")
        cluster.take_snapshots((2, 3))
    with cluster.running(first, AUTH, AUTH):
        write_all_levels(cluster, "tail")
    # Startup moves the journal into sled. The kill leaves the last writes in the journal only.
    with cluster.running(first, AUTH, AUTH):
        write_all_levels(cluster, "journal")
        cluster.back_up("level-5.backup")
        state = cluster.state()
    return state | {"keyed": cluster.keyed, "backups": cluster.backups}


def write_pending_restore(highwater: Highwater, reads: list[str]) -> dict[str, Any]:
    """Writes the directory and the backup of a restored node whose restore is not finished."""
    node = Cluster(highwater)
    node.reads = reads
    highwater.env["HIGHWATER_TOKEN_FILE"] = "admin.token"
    advance = "--advance-by 100 --floor floored=5000 --old-cluster-is-stopped"
    highwater.json(f"restore level-5.backup --data-dir pending {SINGLE} {advance}")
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
        created = node.create(names)
    return state | {"keyed": node.keyed, "created": created}


def write_single_node(highwater: Highwater) -> dict[str, Any]:
    """Writes the directory of a default node: no snapshot, no authentication, a graceful shutdown."""
    node = Cluster(highwater)
    with node.running_alone("--data-dir single"):
        node.write_all_kinds("single", None)
        state = node.state()
    return state | {"keyed": node.keyed}


def write_counter_rows(highwater: Highwater) -> list[Any]:
    """Writes a directory with MySQL counter rows under each of their names. Returns updates with their next ids."""
    node = Cluster(highwater)
    options = f"--mysql-listen {MYSQL_ADDRESS} --auto-create-prefix invoices:*"

    def update(table: str, row: str, count: int = 1) -> str:
        return f"UPDATE {table} SET n = LAST_INSERT_ID(n + {count}) WHERE {row}"

    def import_marks(marks: dict[str, int]) -> None:
        lines = "".join(f"{name},{mark}\n" for name, mark in marks.items())
        (highwater.directory / "marks.csv").write_text(f"sequence,at_least\n{lines}")
        node.run("sequence import marks.csv")

    with node.running_alone(f"--data-dir rows {options}"), connect(MYSQL_ADDRESS, Mysql) as mysql:
        import_marks(ROW_MARKS)
        node.run("sequence retire separated", "sequence retire retired")
        mysql.call(update("invoices", "shop = 'Acme'", 5))
        mysql.call(update("invoices", "shop_id = 7", 2))
    rows: list[dict[str, Any]] = [{"update": update(table, row), "id": next_id} for table, row, next_id in ROWS]
    shutil.copytree(highwater.directory / "rows", highwater.directory / "rows-copy")
    with node.running_alone(f"--data-dir rows-copy {options}"), connect(MYSQL_ADDRESS, Mysql) as mysql:
        import_marks(FALLBACK_MARKS)
        for row in rows:
            if "keyahead" in row["update"]:
                # The row has a name conflict, because its own sequence is behind the sequence `keyahead`.
                assert mysql.call(row["update"]).startswith("error 1103")
                node.run("sequence advance invoices:keyahead 55")
            reply = mysql.call(row["update"])
            assert reply["insert id"] == row["id"] if row["id"] else reply.startswith("error 1146"), (row, reply)
    return rows


def write_grant_log(highwater: Highwater) -> None:
    """Writes a grant log up to id 1100, and three directories of its node.

    `intact` has all grants. `rolled-back` and `rolled-back.backup` end at id 100. `halted` has detected that.
    """
    node, directory = Cluster(highwater), highwater.directory
    with node.running_alone("--data-dir intact --grant-log grants"):
        node.run("sequence create photos", "lease photos 100", "backup rolled-back.backup")
    for copy in ("rolled-back", "halted"):
        shutil.copytree(directory / "intact", directory / copy)
    with node.running_alone("--data-dir intact --grant-log grants"):
        node.run("lease photos 400", "lease photos 600 --key k", "lease photos 600 --key k")
    assert all({"cluster", "term", "checksum"} <= json.loads(line).keys() for line in highwater.read("grants").splitlines())
    with highwater.spawn(f"serve {SINGLE} --data-dir halted --grant-log grants", "halted.log"):
        wait_until("the node detects the rollback", (directory / "halted/history-conflict").exists)


def write_reset_cluster(highwater: Highwater, archive: Path) -> dict[str, Any]:
    """Resets three nodes, and restores in place. Node 1 has the restore, node 2 has joined, and node 3 has not started."""
    cluster = Cluster(highwater)
    with cluster.running("", "", "--grant-log grants"):
        cluster.write_all_kinds("old", None)
        cluster.run("sequence create old-js --time js", "lease old-js", "backup old.backup")
        cluster.run("sequence create late", f"lease late 50 --url {URLS[2]}")
        wait_until("the grant is logged", lambda: '"late"' in highwater.read("grants"))
        old = cluster.state()
    for node in NODES:
        highwater.json(f"reset --data-dir node-{node}")
    highwater.json("restore old.backup --data-dir node-1 --advance-suggested --floors grants --old-cluster-is-stopped --yes")
    with cluster.running("", ""):
        wait_until("node 2 has joined", lambda: len(cluster.members("id")) == 2)
        state = cluster.state() | {"members": cluster.members("id")}
    write_archive(archive, highwater.directory, "node-?", "cluster.toml")
    with cluster.running("", "", ""):
        return state | {"old": old, "created": cluster.create(["unknown", "late", "old-retired"])}


def write_margins(highwater: Highwater) -> dict[str, Any]:
    """Writes the list, the directory and the backup of an import with a margin. Only `used` has granted ids."""
    node = Cluster(highwater)
    counters = "sequence,at_least,start,increment\nunused,5000,1,1\nused,70,1,1\nstepped,23,3,10\n"
    (highwater.directory / "counters.csv").write_text(counters)
    with node.running_alone("--data-dir margins"):
        node.run("sequence import --margin 1000 counters.csv", "lease used 30", "backup margins.backup")
        return node.state() | {"check": highwater.json("sequence check --margin counters.csv")}


def write_exports(highwater: Highwater) -> dict[str, Any]:
    """Writes an export of every kind of sequence, and one of a move. Returns the state of a node that imports both."""
    node = Cluster(highwater)
    with node.running_alone("--data-dir exported"):
        node.write_all_kinds("all", None)
        node.write_level_2("all", None)
        node.run("sequence create all-js --time js", "sequence create all-custom --time 1420070400000:20 --increment 3")
        node.run("lease all-js 3", "lease all-custom 2", "sequence create public.all-cached --start 5000")
        (highwater.directory / "export.json").write_text(highwater.run("sequence export").stdout)
        node.run("sequence create moved --start 3 --increment 10", "lease moved 4", "sequence retire moved")
        node.run("sequence create moved-unused --start 7", "sequence create moved-js --time js", "lease moved-js")
        node.run("sequence retire moved-unused", "sequence retire moved-js")
        moved = highwater.run("sequence export moved moved-unused moved-js --move").stdout
        # A moved counter is an ordinary line of a list.
        assert [entry["sequence"] for entry in json.loads(moved) if "highwater_state" in entry] == ["moved-js"]
        (highwater.directory / "moved.json").write_text(moved)
    with node.running_alone("--data-dir imported"):
        node.run("sequence import export.json", "sequence import moved.json")
        return node.state()


def write_waiting_restore(highwater: Highwater, archive: Path) -> None:
    """Writes three restores for the first of three hosts. The next id of `photos` is 1101 in each.

    `unstarted` has never run. `node-1` was killed while it waited for a majority. `outdated` has found that another
    restore of its backup began to grant first. `node-2` was reset, so it can join.
    """
    cluster = Cluster(highwater)
    directory = highwater.directory
    with cluster.running("", "", ""):
        cluster.run("sequence create photos", "lease photos 100", "backup old.backup")
    for node in NODES:
        highwater.json(f"reset --data-dir node-{node}")
    restore = "restore old.backup --advance-by 1000 --old-cluster-is-stopped"
    for name in ("unstarted", "node-1", "outdated"):
        highwater.json(f"{restore} --data-dir {name} {SINGLE}")
    serve = "serve --cluster cluster.toml --node 1 --data-dir"
    with highwater.spawn(f"{serve} node-1", "node-1.log"):
        wait_until("the node waits for a majority", lambda: "needs a majority" in highwater.read("node-1.log"))
    rival = "--data-dir rival --listen 127.0.0.1:21002 --peer-listen 127.0.0.1:21102"
    highwater.json(f"{restore} {rival}")
    with highwater.spawn(f"serve {rival}", "rival.log"):
        highwater.wait_until_ready(URLS[1])
        assert highwater.run(f"{serve} outdated").returncode == 1
    # The magic ends with the format version. After a checksum follows the variant: 3 is Restored, and 4 is Outdated.
    for name, variant in [("unstarted", 3), ("node-1", 3), ("outdated", 4)]:
        bootstrap = (directory / name / "bootstrap").read_bytes()
        assert bootstrap.startswith(b"HWboots\1") and bootstrap[12] == variant
    write_archive(archive, directory, "unstarted", "node-1", "outdated", "node-2", "cluster.toml")


def write_all_levels(cluster: Cluster, prefix: str) -> None:
    cluster.write_all_kinds(prefix, "admin.token")
    cluster.write_level_2(prefix, "admin.token")
    cluster.write_tokens(prefix)
    cluster.write_level_3(prefix)
    cluster.write_level_4(prefix)
    cluster.write_level_5(prefix)
    cluster.purge(prefix)


def check_placement(directory: Path) -> None:
    """Fails unless each group of names is stored where its prefix says."""
    for node, version in zip(NODES, (6, 7, 7)):
        data = directory / f"node-{node}"
        (snapshot,) = (path.read_bytes() for path in (data / "snapshots").iterdir())
        sled, journal = (data / "sled/db").read_bytes(), (data / "superblock").read_bytes()
        assert snapshot.startswith(b"HWsnap\0" + bytes([version]))
        assert b"v6-rule:1" in snapshot and (b"v7-day:0" in snapshot) == (version == 7)
        assert b"tail-rule:1" in sled and b"tail-" not in snapshot
        assert b"journal-cached" in journal and b"journal-rule:1" in journal and b"journal-" not in sled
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
        expected["rows"] = write_counter_rows(Highwater(binary, directory))
        write_grant_log(Highwater(binary, directory))
        expected["margins"] = write_margins(Highwater(binary, directory))
        expected["exports"] = write_exports(Highwater(binary, directory))
        (directory / "waiting").mkdir()
        write_waiting_restore(Highwater(binary, directory / "waiting"), output / "waiting-restore.tar.xz")
        (directory / "in-place").mkdir()
        expected["reset"] = write_reset_cluster(Highwater(binary, directory / "in-place"), output / "reset.tar.xz")
        (directory / "shards").mkdir()
        write_shards(Highwater(binary, directory / "shards"))
        write_archive(output / "shards.tar.xz", directory / "shards", "node", "admin.token", "*.sql", "*.json")
        (directory / "expected.json").write_text(json.dumps(expected, indent=1))
        write_archive(output / "counter-rows.tar.xz", directory, "rows")
        write_archive(output / "margins.tar.xz", directory, "margins", "counters.csv")
        write_archive(output / "exports.tar.xz", directory, "export.json", "moved.json")
        write_archive(output / "grant-log.tar.xz", directory, "grants", "intact", "rolled-back", "halted")
        write_archive(output / "data-dirs.tar.xz", directory, "node-?", "cluster.toml")
        write_archive(output / "single-node.tar.xz", directory, "single", "pending", "initialized")
        write_archive(output / "files.tar.xz", directory, "*.backup", "*.token", "history.ndjson", "expected.json")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
