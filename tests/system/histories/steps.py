"""The steps that lease from a sequence or change it, through each interface.

A step raises `Refused` if the cluster rejects it. No step passes a flag that accepts the risk of a repeat.
"""

from __future__ import annotations

from random import Random
from typing import Any

from deployment import DAILY_PREFIX, Deployment, flags, settings_of
from node import Refused

# A purge needs a later name that stays active.
TODAY = f"{DAILY_PREFIX}20240131"
INCREMENTS = (1, 1, 2, 7, 50, 50, 50)
COUNTS = (1, 1, 2, 3, 20, 100)
SQL_OPTIONS = {"start": "START WITH", "increment": "INCREMENT BY", "max_value": "MAXVALUE", "cache": "CACHE"}


def near_mark(site: Deployment, random: Random, name: str) -> int:
    """Draws a value that is close enough to the mark for blocks to overlap, and usually above it."""
    sequence = site.sequences.get(name, {})
    position = max(site.mark(name), int(sequence.get("start", 1)) - 1)
    value = position + random.choice([0, 1, random.randint(-60, 60), random.randint(1, 120), random.randint(1, 5000)])
    # A value just below the maximum leaves no value to round up to.
    if sequence and value > int(sequence["max_value"]):
        value = int(sequence["max_value"]) - random.randint(0, 10)
    return max(1, value)


def draw_settings(site: Deployment, random: Random, name: str) -> dict[str, Any]:
    """Draws some settings. For a retired sequence, they often change only a few of the old ones."""
    near = near_mark(site, random, name)
    choices = {
        "start": (0.4, [0, 1, 1000, near]),
        "increment": (0.7, INCREMENTS),
        "max_value": (0.3, [near + random.randint(1000, 3000), 2**31 - 1, 2**31 - 1, 2**63 - 1]),
        "cache": (0.25, [2, 10, 1000]),
        "max_lease": (0.1, [20, 1000]),
    }
    settings = {
        key: random.choice(values) for key, (probability, values) in choices.items() if random.random() < probability
    }
    if site.state(name) == "retired" and random.random() < 0.7:
        return {**settings_of(site.sequences[name]), **settings}
    if random.random() < 0.08:
        return {"increment": random.choice(INCREMENTS), "time": random.choice(["js", "snowflake"])}
    return settings


def sql_options(settings: dict[str, Any]) -> str:
    return "".join(f" {option} {settings[key]}" for key, option in SQL_OPTIONS.items() if settings.get(key))


def lease(site: Deployment, random: Random, name: str) -> None:
    first, last = site.node.cli("lease", name, random.choice(COUNTS)).split()
    site.receive(name, int(first), int(last))


def keyed_lease(site: Deployment, random: Random, name: str) -> None:
    # With so few keys, many requests are retries.
    count = random.choice([1, 3, 20])
    key = f"key-{count}"
    # A retry can also follow its lease directly, as after a lost response.
    for _ in range(random.choice([1, 2])):
        try:
            grant = site.node.http("POST", f"/v1/sequences/{name}/leases", {"count": count}, key)
        except Refused:
            site.oracle.is_replay(name, key, None)
            raise
        granted = (int(grant["first"]), int(grant["last"]))
        if not site.oracle.is_replay(name, key, granted):
            site.receive(name, *granted)


def redis_lease(site: Deployment, random: Random, name: str) -> None:
    count = random.choice(COUNTS) if site.block_sizes.get(name) == 1 else 1
    last = site.node.redis(f"INCR {name}" if count == 1 else f"INCRBY {name} {count}")
    site.receive(name, last - count + 1, last)


def mysql_lease(site: Deployment, random: Random, name: str) -> None:
    count = random.choice(COUNTS) if site.block_sizes.get(name) == 1 else 1
    table, _, key = name.partition(":")
    row = f" WHERE created = {key}" if key else ""
    # Each statement returns the first or the last of its ids.
    statement, ids_below, ids_above = random.choice(
        [
            (f"SELECT NEXTVAL(`{name}`)", 0, 0),
            (f"REPLACE INTO `{name}` (stub) VALUES ('a')", 0, 0),
            (f"SELECT NEXT {count} VALUES FROM `{name}`", 0, count - 1),
            (f"UPDATE `{table}` SET id = LAST_INSERT_ID(id + {count}){row}", count - 1, 0),
        ]
    )
    value = site.node.mysql(statement)
    site.receive(name, value - ids_below, value + ids_above)


def postgres_lease(site: Deployment, random: Random, name: str) -> None:
    rows = random.choice(["", " FROM generate_series(1, 3)"])
    for value in site.node.postgres(f"""SELECT nextval('"{name}"'){rows}"""):
        site.receive(name, value, value)


def create(site: Deployment, random: Random, name: str) -> None:
    settings = draw_settings(site, random, name)
    site.request_increment(name, settings.get("increment"))
    if random.random() < 0.7:
        site.node.cli("sequence", "create", name, *flags(settings))
    else:
        site.node.http("PUT", f"/v1/sequences/{name}", settings)


def mysql_create(site: Deployment, random: Random, name: str) -> None:
    settings = draw_settings(site, random, name)
    if random.random() < 0.7:
        # In SQL, a statement without an increment asks for 1.
        site.request_increment(name, settings.get("increment", 1))
        site.node.mysql(f"CREATE SEQUENCE `{name}`{sql_options(settings)}")
    else:
        site.request_increment(name, 1)
        columns = "id bigint NOT NULL AUTO_INCREMENT PRIMARY KEY, stub char(1)"
        site.node.mysql(f"CREATE TABLE `{name}` ({columns}) AUTO_INCREMENT={settings.get('start') or 1}")


def postgres_create(site: Deployment, random: Random, name: str) -> None:
    condition = random.choice(["", "", "", "IF NOT EXISTS "])
    settings = draw_settings(site, random, name)
    site.request_increment(name, settings.get("increment", 1))
    site.node.postgres(f'CREATE SEQUENCE {condition}"{name}"{sql_options(settings)}')


def retire(site: Deployment, random: Random, name: str) -> None:
    site.node.cli("sequence", "retire", name)


def mysql_drop(site: Deployment, random: Random, name: str) -> None:
    site.node.mysql(f"DROP SEQUENCE `{name}`")


def postgres_drop(site: Deployment, random: Random, name: str) -> None:
    site.node.postgres(f'DROP SEQUENCE "{name}"')


def draw_alteration(site: Deployment, random: Random, name: str) -> dict[str, Any]:
    # A maximum just above the mark lets later steps exhaust the sequence.
    maximums = [near_mark(site, random, name) + random.randint(0, 300), 2**31 - 1, 2**53 - 1]
    return random.choice([{"max_value": random.choice(maximums)}, {"cache": random.choice([2, 10, 1000])}])


def alter(site: Deployment, random: Random, name: str) -> None:
    others = [{"cache": 0}, {"max_lease": 1000}, {"time": "js", "cache": 0, "column": "js"}]
    settings = draw_alteration(site, random, name) if random.random() < 0.7 else random.choice(others)
    site.node.cli("sequence", "alter", name, *flags(settings))


def widen(site: Deployment, random: Random, name: str) -> None:
    site.node.cli("sequence", "alter", name, "--column=bigint", "--allow-string-ids")


def mysql_alter(site: Deployment, random: Random, name: str) -> None:
    site.node.mysql(f"ALTER SEQUENCE `{name}`{sql_options(draw_alteration(site, random, name))}")


def postgres_alter(site: Deployment, random: Random, name: str) -> None:
    site.node.postgres(f'ALTER SEQUENCE "{name}"{sql_options(draw_alteration(site, random, name))}')


def advance(site: Deployment, random: Random, name: str) -> None:
    mark = near_mark(site, random, name)
    site.node.cli("sequence", "advance", name, mark)
    site.declare(name, mark)


def redis_set(site: Deployment, random: Random, name: str) -> None:
    mark = near_mark(site, random, name)
    command = random.choice(["SET", "SETNX"]) if site.state(name) == "missing" else "SET"
    if not site.node.redis(f"{command} {name} {mark}"):
        raise Refused
    site.declare(name, mark)


def mysql_setval(site: Deployment, random: Random, name: str) -> None:
    value = near_mark(site, random, name)
    is_used = random.random() < 0.7
    if site.node.mysql(f"SELECT SETVAL(`{name}`, {value}, {is_used})") is None:
        raise Refused
    record_setval(site, name, value, is_used=is_used)


def postgres_setval(site: Deployment, random: Random, name: str) -> None:
    value = near_mark(site, random, name)
    is_used = random.random() < 0.7
    site.node.postgres(f"""SELECT setval('"{name}"', {value}, {is_used})""")
    record_setval(site, name, value, is_used=is_used)


def record_setval(site: Deployment, name: str, value: int, *, is_used: bool) -> None:
    if not is_used:
        site.oracle.choose_next(name, value)
    site.declare(name, value if is_used else value - 1)


def import_list(site: Deployment, random: Random, name: str) -> None:
    mark = near_mark(site, random, name)
    has_settings = site.state(name) == "missing" or random.random() < 0.2
    settings = draw_settings(site, random, name) if has_settings else {}
    site.request_increment(name, settings.get("increment"))
    row = {"sequence": name, "at_least": mark, **settings}
    header = ",".join(row).replace("time", "time_layout")
    import_file(site, name, mark, site.node.write("marks.csv", f"{header}\n{','.join(map(str, row.values()))}\n"))


def import_dump(site: Deployment, random: Random, name: str) -> None:
    mark = near_mark(site, random, name)
    increment = site.block_sizes.get(name) or random.choice(INCREMENTS)
    postgres = (
        "-- PostgreSQL database dump\n"
        f'CREATE SEQUENCE "{name}" START WITH 1 INCREMENT BY {increment} NO MINVALUE NO MAXVALUE CACHE 1;\n'
        f"""SELECT pg_catalog.setval('"{name}"', {mark}, true);\n"""
        "-- PostgreSQL database dump complete\n"
    )
    mysql = (
        "-- MySQL dump 10.13\n"
        f"CREATE TABLE `{name}` (`id` bigint NOT NULL AUTO_INCREMENT, PRIMARY KEY (`id`)) AUTO_INCREMENT={mark + 1};\n"
        "-- Dump completed\n"
    )
    dump = random.choice([postgres, postgres, mysql])
    site.request_increment(name, increment if dump == postgres else None)
    import_file(site, name, mark, site.node.write("dump.sql", dump))


def import_file(site: Deployment, name: str, mark: int, file: str) -> None:
    previous = site.mark(name)
    try:
        site.node.cli("sequence", "import", file)
    except Refused:
        # An import can fail and still raise the mark.
        site.observe()
        if site.mark(name) != previous:
            site.declare(name, mark)
        raise
    site.declare(name, mark)


def export(site: Deployment, random: Random, name: str) -> None:
    """Imports an export of this cluster, which may be from an earlier step."""
    if not (site.node.directory / "export.json").exists() or random.random() < 0.5:
        site.node.cli("sequence", "export", into="export.json")
    site.node.cli("sequence", "import", "export.json")


def purge(site: Deployment, random: Random, name: str) -> None:
    lease(site, random, TODAY)
    purge_through(site, name)


def purge_through(site: Deployment, name: str) -> None:
    next_day = int(name.removeprefix(DAILY_PREFIX)) + 1
    site.node.cli("sequence", "purge", "--prefix", DAILY_PREFIX, "--before", f"{DAILY_PREFIX}{next_day}", "--yes")
    site.purged.add(name)
