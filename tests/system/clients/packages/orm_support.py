"""Helpers for the tests of the Django and SQLAlchemy integrations."""

import asyncio
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

from nodes import Case


def class_scope(cls):
    """Returns a case whose cleanup runs after the last test of `cls`."""
    scope = Case()
    cls.addClassCleanup(scope.doCleanups)
    return scope


@asynccontextmanager
async def proxy_on_event_loop(url):
    """Yields the URL of a proxy for `url`. It runs on this event loop, so a client that blocks the loop times out."""
    node = urlsplit(url)
    connections = []

    async def copy(reader, writer):
        with suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)
        writer.close()

    async def forward(client_reader, client_writer):
        node_reader, node_writer = await asyncio.open_connection(node.hostname, node.port)
        connections.append((asyncio.current_task(), client_writer))
        await asyncio.gather(copy(client_reader, node_writer), copy(node_reader, client_writer))

    async with await asyncio.start_server(forward, "127.0.0.1", 0) as server:
        try:
            yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            for task, writer in connections:
                writer.close()
                await task
