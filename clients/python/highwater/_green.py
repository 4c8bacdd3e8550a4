"""Support for gevent and eventlet, which may patch the standard library at any time.

Three rules keep the package correct under them:

1. Never subclass a socket or TLS class.
2. Never do I/O, log, wait or start a thread while holding a lock. The lock may predate the patch, and a switch to
   another green thread would then deadlock the process.
3. Never enter an event loop from a native background thread. The process can crash if it exits while such a thread
   runs greenlets.
"""

from __future__ import annotations

import socket
import ssl
import threading
import time

# In a native background thread of this package, `timer` is an unpatched lock that is never released.
_background = threading.local()


def register_background_thread(timer: threading.Lock) -> None:
    """Marks the current thread as native, unless `timer` is green. Create `timer` together with the thread."""
    if not _is_green(type(timer)):
        timer.acquire()
        _background.timer = timer


def must_bypass_patch() -> bool:
    """Whether this is a native background thread in which a patched function would start an event loop."""
    patchable = (socket.socket, socket.getaddrinfo, ssl.SSLContext, time.sleep)
    return hasattr(_background, "timer") and any(map(_is_green, patchable))


def sleep(seconds: float) -> None:
    if must_bypass_patch():
        _background.timer.acquire(timeout=seconds)
    else:
        time.sleep(seconds)


def _is_green(item: object) -> bool:
    """Whether gevent or eventlet defines this class or function."""
    return str(item.__module__).startswith(("gevent.", "eventlet."))
