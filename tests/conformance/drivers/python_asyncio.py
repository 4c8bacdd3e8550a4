"""The driver of `highwater.aio.Client`."""

import asyncio
import json
import sys
from functools import partial

import highwater
import highwater.aio
from shared import describe_library_error, in_child, merge, send


class Driver:
    async def open(self, urls, sequence, deadline_ms, token_file, cluster_id, max_age_ms=None, reserve_ms=None):
        options = {"deadline": deadline_ms / 1000, "token_file": token_file, "cluster_id": cluster_id}
        self.client = highwater.aio.Client(urls, **options)
        max_age = None if max_age_ms is None else max_age_ms / 1000
        reserve = None if reserve_ms is None else reserve_ms / 1000
        self.name = sequence
        self.open_handle = partial(self.client.sequence, max_age=max_age, reserve=reserve)
        self.handle = self.open_handle(sequence)

    async def take(self, calls, batch, sequence=None):
        handle = self.open_handle(sequence) if sequence else self.handle
        ids = []
        try:
            for _ in range(calls):
                ids += [await handle.next_id()] if batch == 1 else await handle.next_ids(batch)
        except highwater.HighwaterError as error:
            return ids, describe_library_error(error)
        return ids, None

    async def next(self, calls, batch, callers, sequence=None):
        return merge(await asyncio.gather(*(self.take(calls, batch, sequence) for _ in range(callers))))

    async def fork(self, calls):
        return in_child(lambda: merge([asyncio.run(self.take(calls, 1))]))

    async def lease(self, count, key):
        grant = await self.client.lease(self.name, count, key=key)
        return {"first": str(grant.first), "last": str(grant.last)}

    async def advance(self, to):
        return {"changed": (await self.client.advance(self.name, int(to)))["changed"]}

    async def retire(self):
        await self.client.retire(self.name)

    async def discard(self):
        self.handle.discard()


async def main():
    driver = Driver()
    # The event loop keeps running between requests, so that refills make progress.
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        try:
            reply = await getattr(driver, request.pop("op"))(**request)
        except highwater.HighwaterError as error:
            reply = {"error": describe_library_error(error)}
        send(reply or {})


asyncio.run(main())
