"""Slows the nodes' fsyncs, with the library that `highwater chaos` preloads. Its source describes the control file."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from faults import Fault, SlowDisk, of_kind
from topology import SCRATCH, run

SOURCE = Path(__file__).resolve().parents[3] / "crates/harness/src/faults.c"
LIBRARY = SCRATCH / "faults.so"


def compile_library() -> None:
    run("cc", "-shared", "-fPIC", "-o", str(LIBRARY), str(SOURCE), "-ldl")


def control_file(node: int) -> Path:
    return SCRATCH / f"disk{node}"


def preload_variables(node: int) -> dict[str, str]:
    """Returns the environment variables that put a node's fsyncs under the trial's control."""
    return {"LD_PRELOAD": str(LIBRARY), "FAULTS_CONTROL": str(control_file(node))}


class Disks:
    def __init__(self) -> None:
        compile_library()
        # The duration of an fsync at each node that has a slow disk.
        self.fsync_ms: dict[int, int] = {}

    def apply(self, faults: Sequence[Fault]) -> None:
        """Replaces the active faults."""
        fsync_ms = {node: fault.fsync_ms for fault in of_kind(SlowDisk, faults) for node in fault.nodes}
        for node in self.fsync_ms.keys() - fsync_ms.keys():
            control_file(node).unlink()
            # Even an idle node calls fsync every second.
            if not control_file(node).with_suffix(".hit").exists():
                raise RuntimeError(f"no fsync of node {node} was delayed; slow disks need a dynamically linked binary")
        for node, milliseconds in fsync_ms.items() - self.fsync_ms.items():
            # A node must not read a part of the line.
            draft = control_file(node).with_suffix(".new")
            draft.write_text(f"fsync,fdatasync {SCRATCH} 1 0 {milliseconds}\n")
            draft.replace(control_file(node))
        self.fsync_ms = fsync_ms
