"""Opens the asyncio client's TCP connections."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Sequence
from typing import Any

from ._loop import LoopTask


async def connect(host: str, port: int, timeout: float) -> socket.socket:
    """Like `socket.create_connection`: `timeout` applies to each address of the host, and not to the name lookup."""
    failure = OSError(f"{host} does not resolve to an address")
    for family, kind, protocol, _, address in await _resolve(host, port):
        try:
            return await _connect_socket(socket.socket(family, kind, protocol), address, timeout)
        except OSError as error:
            failure = error
    raise failure


async def _resolve(host: str, port: int) -> Sequence[tuple[int, int, int, str, Any]]:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    # An IP address needs no lookup, and so no thread.
    return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)


async def _connect_socket(sock: socket.socket, address: Any, timeout: float) -> socket.socket:
    """Returns the connected socket, or closes it."""
    sock.setblocking(False)
    task = LoopTask(lambda: asyncio.get_running_loop().sock_connect(sock, address))
    task.start("highwater-connect")
    try:
        await task.wait(timeout)
        if not task.done() or task.was_interrupted():
            raise TimeoutError("timed out")
        task.result()
    except BaseException:
        task.add_done_callback(lambda _: sock.close())  # the event loop watches the socket until then
        task.interrupt()
        raise
    return sock
