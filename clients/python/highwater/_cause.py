"""Explains to a caller why buffered ids did not arrive before its deadline."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from . import MAY_PASS
from ._runtime import now


class Cause:
    """The latest error response to any attempt of a handle's refills."""

    def __init__(self) -> None:
        self._problem: Mapping[str, Any] = {}
        self._arrived = 0.0
        self._is_resolved = True

    def record(self, problem: Mapping[str, Any]) -> None:
        self._problem = problem
        self._arrived = now()
        self._is_resolved = False

    def resolve(self) -> None:
        """Records that a refill has succeeded, so the response concerns only the callers that were already waiting."""
        self._is_resolved = True

    def add_to(self, error: BaseException, began: float) -> BaseException:
        """Returns the error for a caller that has waited since `began`. Its type and outcome stay the same."""
        problem = self._problem
        if not isinstance(error, MAY_PASS):
            return error
        if not problem or problem is error.problem:
            return error
        if self._is_resolved and self._arrived < began:
            return error
        text = f"{error}; the last error response was {problem.get('code')}: {problem.get('detail')}"
        return type(error)(text, problem)
