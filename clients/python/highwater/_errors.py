"""The errors that the clients raise."""

from collections.abc import Mapping
from typing import Any, Optional


class HighwaterError(Exception):
    """A call failed. `outcome` is `not_applied` if nothing changed, and `unknown` if it may have been applied."""

    outcome = "not_applied"

    def __init__(self, text: str, problem: Optional[Mapping[str, Any]] = None) -> None:
        super().__init__(text)
        #: The node's error response. It is empty if no node returned one.
        self.problem: Mapping[str, Any] = problem or {}
        #: The node's error code, such as `unknown_sequence`.
        self.code: Optional[str] = self.problem.get("code")


class Refused(HighwaterError):
    """The cluster rejected the request. Nothing changed."""


class Unavailable(HighwaterError):
    """No node served the request before the deadline. Nothing changed."""


class Closed(HighwaterError):
    """The sequence handle is closed."""


class UnknownOutcome(HighwaterError):
    """The request may have been applied. Ids that were granted but not received become a gap."""

    outcome = "unknown"


class Fenced(HighwaterError):
    """The response came from another cluster, or from one that has lost earlier grants. Its ids may be duplicates."""

    outcome = "unknown"
    _repeats_ids = False  # whether the grant was not above the client's earlier grants


# The errors after which a retry may succeed.
MAY_PASS = (Unavailable, UnknownOutcome)
