"""Builds a private copy of the Node client, so that tests that run in parallel share no files."""

import shutil
from pathlib import Path

from tools import MODULES, ROOT, TSC, run

SOURCE = ROOT / "clients" / "node"


def build(directory) -> Path:
    """Installs the built package as directory/node_modules/highwater-client, and returns that path."""
    package = Path(directory).resolve() / "node_modules" / "highwater-client"
    package.mkdir(parents=True)
    shutil.copy(SOURCE / "package.json", package)
    # The lint step checks the types, which takes most of the compiler's time.
    options = ["--noCheck", "--typeRoots", MODULES / "@types", "--outDir", package / "dist"]
    run(TSC, "--project", SOURCE, *options)
    return package
