"""The steps that affect the whole cluster: a backup, a kill, a restore and a move to a new cluster.

They follow the manual, whose precautions keep ids unique: see "Restore" in docs/reference/recovery.md, and "Exports" in
docs/reference/import.md.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from random import Random

from deployment import Change, Deployment, flags, is_active, settings_of
from node import Refused
from oracle import Violation
from steps import purge_through

BACKUP = "latest.backup"
# More than the leases and the cached windows of one history add to a mark.
SUFFICIENT_ADVANCE = "--advance-by=5000000"


def start_cluster(site: Deployment) -> None:
    site.node.cli("init", "--data-dir", site.node.data_dir)
    site.node.start()


def save_backup(site: Deployment) -> None:
    site.node.cli("backup", BACKUP, "--force")
    site.changes_since_backup.clear()


def save_first_backup(site: Deployment) -> None:
    """Backs up a new cluster, and deletes the old cluster's backup if the command keeps it."""
    try:
        save_backup(site)
    except Refused:
        (site.node.directory / BACKUP).unlink()
        save_backup(site)


def backup(site: Deployment, random: Random, name: str) -> None:
    save_backup(site)


def kill(site: Deployment, random: Random, name: str) -> None:
    site.node.trace.append("# The node is killed and restarted")
    site.node.kill()
    site.node.start()


def restore_with_disk(site: Deployment, random: Random, name: str) -> None:
    site.node.kill()
    restore(site, random, lacking=[])


def restore_without_disk(site: Deployment, random: Random, name: str) -> None:
    site.node.trace.append("# The disk is lost")
    site.node.kill()
    shutil.rmtree(site.node.directory / site.node.data_dir)
    restore(site, random, lacking=list(site.changes_since_backup))


def restore(site: Deployment, random: Random, lacking: list[Change]) -> None:
    """Resets and restores the stopped node, and redoes the changes that the backups lack."""
    node = site.node
    node.cli("reset", "--data-dir", node.data_dir, "--backup", into="disk.backup")

    allowance = random.choice([0, 1, 1000])
    floors = {name: f"--floor={name}={site.oracle.highest(name) + allowance}" for name in sorted(site.block_sizes)}
    needed = [floor for name, floor in floors.items() if name in site.needs_floor]
    chosen = random.choice([["--advance-suggested", *needed], [SUFFICIENT_ADVANCE, *needed], list(floors.values())])
    command = ["restore", BACKUP, "disk.backup", "--data-dir", node.data_dir, "--old-cluster-is-stopped"]
    try:
        node.cli(*command, *chosen)
    except Refused:
        try:
            node.cli(*command, SUFFICIENT_ADVANCE, *floors.values())
        except Refused:
            raise Violation("a sufficient restore was refused") from None

    node.start()
    site.oracle.forget_keys()
    site.is_restore_pending = True
    save_first_backup(site)
    # The new backup lacks these changes too.
    site.changes_since_backup = lacking
    for change in lacking:
        if change.name not in site.stopped:
            try:
                redo(site, random, change)
            except Refused:
                site.stopped.add(change.name)
    site.sequences = node.sequences()
    if random.random() < 0.5:
        finish_restore(site, random, "")


def redo(site: Deployment, random: Random, change: Change) -> None:
    node = site.node
    name = change.name
    if change.after is None:
        purge_through(site, name)
        return

    settings = settings_of(change.after)
    if not is_active(change.before):
        node.cli("sequence", "create", name, *flags(settings))
    elif altered := dict(sorted(settings.items() - settings_of(change.before).items())):
        node.cli("sequence", "alter", name, *flags(altered), "--allow-string-ids")

    if change.position is not None:
        if random.random() < 0.5:
            node.cli("sequence", "advance", name, change.position)
        else:
            node.cli("sequence", "import", node.write("redo.csv", f"sequence,at_least\n{name},{change.position}\n"))
    if not is_active(change.after):
        node.cli("sequence", "retire", name)


def finish_restore(site: Deployment, random: Random, name: str) -> None:
    site.node.cli("cluster", "finish-restore")
    site.is_restore_pending = False
    save_backup(site)


def move(site: Deployment, random: Random, name: str) -> None:
    """Replaces the cluster with a new one that imports its export. Returns to the old cluster if the import fails."""
    node = site.node
    node.cli("sequence", "export", into="moved.json")
    node.kill()
    old_dir = node.data_dir
    node.data_dir = f"data-{len(node.trace)}"
    start_cluster(site)
    try:
        node.cli("sequence", "import", "moved.json")
    except Refused:
        node.trace.append(f"# The new cluster is abandoned, and the node restarts from {old_dir}")
        node.kill()
        node.data_dir = old_dir
        node.start()
        raise

    # An export has no purged names.
    for purged in sorted(site.purged):
        site.stopped.add(purged)
        with suppress(Refused):
            purge_through(site, purged)
            site.stopped.remove(purged)
    site.oracle.forget_keys()
    site.is_restore_pending = False
    site.sequences = node.sequences()
    save_first_backup(site)
