"""Loads and reloads the token and the CA certificates."""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from typing import NamedTuple


class Token:
    """The bearer token of a client."""

    def __init__(self, value: str | None, file: str | None) -> None:
        self._file = file or (None if value else os.environ.get("HIGHWATER_TOKEN_FILE"))
        self.value = _read_token(self._file) if self._file else value and _validate(value)

    def reload(self, rejected: str | None) -> bool:
        """Reads the token file again, and returns whether the token now differs from the rejected one."""
        with suppress(OSError, ValueError):
            if self._file:
                self.value = _read_token(self._file)
        return self.value != rejected


def _read_token(path: str) -> str:
    """Reads a token file that other users cannot access. A file that root owns may be readable by its group."""
    with open(path, encoding="ascii") as file:
        status = os.fstat(file.fileno())
        if os.name == "posix" and status.st_mode & (0o077 if status.st_uid else 0o037):
            fix = "run chmod 600 on it, make this process's user its owner, and rotate the token"
            raise ValueError(f"{path} is accessible to other users: {fix}")
        return _validate(file.read().strip())


def _validate(token: str) -> str:
    """Rejects a token that is not a valid header value. The error must not include the token."""
    if not (token.isascii() and token.isprintable()):
        raise ValueError("the token contains a line break or another invalid character: use only printable ASCII")
    return token


class _LoadedContext(NamedTuple):
    version: tuple[int, int]  # the CA file's modification time and inode
    context: ssl.SSLContext


class TrustStore:
    """The CA certificates that verify nodes. The file is reloaded when it changes."""

    def __init__(self, file: str | None) -> None:
        self._file = file or os.environ.get("HIGHWATER_CA_CERT")
        self._loaded: _LoadedContext | None = None

    def context(self) -> ssl.SSLContext:
        loaded = self._loaded
        try:
            status = os.stat(self._file) if self._file else None
            version = (status.st_mtime_ns, status.st_ino) if status else (0, 0)
            if loaded is None or loaded.version != version:
                self._loaded = loaded = _LoadedContext(version, ssl.create_default_context(cafile=self._file))
        except OSError:
            # The file may be missing or incomplete while it is replaced. The next connection tries again.
            if loaded is None:
                raise
        return loaded.context
