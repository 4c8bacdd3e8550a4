"""Leases from the new sequence `photos` with SQLAlchemy. The argument is the URL."""

import asyncio
import sys

import asyncpg
from sqlalchemy import Connection, Sequence, create_engine, func, select
from sqlalchemy.ext.asyncio import create_async_engine

URL = sys.argv[1]
PHOTOS = Sequence("photos")


def lease_four(connection: Connection) -> list[int]:
    ids = [connection.scalar(PHOTOS), connection.scalar(select(PHOTOS.next_value()))]
    series = select(func.nextval("photos")).select_from(func.generate_series(1, 2))
    return ids + list(connection.scalars(series))


async def lease_with_asyncpg() -> list[int]:
    # SQLAlchemy would pass the URL's TLS options as keywords, which asyncpg does not accept.
    engine = create_async_engine("postgresql+asyncpg://", async_creator=lambda: asyncpg.connect(URL), pool_pre_ping=True)
    ids = []
    for _ in range(2):
        async with engine.begin() as connection:
            ids += await connection.run_sync(lease_four)
    await engine.dispose()
    return ids


def lease_with(driver: str) -> list[int]:
    engine = create_engine(URL.replace("postgresql", f"postgresql+{driver}", 1), pool_pre_ping=True)
    ids = []
    for _ in range(2):
        with engine.begin() as connection:
            ids += lease_four(connection)
    engine.dispose()
    return ids


leased = lease_with("psycopg") + lease_with("psycopg2") + asyncio.run(lease_with_asyncpg())
assert leased == list(range(1, 25)), leased
print("ok")
