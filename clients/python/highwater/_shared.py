"""Keeps `copy` and `pickle` from duplicating buffered ids."""

from typing import NoReturn, TypeVar

_Self = TypeVar("_Self")


class Shared:
    """An object that is its own copy and that cannot be pickled."""

    def __copy__(self: _Self) -> _Self:
        return self

    def __deepcopy__(self: _Self, _memo: object) -> _Self:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"cannot pickle a Highwater {type(self).__name__}: create a client in each process")
