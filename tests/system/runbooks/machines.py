"""Provides the machines of a history. Each is a root directory in memory, with an address on the loopback interface.

The machines share the namespaces of the history's first process, so the kernel removes them when that process exits.
"""

from __future__ import annotations

import itertools
import os
import shutil
import signal
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random

from disks import LIBRARY, compile_library
from service import Service
from topology import SCRATCH, run

ADDRESSES = [f"10.0.0.{number}" for number in range(1, 8)]
# Has a link to the root directory of each running machine, named after its address.
MACHINES = SCRATCH / "machines"
STAND_INS = Path(__file__).resolve().with_name("bin")
# A machine that is off does not even reject a connection.
FIREWALL = """table ip machines {
    set off { type ipv4_addr; }
    chain input { type filter hook input priority 0; ip daddr @off drop; }
}"""


class Machine:
    def __init__(self, root: Path, service: Service) -> None:
        self.root = root
        self.service = service
        self.data = root / "var/lib/highwater"

    def lose_disk(self) -> None:
        self.service.stop(signal.SIGKILL)
        shutil.rmtree(self.data)
        self.data.mkdir(0o700)

    def corrupt_disk(self, random: Random) -> None:
        self.service.stop(signal.SIGKILL)
        for file in filter(Path.is_file, (self.data / "sled").rglob("*")):
            file.write_bytes(random.randbytes(file.stat().st_size))


class Machines:
    def __init__(self, program: str, fsync_ms: int, variables: Sequence[str], before_start: Callable[[str], None]) -> None:
        if os.getpid() != 1 or run("ip", "-oneline", "address"):
            raise RuntimeError("a history needs new namespaces; start it with run.py")
        self.program = program
        self.fsync_ms = fsync_ms
        self.variables = variables
        self.before_start = before_start
        self.running: dict[str, Machine] = {}
        self.serial_numbers = itertools.count(1)
        run("mount", "-t", "tmpfs", "history", "/run")
        MACHINES.mkdir(parents=True)
        run("ip", "-batch", "-", lines=["link set lo up", *(f"address add {each}/32 dev lo" for each in ADDRESSES)])
        run("nft", "-f", "-", lines=[FIREWALL, f"add element ip machines off {{ {', '.join(ADDRESSES)} }}"])
        compile_library()

    def __getitem__(self, address: str) -> Machine:
        return self.running[address]

    def provide(self, address: str) -> None:
        """Gives the address to a new machine, on which nothing is installed."""
        self.turn_off(address)
        root = SCRATCH / f"{address}-{next(self.serial_numbers)}"
        self.build_root(root)
        variables = list(self.variables)
        if self.fsync_ms:
            shutil.copy(LIBRARY, root / "opt/faults.so")
            (root / "run/disk").write_text(f"fsync,fdatasync /var/ 1 0 {self.fsync_ms}\n")
            variables += ["LD_PRELOAD=/opt/faults.so", "FAULTS_CONTROL=/run/disk"]
        self.running[address] = Machine(root, Service(address, root, variables, self.before_start))
        (MACHINES / address).symlink_to(root)
        run("nft", f"delete element ip machines off {{ {address} }}")

    def turn_off(self, address: str) -> None:
        if machine := self.running.pop(address, None):
            run("nft", f"add element ip machines off {{ {address} }}")
            machine.service.stop(signal.SIGKILL)
            (MACHINES / address).unlink()

    def build_root(self, root: Path) -> None:
        for name in ("dev", "etc", "opt", "proc", "run", "tmp", "var"):
            (root / name).mkdir(parents=True)
        for shared in map(Path, ("/usr", "/bin", "/sbin", "/lib", "/lib64")):
            if shared.is_symlink():
                (root / shared.name).symlink_to(shared.readlink())
            elif shared.exists():
                (root / shared.name).mkdir()
                run("mount", "--bind", "--read-only", str(shared), str(root / shared.name))
        run("mount", "--rbind", "/dev", str(root / "dev"))
        run("mount", "--bind", "/proc", str(root / "proc"))
        run("mount", "-t", "tmpfs", "local", str(root / "usr/local"))
        shutil.copytree(STAND_INS, root / "usr/local/bin")
        (root / "opt/highwater").touch()
        run("mount", "--bind", "--read-only", self.program, str(root / "opt/highwater"))

    def check_slow_disks(self) -> None:
        if self.fsync_ms and not any(SCRATCH.glob("*/run/disk.hit")):
            raise RuntimeError("no fsync was delayed; slow disks need a dynamically linked binary")
