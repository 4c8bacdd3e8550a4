"""Detects forks, including those from C code such as uWSGI, which run no Python hooks."""

from __future__ import annotations

import mmap
import os
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress

_MADV_WIPEONFORK = 18  # Linux 4.14 and later; the mmap module does not define it


class ForkDetector:
    """Calls the function that `watch` received once in each forked child."""

    def __init__(self) -> None:
        #: `marker[0]` is 0 in a child until `reset` has finished, and 1 otherwise.
        self.marker = _wipe_on_fork_page() or _PidMarker()
        self.marker[0] = 1
        #: The client's lock. It is kept here so that the client's copies also use the new one after a fork.
        self.lock = threading.Lock()
        self._pid = os.getpid()
        self._locks: dict[int, threading.Lock] = {}

    def watch(self, reset: Callable[[], None]) -> None:
        """Starts the detection. Another thread may fork immediately, so all that `reset` uses must exist."""
        self._reset = reset
        detectors.add(self)

    def check(self) -> None:
        """Resets the client if the process has forked. Call this before taking any lock."""
        pid = os.getpid()
        if pid != self._pid or not self.marker[0]:
            # Any inherited lock may be held. setdefault is atomic, so all threads of this process get the same lock.
            with self._locks.setdefault(pid, threading.Lock()):
                if pid != self._pid or not self.marker[0]:
                    self.reset()

    def reset(self) -> None:
        self.lock = threading.Lock()
        self._reset()
        # These come last, because other threads skip the reset once they see both.
        self._pid = os.getpid()
        self.marker[0] = 1


class _PidMarker:
    """Replaces the wipe-on-fork page on systems that lack it, at the cost of a system call per read."""

    def __getitem__(self, _index: int) -> int:
        return self._pid == os.getpid()

    def __setitem__(self, _index: int, _value: int) -> None:
        self._pid = os.getpid()


def _wipe_on_fork_page() -> mmap.mmap | None:
    """Returns memory that the kernel zeroes in a child. It also detects a descendant that reuses a process id."""
    if sys.platform == "linux" and sys.implementation.name == "cpython":  # PyPy cannot report a failed madvise
        with suppress(OSError, AttributeError):
            page = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
            page.madvise(_MADV_WIPEONFORK)
            try:
                # An emulator that accepts invalid advice, as older versions of QEMU do, ignores the valid advice too.
                page.madvise(-1)
            except OSError:
                return page
    return None


def is_uwsgi_master() -> bool:
    """Whether uWSGI has yet to fork its workers from this process."""
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is not None and hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0 and uwsgi.mule_id() == 0


detectors: weakref.WeakSet[ForkDetector] = weakref.WeakSet()


def _reset_all() -> None:
    for detector in detectors:
        detector.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_all)
