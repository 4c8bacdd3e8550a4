"""The blocking client's transport: HTTP over sockets, which may be green."""

from __future__ import annotations

import _socket
import http.client
import io
import os
import socket
import threading
import time
from typing import Any, NamedTuple, Union

from . import _constants
from ._addresses import Endpoint
from ._credentials import TrustStore
from ._green import must_bypass_patch
from ._protocol import Result, connect_failed, forked_while_connecting, parse_response, response_lost
from ._runtime import Attempt
from ._unpatched import UnpatchedTls, connect_unpatched

_Socket = Union[_socket.socket, UnpatchedTls]


class SocketTransport:
    def __init__(self, trust: TrustStore) -> None:
        self._trust = trust
        self._lock = threading.Lock()
        self._idle: list[Connection] = []
        self._in_use: set[Connection] = set()

    async def send(self, attempt: Attempt) -> Result:
        node, until = attempt.node, time.monotonic() + attempt.timeout
        try:
            connection = self._take_idle(node) or Connection(node, attempt.connect_timeout, self._trust)
        except OSError as error:
            return connect_failed(node, error)
        if connection.owner.pid != os.getpid():  # a green thread survives a fork
            connection.close()
            return forked_while_connecting(node)
        self._in_use.add(connection)
        try:
            response, content = connection.exchange(attempt, until)
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            return response_lost(node, error)
        finally:
            self._in_use.discard(connection)
        if response.will_close or connection.bypasses_patch or not self._add_idle(connection):
            connection.close()
        return parse_response(node, response.status, response.headers, content)

    async def close_idle(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.close()

    def after_fork(self) -> None:
        self._lock = threading.Lock()
        while self._idle:
            self._idle.pop().close()
        while self._in_use:
            self._in_use.pop().close()  # a green thread survives a fork and would read the parent's response

    def _take_idle(self, node: str) -> Connection | None:
        """Returns an idle connection to the node. Calls stay with one node, so all others are closed."""
        if must_bypass_patch():
            return None  # even closing an idle green socket may create an event loop
        wanted, oldest = (node, _Owner.current()), time.monotonic() - _constants.IDLE_SECONDS_MAX
        with self._lock:
            stale = [idle for idle in self._idle if (idle.node, idle.owner) != wanted or idle.idle_since <= oldest]
            self._idle = [idle for idle in self._idle if idle not in stale]
            connection = self._idle.pop() if self._idle else None
        for idle in stale:
            idle.close()
        return connection

    def _add_idle(self, connection: Connection) -> bool:
        """Returns False if the pool is full."""
        connection.idle_since = time.monotonic()
        with self._lock:
            has_space = len(self._idle) < _constants.IDLE_CONNECTIONS_MAX
            if has_space:
                self._idle.append(connection)
            return has_space


class _Owner(NamedTuple):
    """A connection is reused only if its owner is unchanged."""

    pid: int
    socket_type: type
    thread: int  # a green socket works only in the OS thread that created it

    @classmethod
    def current(cls) -> _Owner:
        is_green = socket.socket.__module__ != "socket"
        return cls(os.getpid(), socket.socket, threading.get_native_id() if is_green else 0)


class Connection:
    def __init__(self, node: str, timeout: float, trust: TrustStore) -> None:
        host, port, uses_tls, self._prefix = Endpoint.of(node)
        self.node = node
        self.owner = _Owner.current()
        self.idle_since = 0.0
        self.bypasses_patch = must_bypass_patch()
        self._http = http.client.HTTPConnection(host, port)
        sock: Any = (connect_unpatched if self.bypasses_patch else socket.create_connection)((host, port), timeout)
        self._sock: _Socket = sock
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if uses_tls and self.bypasses_patch:
                self._sock = UnpatchedTls(sock, trust.context(), host, timeout)
            elif uses_tls:
                self._sock = trust.context().wrap_socket(sock, server_hostname=host)
        except BaseException:
            self._sock.close()
            raise

    def close(self) -> None:
        self._sock.close()

    def exchange(self, attempt: Attempt, until: float) -> tuple[http.client.HTTPResponse, bytes]:
        request = attempt.request
        self._http.sock = _DeadlineSocket(self._sock, until)
        target = self._prefix + request.target(attempt.timeout)
        self._http.request(request.method, target, request.content(), request.headers(attempt.token))
        response = self._http.getresponse()
        content = response.read(_constants.ANSWER_BYTES_MAX)
        if response.length or not response.isclosed():
            raise http.client.IncompleteRead(content)
        return response, content


class _DeadlineSocket(NamedTuple):
    """The socket interface that http.client uses for one request."""

    sock: _Socket
    until: float

    def sendall(self, data: bytes) -> None:
        self.sock.settimeout(max(self.until - time.monotonic(), 0.001))
        self.sock.sendall(data)

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_DeadlineReader(self.sock, self.until))

    def close(self) -> None:
        """Does nothing. http.client may call this before it reads the body, and `Connection` owns the socket."""


class _DeadlineReader(io.RawIOBase):
    """Reads from a socket until a deadline, however slowly the bytes arrive."""

    def __init__(self, sock: _Socket, until: float) -> None:
        self._sock, self._until = sock, until

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._sock.settimeout(max(self._until - time.monotonic(), 0.001))
        return self._sock.recv_into(buffer)
