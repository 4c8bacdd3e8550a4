"""TCP and TLS for native background threads of a process that gevent or eventlet has patched."""

from __future__ import annotations

import _socket
import io
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._runtime import T


def connect_unpatched(address: tuple[str, int], timeout: float) -> _socket.socket:
    """Like `socket.create_connection`, but uses only the C module, which gevent and eventlet do not patch."""
    failure = OSError(f"{address[0]} does not resolve to an address")
    for family, kind, protocol, _, target in _socket.getaddrinfo(*address, 0, _socket.SOCK_STREAM):
        sock = None
        try:
            sock = _socket.socket(family, kind, protocol)
            sock.settimeout(timeout)
            sock.connect(target)
            return sock
        except OSError as error:
            failure = error
            if sock is not None:
                sock.close()
    raise failure


class UnpatchedTls:
    """TLS over an unpatched socket. gevent and eventlet replace `ssl.SSLSocket`, but not `ssl.SSLObject`."""

    def __init__(self, sock: _socket.socket, context: ssl.SSLContext, host: str, timeout: float) -> None:
        self._sock, self._incoming, self._outgoing = sock, ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self.settimeout(timeout)
        self._complete(self._tls.do_handshake)

    def settimeout(self, timeout: float) -> None:
        self._until = time.monotonic() + timeout

    def sendall(self, data: bytes) -> None:
        self._complete(lambda: self._tls.write(data))

    def recv_into(self, buffer: Any) -> int:
        try:
            data = self._complete(lambda: self._tls.read(len(buffer)))
        except ssl.SSLEOFError:
            return 0  # as `ssl.SSLSocket` does; the caller detects a truncated response
        buffer[: len(data)] = data
        return len(data)

    def close(self) -> None:
        self._sock.close()

    def _complete(self, operation: Callable[[], T]) -> T:
        """Retries a TLS operation until it has all its input, and sends its output."""
        while True:
            with suppress(ssl.SSLWantReadError):
                result = operation()
                self._flush()
                return result
            self._flush()
            self._sock.settimeout(max(self._until - time.monotonic(), 0.001))
            data = self._sock.recv(io.DEFAULT_BUFFER_SIZE)
            if data:
                self._incoming.write(data)
            else:
                self._incoming.write_eof()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._sock.settimeout(max(self._until - time.monotonic(), 0.001))
            self._sock.sendall(self._outgoing.read())
