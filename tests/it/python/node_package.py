"""Builds a private copy of the Node client, so that tests that run in parallel share no files."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
SOURCE = ROOT / "clients" / "node"
TOOLS = ROOT / "target" / "tools" / "node" / "node_modules"
TSC = TOOLS / ".bin" / "tsc"


def build(directory) -> Path:
    """Installs the built package as directory/node_modules/highwater-client, and returns that path."""
    package = Path(directory).resolve() / "node_modules" / "highwater-client"
    package.mkdir(parents=True)
    shutil.copy(SOURCE / "package.json", package)
    # The lint step checks the types, which takes most of the compiler's time.
    options = ["--noCheck", "--typeRoots", TOOLS / "@types", "--outDir", package / "dist"]
    done = subprocess.run([TSC, "--project", SOURCE, *options], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return package
