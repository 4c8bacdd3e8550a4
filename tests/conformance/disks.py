"""Slow and hung disks for the nodes, through the fault library of the chaos tests."""

import subprocess
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2] / "crates/harness/src/faults.c"


class Disks:
    """The disks of all nodes that run under `wrapper`."""

    def __init__(self, directory):
        library = directory / "faults.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SOURCE], check=True)
        self.control = directory / "fault"
        self.hit = directory / "fault.hit"
        self.wrapper = ["env", f"LD_PRELOAD={library}", f"FAULTS_CONTROL={self.control}"]

    def delay(self, path, ms):
        """Delays each fsync below `path`. With 0, the fsync hangs until `repair`."""
        self.control.write_text(f"fsync,fdatasync {path} 1 0 {ms}\n")

    def repair(self):
        self.control.unlink(missing_ok=True)
        self.hit.unlink(missing_ok=True)
