"""Leases from the new sequence `photos` with asyncpg's pool. The argument is the URL."""

import asyncio
import sys

import asyncpg

SERIES = "SELECT nextval($1) FROM generate_series(1, $2)"


async def main(url: str) -> None:
    async with asyncpg.create_pool(url) as pool:
        leases = [pool.fetchval("SELECT nextval($1)", "photos") for _ in range(30)]
        assert sorted(await asyncio.gather(*leases)) == list(range(1, 31))
        assert [row["nextval"] for row in await pool.fetch(SERIES, "photos", 2)] == [31, 32]
        async with pool.acquire() as connection, connection.transaction():
            cursor = connection.cursor(SERIES, "photos", 120)
            assert [row[0] async for row in cursor] == list(range(33, 153))
            assert await connection.fetchval("SELECT currval($1::text)", "photos") == 152
        try:
            await pool.execute("DELETE FROM photos")
            raise AssertionError("the statement was accepted")
        except asyncpg.FeatureNotSupportedError:
            assert await pool.fetchval("SELECT nextval('photos')") == 153


asyncio.run(main(sys.argv[1]))
print("ok")
