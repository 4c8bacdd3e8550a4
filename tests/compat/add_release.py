"""Adds a release to the compatibility tests: its stored data and SQL scripts in VERSION/, and its new lines in interface.txt.

    python3 tests/compat/add_release.py BINARY clients

It needs root and PostgreSQL. The binary must be that of the release, and the clients must be in its source tree. Each
line of interface.txt starts with the first release that listed it. A line changes only with a break in the changelog.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from list_interface import list_interface

COMPAT = Path(__file__).parent
INTERFACE = COMPAT / "interface.txt"
PRIVATE_NETWORK = ["unshare", "--net"]
# The scripts that users run. Only `highwater postgres` runs the others, so they may move.
SQL_SCRIPTS = [
    "clients/postgres/highwater.sql",
    "clients/postgres/stand_in.sql",
    "examples/migrate/*.sql",
    "examples/migrate/auto-increment.sh",
]


def add_facts(release: str, facts: set[str]) -> None:
    """Adds the facts that no earlier release has to interface.txt, which is sorted by fact."""
    first_releases = dict.fromkeys(facts, release)
    for line in INTERFACE.read_text().splitlines():
        earlier, _, fact = line.partition(" ")
        first_releases[fact] = earlier
    INTERFACE.write_text("".join(f"{first_releases[fact]} {fact}\n" for fact in sorted(first_releases)))


def copy_sql_scripts(source: Path, target: Path) -> None:
    """Copies the scripts with their paths in the source tree."""
    for pattern in SQL_SCRIPTS:
        for script in source.glob(pattern):
            copy = target / script.relative_to(source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(script, copy)


def main(binary: Path, clients: Path) -> None:
    release = subprocess.check_output([binary.resolve(), "--version"], text=True).split()[1]
    if (COMPAT / release).exists():
        sys.exit(f"{COMPAT / release} exists, and the files of a release are never regenerated")
    facts = list_interface(binary, clients)
    # A failure leaves no incomplete release behind.
    with tempfile.TemporaryDirectory() as scratch:
        archives = Path(scratch) / release
        archives.mkdir()
        subprocess.run([*PRIVATE_NETWORK, sys.executable, COMPAT / "write_fixtures.py", binary, archives], check=True)
        copy_sql_scripts(clients.resolve().parent, archives / "sql")
        shutil.move(archives, COMPAT / release)
    add_facts(release, facts)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*map(Path, sys.argv[1:]))
