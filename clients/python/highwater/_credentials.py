"""Loads and reloads the token and the CA certificates. Only the first read of a file can block its caller."""

from __future__ import annotations

import os
import re
import ssl
from typing import Literal, NamedTuple

from ._jobs import Job
from ._runtime import Scheduler, now, seconds_until

# A new connection waits this many seconds from the start of the CA file's check, and then uses the CAs that it has.
_CA_CHECK_WAIT_MAX = 0.2
# A generated token, or enough of it to guess the rest.
_TOKEN = re.compile(r"hwt_[0-9A-Za-z]{32,}")
# The forms of a secret: a character that is rare in paths, one long word, or base64, which has capitals and no dot.
_SECRET = re.compile(r"[^\w ./@~\x80-\U0010ffff-]|[^/.]{32}|^(?=.*[A-Z])[^.]{24,}$")
_HIDDEN_PATH = "<not shown: may be a secret instead of a path>"


def redact(text: str) -> str:
    """Returns the text without its tokens."""
    return _TOKEN.sub("hwt_***", text)


def _is_printable(path: str, kind: Literal["token", "CA"]) -> bool:
    """Returns whether an error may repeat the path of a missing file. The value may be a secret instead of a path."""
    parent = directory = os.path.dirname(path)
    while directory != os.path.dirname(directory) and not os.path.isdir(directory):
        directory = os.path.dirname(directory)
    # The root does not count, because base64 can start with a slash.
    has_ancestor = directory != os.path.dirname(directory)
    if has_ancestor and directory == parent:
        return True
    if not has_ancestor and kind == "token":
        return False
    # A secret can contain slashes, so it may look like missing directories.
    return not _SECRET.search(path[len(directory) :].replace(os.sep, "/"))


def _stat(path: str, kind: Literal["token", "CA"]) -> os.stat_result:
    """Returns a file's status. The error omits a path that may be a secret."""
    try:
        return os.stat(path)
    except OSError as error:
        number, reason = error.errno, f"cannot read the {kind} file: {error.strerror}"
    text = os.fsdecode(path)
    shown = redact(text) if _is_printable(text, kind) else _HIDDEN_PATH
    raise OSError(number, reason, shown)  # outside the handler, so that it has no context


class Token:
    """The bearer token of a client."""

    def __init__(self, value: str | None, file: str | None) -> None:
        self._file = file or (None if value else os.environ.get("HIGHWATER_TOKEN_FILE"))
        self.value = _read_token(self._file) if self._file else value and _validate(value)
        self._reread = Job("highwater-token", self._read)

    @property
    def is_set(self) -> bool:
        """Whether the client has a token, or a file that is still empty and may receive one."""
        return bool(self._file or self.value)

    async def reload(self, rejected: str | None, scheduler: Scheduler, until: float) -> bool:
        """Returns whether the token differs from the rejected one. If necessary, it waits for a read of the file."""
        began = now()
        while self._file and self.value == rejected and now() < until:
            read = self._reread.start_or_run()
            await read.wait(scheduler, until)
            if read.started >= began:  # an earlier read may have missed the new token
                break
        return self.value != rejected

    def _read(self) -> None:
        """Keeps the token if it raises an error."""
        if self._file:
            self.value = _read_token(self._file)


def _read_token(path: str) -> str:
    """Reads a token file that other users cannot access. A file that root owns may be readable by its group."""
    _stat(path, "token")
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
        self._check = Job("highwater-ca", self.load)

    @property
    def has_file(self) -> bool:
        return bool(self._file)

    def load(self) -> ssl.SSLContext:
        """Reads the file in the calling thread, unless it is unchanged."""
        loaded = self._loaded
        status = _stat(self._file, "CA") if self._file else None
        version = (status.st_mtime_ns, status.st_ino) if status else (0, 0)
        if loaded is None or loaded.version != version:
            self._loaded = loaded = _LoadedContext(version, ssl.create_default_context(cafile=self._file))
        return loaded.context

    async def context(self, scheduler: Scheduler, until: float) -> ssl.SSLContext:
        """Returns the context for a new connection of an attempt that ends at `until`."""
        if self._loaded is None:
            return self.load()
        if self._file:
            # The check fails if the file is missing or incomplete while it is replaced. The next connection tries again.
            check = self._check.start_or_run()
            await check.wait(scheduler, min(check.started + _CA_CHECK_WAIT_MAX, now() + seconds_until(until) / 4))
        return self._loaded.context
