"""The Python client for Highwater. It leases ranges of unique ids in advance and serves them from memory.

    client = highwater.Client(["http://127.0.0.1:7101", "http://127.0.0.1:7102", "http://127.0.0.1:7103"])
    photo_id = client.sequence("photos").next_id()

`highwater.aio` has the same client for asyncio, and `highwater.testing` has an in-memory cluster for tests.
"""

import sys as _sys
from types import ModuleType as _ModuleType

from . import _constants
from ._blocking import Client, Sequence
from ._constants import *  # noqa: F403
from ._errors import MAY_PASS as MAY_PASS
from ._errors import Closed, Fenced, HighwaterError, Refused, Unavailable, UnknownOutcome
from ._results import AdvanceResult, Grant, SequenceInfo

__version__ = "0.3.0"

__all__ = [
    "AdvanceResult",
    "Client",
    "Closed",
    "Fenced",
    "Grant",
    "HighwaterError",
    "Refused",
    "Sequence",
    "SequenceInfo",
    "Unavailable",
    "UnknownOutcome",
]
__all__ += [name for name in dir() if name.isupper()]  # the constants and MAY_PASS


class _Package(_ModuleType):
    """Forwards an assignment such as `highwater.RANGE_MAX = 50` to the module in which the client reads it."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if name.isupper():
            setattr(_constants, name, value)


_sys.modules[__name__].__class__ = _Package
