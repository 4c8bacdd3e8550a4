"""Takes ids with psycopg, asyncpg or redis-py. See failover.rs for the input and output.

Usage: failover.py psycopg|asyncpg URL
       failover.py redis-py CODE
"""

import asyncio
import re
import sys
from collections.abc import Awaitable, Callable

import asyncpg
import psycopg
import redis

ATTEMPTS = 200
QUERY = "SELECT nextval('ids')"
library, setting = sys.argv[1:]
Lease = Callable[[], Awaitable[int]]


async def connect_psycopg() -> Lease:
    connection = await psycopg.AsyncConnection.connect(setting, autocommit=True)

    async def lease() -> int:
        cursor = await asyncio.wait_for(connection.execute(QUERY), 6)
        return (await cursor.fetchone())[0]

    return lease


async def connect_asyncpg() -> Lease:
    global setting
    try:
        connection = await asyncpg.connect(setting, timeout=3, command_timeout=6)
    except TimeoutError:
        setting = re.sub(r"@([^,]+),([^/]+)", r"@\2,\1", setting)
        raise
    return lambda: connection.fetchval(QUERY)


async def connect_redis() -> Lease:
    names = {"redis": redis}
    exec(setting, names)
    return lambda: asyncio.to_thread(names["client"].incr, "ids")


async def main() -> None:
    connect = {"psycopg": connect_psycopg, "asyncpg": connect_asyncpg, "redis-py": connect_redis}[library]
    lease = None
    while line := await asyncio.to_thread(sys.stdin.readline):
        if line == "connect\n":
            lease = None
        for _ in range(ATTEMPTS):
            try:
                lease = lease or await connect()
                print(await lease(), flush=True)
                break
            except Exception as error:
                print(library, repr(error), file=sys.stderr)
                # redis-py replaces its connections by itself.
                if library != "redis-py":
                    lease = None
                await asyncio.sleep(0.1)
        else:
            sys.exit(1)


asyncio.run(main())
