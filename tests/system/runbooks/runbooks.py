"""Follows each runbook once. The commands come from the manual, and only the steps that it gives as prose are coded here."""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

from machines import Machines
from manual import Manual
from workstation import PRODUCTION, Workstation

CLI = "~/production/cli"


def as_admin(command: str) -> str:
    """Adapts a command from a page about local nodes to the standard deployment."""
    return re.sub(r"^highwater ", f"{CLI} ", command)


class Runbooks:
    def __init__(self, manual: Manual, workstation: Workstation, machines: Machines) -> None:
        self.section = manual.section
        self.run = workstation.run
        self.shell = workstation.shell
        self.machines = machines

    def deploy(self, hosts: Sequence[str]) -> None:
        addresses = {"10.0.0.{1,2,3}": " ".join(hosts)}
        self.run(self.section("deploy.md", "Build the package and generate the configuration").commands(), addresses)
        self.install(hosts)
        for heading in ("Initialize and start the nodes", "Lease ids", "Connect applications"):
            self.run(self.section("deploy.md", heading).commands(), addresses)

    def install(self, hosts: Sequence[str]) -> None:
        for host in hosts:
            self.machines.provide(host)
        self.run(self.section("deploy.md", "Install the hosts").commands(), {"10.0.0.{1,2,3}": " ".join(hosts)})

    def restart(self, host: str) -> None:
        page = self.section("upgrade.md", "Rolling restart")
        addresses = {"127.0.0.1:7101": f"{host}:7101", "http://127.0.0.1:7101": f"https://{host}:7101"}
        self.run(map(as_admin, page.step(1).commands()), addresses)
        self.shell(f"ssh root@{host} {page.step(2).inline_command('systemctl')}")
        self.run(map(as_admin, page.step(3).commands()), addresses)

    def renew(self, host: str) -> None:
        self.run(self.section("deploy.md", "Renew the certificates").commands(), {"10.0.0.1": host})

    def stop_old_host(self, host: str) -> None:
        self.run(self.section("deploy.md", "Replace a host").step(1).commands(), {"10.0.0.3": host})

    def install_new_host(self, host: str, running: str) -> None:
        self.machines.provide(host)
        self.run(self.section("deploy.md", "Replace a host").step(2).commands(), {"10.0.0.3": host, "10.0.0.1": running})

    def start_new_host(self, host: str) -> None:
        self.run(self.section("deploy.md", "Replace a host").step(4).commands(), {"10.0.0.3": host})

    def start_new_host_at_another_address(self, old: str, new: str) -> None:
        page = self.section("deploy.md", "Replace a host")
        replace = page.inline_command(f"{CLI} member replace")
        (block,) = page.step(4).commands()
        block = block.replace("h=10.0.0.3", "h=10.0.0.6").replace(f"{CLI} wait", f"{replace} &&\n{CLI} wait")
        self.run([block], {"10.0.0.3": old, "10.0.0.6": new})

    def finish_replacements(self) -> None:
        self.run(self.section("deploy.md", "Replace a host").step(5).commands(), {})

    def grow(self, new: Sequence[str], running: str) -> None:
        for host in new:
            self.machines.provide(host)
        addresses = {"10.0.0.1": running, "10.0.0.4": new[0], "10.0.0.5": new[1], "10.0.0.{4,5}": " ".join(new)}
        self.run(self.section("deploy.md", "Grow to five hosts").commands(), addresses)

    def shrink(self, kept: Sequence[str], removed: Sequence[str]) -> None:
        addresses = {"10.0.0.1": kept[0], "10.0.0.2": kept[1], "10.0.0.3": kept[2], "10.0.0.{4,5}": " ".join(removed)}
        self.run(self.section("deploy.md", "Shrink to three hosts").commands(), addresses)

    def update_cluster_file(self, hosts: Sequence[str], former: Sequence[str] = ()) -> None:
        file = PRODUCTION / "cluster.toml"
        entries = re.split(r"(?=\[\[node\]\])", file.read_text())
        file.write_text("".join(entry for entry in entries if not any(f'"{host}:' in entry for host in former)))
        self.run(self.section("deploy.md", "Update the cluster file").commands(), {"10.0.0.{1,2,3,4,5}": " ".join(hosts)})
        if former:
            self.rebuild_archives(hosts[0], former)

    def rebuild_archives(self, current: str, former: Sequence[str]) -> None:
        for host in former:
            (PRODUCTION / f"{host}.tar").unlink()
        self.run(self.section("deploy.md", "Rebuild the archives").commands(), {"10.0.0.1": current})

    def move(self, old: str, new: str, running: str) -> None:
        addresses = {"127.0.0.1:7104": f"{old}:7101", "http://127.0.0.1:7105": f"https://{new}:7101"}
        for command in self.section("members.md", "Move a node").commands():
            if command.startswith("highwater serve"):
                self.start_on_another_machine(old, new, running)
            elif command.startswith("highwater"):
                self.run([as_admin(command)], addresses)
            else:
                self.shell(f"ssh root@{old} {shlex.quote(command.replace('data/4', '/var/lib/highwater'))}")

    def start_on_another_machine(self, old: str, new: str, running: str) -> None:
        """Replaces `highwater serve` with new addresses, which a standard host takes from its cluster file."""
        file = PRODUCTION / "cluster.toml"
        file.write_text(file.read_text().replace(f'"{old}:', f'"{new}:'))
        self.rebuild_archives(running, [old])
        self.install([new])
        shutil.copytree(self.machines[old].data, self.machines[new].data, dirs_exist_ok=True)
        self.machines.turn_off(old)
        self.shell(f"ssh root@{new} systemctl enable --now highwater")

    def demote(self, host: str) -> None:
        demote, _ = self.section("members.md", "Demote or promote a node").commands()
        self.run([as_admin(demote)], {"127.0.0.1:7102": f"{host}:7101"})

    def promote(self, host: str) -> None:
        _, promote = self.section("members.md", "Demote or promote a node").commands()
        self.run([as_admin(promote)], {"127.0.0.1:7102": f"{host}:7101"})

    def back_up(self, directory: Path) -> None:
        self.run(self.section("backup.md", "Take a backup").commands(), {}, directory)

    def restore(self, hosts: Sequence[str], first: str, directory: Path) -> None:
        """Restores on the host `first`, from the disks and from the backup in the directory."""
        addresses = {"10.0.0.{1,2,3}": " ".join(hosts), "10.0.0.1": first}
        self.run(self.section("backup.md", "Restore").commands(), addresses, directory)

    def finish_restore(self, size: int, directory: Path) -> None:
        commands = self.section("backup.md", "After the restore").commands()
        self.run((command.replace("--members 3", f"--members {size}") for command in commands), {}, directory)
