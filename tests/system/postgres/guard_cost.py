"""Measures the cost of a shard's guard and of its bands, for docs/reference/benchmarks.md.

Usage: target/tools/python/bin/python3 tests/system/postgres/guard_cost.py BINARY
"""

import itertools
import os
import statistics
import sys
from decimal import ROUND_HALF_UP, Context
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
TABLES = 1_500
ROUNDS = 15
REPEATS = 40
NUMBERS = itertools.count(1)
# The page rounds every figure in this way, and the tests of bench/ check its ratios.
FIGURES = Context(prec=2, rounding=ROUND_HALF_UP)
NEW_TABLES = """
    CREATE TABLE banded (id bigserial PRIMARY KEY);
    CREATE TABLE marked (id bigserial PRIMARY KEY); COMMENT ON TABLE marked IS 'highwater: local';
    CREATE TABLE checked (id bigserial PRIMARY KEY CHECK (id > 0))"""
# Each run replaces {} with a new number.
STATEMENTS = {
    "`CREATE TEMP TABLE`": "CREATE TEMP TABLE wanted (photo bigint) ON COMMIT DROP",
    "`ALTER TABLE`": "ALTER TABLE photos ALTER title SET DEFAULT ''",
    "`INSERT` into a new table with a band": "INSERT INTO banded DEFAULT VALUES",
    "`INSERT` into a new table that is marked as local": "INSERT INTO marked DEFAULT VALUES",
    "`INSERT` into a new table whose key has a `CHECK`": "INSERT INTO checked DEFAULT VALUES",
    "`CREATE TABLE` with a `bigserial` key": "CREATE TABLE albums{} (id bigserial PRIMARY KEY, year integer)",
}


def cpu_ms(connection: Any, statement: str) -> float:
    """Returns the CPU time that the server's process needs for one run of a statement."""
    counters = Path(f"/proc/{connection.info.backend_pid}/schedstat")
    before_ns = int(counters.read_text().split()[0])
    for _ in range(REPEATS):
        connection.execute(statement.format(next(NUMBERS)), prepare=False)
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
    # The session that creates a table is exempt from its band.
    for name in "plain", "shard1":
        with server.connect(database=name) as migrator:
            migrator.execute(f"{NEW_TABLES}; ANALYZE")

    print(f"PostgreSQL {plain.info.parameter_status('server_version')}, {TABLES:,} tables, ms of CPU")
    for name, statement in STATEMENTS.items():
        rounds = [(cpu_ms(plain, statement), cpu_ms(shard, statement)) for _ in range(ROUNDS)]
        without, guarded = (FIGURES.create_decimal(statistics.median(times)) for times in zip(*rounds))
        print(f"| {name} | {without} | {guarded} | {FIGURES.divide(guarded, without)} |")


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
