"""A SQLAlchemy column default that takes its values from a Highwater sequence.

    id: Mapped[int] = mapped_column(BigInteger, primary_key=True, insert_default=id_default(photos))
"""

from __future__ import annotations

import asyncio
from typing import Callable, Union

from sqlalchemy.engine.default import DefaultExecutionContext
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.sql.expression import Insert
from sqlalchemy.util import await_only

from . import Sequence, aio

__all__ = ["id_default"]

_Sequence = Union[Sequence, aio.Sequence]


def id_default(sequence: _Sequence | Callable[[], _Sequence]) -> Callable[[DefaultExecutionContext], int]:
    """Returns a column default that gives each inserted row the next id of `sequence`.

    `sequence` is a handle from `Client.sequence`, or a function that returns one and is called for each row. A
    blocking handle works with every engine, and a `highwater.aio` handle with async engines. Under an async engine,
    neither blocks the event loop.
    """
    if not callable(sequence):
        _checked(sequence)

    def next_id(context: DefaultExecutionContext) -> int:
        handle = _checked(sequence()) if callable(sequence) else sequence
        if _inserts_from_select(context):
            raise InvalidRequestError(
                f"INSERT ... FROM SELECT would give every row the same id of {handle.name}: "
                "select the ids too, or insert the rows as a list"
            )
        if not context.dialect.is_async:
            if isinstance(handle, aio.Sequence):
                raise InvalidRequestError(
                    f"sequence {handle.name} is from highwater.aio, but the engine is not async: "
                    "use a sequence from highwater.Client, which works with every engine"
                )
            return handle.next_id()
        buffered = handle.try_next_id()
        if buffered is not None:
            return buffered
        # An async engine runs this function in a greenlet, which `await_only` suspends while the event loop runs.
        return await_only(handle.next_id() if isinstance(handle, aio.Sequence) else asyncio.to_thread(handle.next_id))

    return next_id


def _checked(sequence: object) -> _Sequence:
    if not isinstance(sequence, (Sequence, aio.Sequence)):
        found = type(sequence).__name__
        raise TypeError(f'id_default needs a sequence, such as client.sequence("photos"), but got {found}')
    return sequence


def _inserts_from_select(context: DefaultExecutionContext) -> bool:
    """Whether the rows come from a SELECT. SQLAlchemy then calls a default once for all of them."""
    compiled, table = context.compiled, getattr(getattr(context, "current_column", None), "table", None)
    ctes = getattr(compiled, "ctes", None) or ()
    # Unlike `compiled.statement`, this is the INSERT itself even inside `from_statement` or `lambda_stmt`.
    main = getattr(getattr(compiled, "dml_compile_state", None), "statement", None)
    statements = [main, *(cte.element for cte in ctes)]
    return any(isinstance(one, Insert) and one.select is not None and one.table == table for one in statements)
