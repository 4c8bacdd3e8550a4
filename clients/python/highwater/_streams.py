"""The asyncio client's transport: HTTP/1.1 over asyncio streams."""

from __future__ import annotations

import asyncio
import http.client
import io
import os
import re
import time
from contextlib import suppress
from email.message import Message
from typing import Any, NamedTuple

from . import _constants
from ._addresses import Endpoint
from ._connect import connect
from ._credentials import TrustStore
from ._loop import LoopTask, stop_all
from ._protocol import Result, connect_failed, forked_while_connecting, parse_response, response_lost, timed_out
from ._runtime import Attempt

_STATUS_LINE = re.compile(rb"HTTP/1\.([01]) ([1-9]\d\d)\b")
_MALFORMED_RESPONSE = (EOFError, ValueError, asyncio.LimitOverrunError, http.client.HTTPException)


class StreamTransport:
    """Only its own event loop uses a connection, and each change to the pool is atomic, so the pool needs no lock."""

    def __init__(self, trust: TrustStore) -> None:
        self._trust = trust
        self._idle: set[_Connection] = set()

    async def send(self, attempt: Attempt) -> Result:
        connection = self._take_idle(attempt.node) or _Connection(attempt.node)
        # A separate task can be cancelled at the timeout without cancelling the caller.
        task = LoopTask(lambda: self._exchange(connection, attempt))
        task.start("highwater-request")
        try:
            await task.wait(attempt.timeout)
            if task.done() and not task.was_interrupted():
                return task.result()
            if connection.was_opened:
                return timed_out(attempt.node)
            return connect_failed(attempt.node, TimeoutError("timed out"))
        finally:
            task.interrupt()

    async def close_idle(self) -> None:
        idle, self._idle = self._idle, set()
        await stop_all(connection.watchdog for connection in idle.copy())

    def after_fork(self) -> None:
        self._idle = set()

    async def _exchange(self, connection: _Connection, attempt: Attempt) -> Result:
        connection.expires = time.monotonic() + attempt.timeout + _constants.IDLE_SECONDS_MAX
        is_pooled = False
        try:
            if not connection.was_opened:
                await connection.open(self._trust, attempt.connect_timeout)
            if connection.pid != os.getpid():
                return forked_while_connecting(attempt.node)
            response = await connection.exchange(attempt)
            if response.keeps_alive and len(self._idle) < _constants.IDLE_CONNECTIONS_MAX:
                connection.expires = time.monotonic() + _constants.IDLE_SECONDS_MAX
                self._idle.add(connection)
                is_pooled = True
            return parse_response(attempt.node, response.status, response.headers, response.content)
        except OSError as error:
            return (response_lost if connection.was_opened else connect_failed)(attempt.node, error)
        except _MALFORMED_RESPONSE as error:
            if not connection.was_opened:
                raise
            return response_lost(attempt.node, error)
        finally:
            if not is_pooled:
                connection.close()

    def _take_idle(self, node: str) -> _Connection | None:
        """Returns an idle connection to the node. Calls stay with one node, so this loop's others are closed."""
        loop = asyncio.get_running_loop()
        for connection in self._idle.copy():
            if connection.watchdog.loop is loop:
                self._idle.discard(connection)
                if connection.node == node and connection.is_usable():
                    return connection
                connection.close()
            elif connection.watchdog.has_ended():
                self._idle.discard(connection)
        return None


class _HttpResponse(NamedTuple):
    status: int
    headers: Message
    content: bytes
    keeps_alive: bool


class _Connection(asyncio.Protocol):
    """Feeds a `StreamReader`. It has no `StreamWriter`, whose finalizer can raise once the event loop is closed."""

    def __init__(self, node: str) -> None:
        self.node = node
        self.pid = os.getpid()
        self.was_opened = False
        self.expires = 0.0
        #: Closes the connection when it expires, or when `asyncio.run` cancels the remaining tasks.
        self.watchdog = LoopTask(self._wait_until_expired)
        self._endpoint = Endpoint.of(node)
        self._reader = asyncio.StreamReader()
        self._transport: asyncio.Transport | None = None

    async def open(self, trust: TrustStore, timeout: float) -> None:
        host, port, uses_tls, _ = self._endpoint
        tls: dict[str, Any] = {}
        if uses_tls:
            tls = {"ssl": trust.context(), "server_hostname": host, "ssl_handshake_timeout": timeout}
        sock = await connect(host, port, timeout)
        self._transport, _ = await self.watchdog.loop.create_connection(lambda: self, sock=sock, **tls)
        self._reader.set_transport(self._transport)
        self.was_opened = True
        self.watchdog.add_done_callback(lambda _: self.close())
        self.watchdog.start("highwater-connection")

    def data_received(self, data: bytes) -> None:
        self._reader.feed_data(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._reader.feed_eof()
        self.watchdog.interrupt()

    def is_usable(self) -> bool:
        return self._transport is not None and not self._transport.is_closing() and time.monotonic() < self.expires

    def close(self) -> None:
        transport, self._transport = self._transport, None
        # A child shares the parent's epoll instance, so closing a transport there would unregister it for both.
        if transport is not None and self.pid == os.getpid():
            with suppress(RuntimeError):  # the event loop is closed
                transport.abort()
        self.watchdog.interrupt()

    async def exchange(self, attempt: Attempt) -> _HttpResponse:
        if self._transport is None:
            raise ConnectionResetError("the connection is closed")
        self._transport.write(_encode_request(self._endpoint, attempt))
        return await _read_response(self._reader)

    async def _wait_until_expired(self) -> None:
        while time.monotonic() < self.expires:
            await asyncio.sleep(min(self.expires - time.monotonic(), _constants.IDLE_SECONDS_MAX))


def _encode_request(endpoint: Endpoint, attempt: Attempt) -> bytes:
    request, content = attempt.request, attempt.request.content()
    host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host.encode("idna").decode()
    headers = {"Host": f"{host}:{endpoint.port}", "Accept-Encoding": "identity", **request.headers(attempt.token)}
    if content is not None:
        headers["Content-Length"] = str(len(content))
    lines = [f"{request.method} {endpoint.prefix}{request.target(attempt.timeout)} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode() + (content or b"")


async def _read_response(reader: asyncio.StreamReader) -> _HttpResponse:
    status = 100
    while status < 200:  # skips informational responses
        status_line = _STATUS_LINE.match(await reader.readuntil())
        if status_line is None:
            raise ValueError("the response is not HTTP/1.1")
        status, headers = int(status_line[2]), await _read_headers(reader)
    keeps_alive = status_line is not None and status_line[1] == b"1"
    keeps_alive = keeps_alive and "close" not in headers.get("Connection", "").lower()
    if status in (204, 304):
        content = b""
    elif headers.get("Transfer-Encoding", "").lower() == "chunked":
        content = await _read_chunks(reader)
    elif "Content-Length" in headers:
        content = await reader.readexactly(_within_limit(int(headers.get("Content-Length", ""))))
    else:
        content, keeps_alive = b"", False
        while data := await reader.read(io.DEFAULT_BUFFER_SIZE):
            content += data
            _within_limit(len(content))
    return _HttpResponse(status, headers, content, keeps_alive)


async def _read_headers(reader: asyncio.StreamReader) -> Message:
    lines = bytearray()
    while (line := await reader.readuntil()).strip():
        lines += line
        _within_limit(len(lines))
    return http.client.parse_headers(io.BytesIO(lines))


async def _read_chunks(reader: asyncio.StreamReader) -> bytes:
    content = bytearray()
    while size := int((await reader.readuntil()).partition(b";")[0], 16):
        _within_limit(len(content) + size)
        content += await reader.readexactly(size)
        await reader.readuntil()
    await _read_headers(reader)  # the trailer
    return bytes(content)


def _within_limit(size: int) -> int:
    if size > _constants.ANSWER_BYTES_MAX:
        raise ValueError(f"the response exceeds {_constants.ANSWER_BYTES_MAX} bytes")
    return size
