"""Locates and runs the tools that scripts/test-system installs."""

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
RANGE_SIZES = ROOT / "tests/conformance/range_sizes.txt"
COMPAT = ROOT / "tests/compat"
TOOLS = ROOT / "target/tools"
MODULES = TOOLS / "node/node_modules"
TSC = MODULES / ".bin/tsc"
# Where the Debian package installs the pages that error messages name. Each client's package must state it.
INSTALLED_MANUAL = "/usr/share/doc/highwater"


def release_of(file):
    """Returns the numbers of the release that has this file in tests/compat. As text, 0.10.0 would precede 0.6.0."""
    return tuple(map(int, file.relative_to(COMPAT).parts[0].split(".")))


def release_files(pattern):
    """Returns the matching file of each release in tests/compat, from the oldest to the newest.

    With HIGHWATER_TEST_FEW_RELEASES, it returns only those two.
    """
    files = sorted(COMPAT.glob(f"*/{pattern}"), key=release_of)
    if "HIGHWATER_TEST_FEW_RELEASES" in os.environ:
        del files[1:-1]
    return files


def run(*command, **options):
    """Runs a command that must succeed, and returns its standard output and error."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
    assert done.returncode == 0, done.stdout
    return done.stdout
