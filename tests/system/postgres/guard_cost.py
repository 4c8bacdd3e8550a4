"""Measures the cost of a shard's guard, for docs/reference/benchmarks.md.

Usage: target/tools/python/bin/python3 tests/system/postgres/guard_cost.py BINARY
"""

import os
import statistics
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
TABLES = 1_500
ROUNDS = 15
REPEATS = 40
STATEMENTS = {
    "CREATE TEMP TABLE": "CREATE TEMP TABLE wanted (photo bigint) ON COMMIT DROP",
    "ALTER TABLE": "ALTER TABLE photos ALTER title SET DEFAULT ''",
}


def cpu_ms(connection: Any, statement: str) -> float:
    """Returns the CPU time that the server's process needs for one run of a statement."""
    counters = Path(f"/proc/{connection.info.backend_pid}/schedstat")
    before_ns = int(counters.read_text().split()[0])
    for _ in range(REPEATS):
        connection.execute(statement, prepare=False)
    return (int(counters.read_text().split()[0]) - before_ns) / REPEATS / 1e6


def measure(case: Any) -> None:
    """Prints a row for each statement. The second shard exists so that the first has a band."""
    from postgres import Postgres
    from shards import ListeningCluster

    server = Postgres(case)
    for name in "plain", "shard1", "shard2":
        server.run(f"CREATE DATABASE {name}")
    plain, shard, other = (server.connect(database=name) for name in ("plain", "shard1", "shard2"))
    for connection in plain, shard, other:
        case.addCleanup(connection.close)
        connection.execute("CREATE TABLE photos (id bigserial PRIMARY KEY, title text)")
    ListeningCluster(case, size=1).convert(server.address(database="shard1"), server.address(database="shard2"))
    for number in range(1, TABLES):
        plain.execute(f"CREATE TABLE photos{number} (LIKE photos INCLUDING DEFAULTS)")
        shard.execute(f"CREATE TABLE photos{number} (LIKE photos INCLUDING DEFAULTS)")

    print(f"PostgreSQL {plain.info.parameter_status('server_version')}, {TABLES:,} tables, ms of CPU")
    for name, statement in STATEMENTS.items():
        rounds = [(cpu_ms(plain, statement), cpu_ms(shard, statement)) for _ in range(ROUNDS)]
        without, guarded = (round(statistics.median(times), 2) for times in zip(*rounds))
        print(f"| `{name}` | {without:.2f} | {guarded:.2f} | {guarded / without:.1f} |")


def main() -> None:
    os.environ["HIGHWATER_TEST_PROGRAM"] = str(Path(sys.argv[1]).resolve())
    sys.path += [str(ROOT / each) for each in ("clients/python", "tests/system/clients/packages")]
    from nodes import Case

    case = Case()
    try:
        measure(case)
    finally:
        case.doCleanups()


if __name__ == "__main__":
    main()
