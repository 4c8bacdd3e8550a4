"""A SQLAlchemy column default that takes its values from a Highwater sequence.

Example:

    id: Mapped[int] = mapped_column(BigInteger, primary_key=True, insert_default=id_default(photos))
"""

from __future__ import annotations

import asyncio
import re
from contextlib import nullcontext
from inspect import iscoroutinefunction
from typing import Any, Callable, Union
from weakref import WeakKeyDictionary, WeakSet

import sqlalchemy as sa
from sqlalchemy.engine.default import DefaultExecutionContext
from sqlalchemy.exc import DBAPIError, InvalidRequestError, StatementError
from sqlalchemy.sql import operators, visitors
from sqlalchemy.util import await_only

from . import Sequence, SequenceInfo, aio
from ._first_use import take_id

__all__ = ["id_default"]

_Sequence = Union[Sequence, aio.Sequence]
# The functions that `id_default` has returned.
_defaults: WeakSet[Callable[..., int]] = WeakSet()
# The results of `_row_queries`, by compiled statement and column.
_row_query_cache: WeakKeyDictionary[object, dict[object, list[Any]]] = WeakKeyDictionary()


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
        if _would_share_id(context, handle.name):
            raise _shared_id_error(handle.name)
        if isinstance(handle, aio.Sequence) and not context.dialect.is_async:
            raise InvalidRequestError(
                f"sequence {handle.name} is from highwater.aio, but the engine is not async: "
                "use a sequence from highwater.Client, which works with every engine"
            )
        return take_id(
            handle,
            lambda: _next_id(context, handle),
            show=lambda client, deadline: _show(context, client, handle.name, deadline),
            read_highest=lambda limit: _read_highest(context, limit),
            may_share_ids=lambda: callable(sequence) and not _is_unique(_current_column(context)),
        )

    _defaults.add(next_id)
    return next_id


def _next_id(context: Any, handle: _Sequence) -> int:
    buffered = handle.try_next_id() if context.dialect.is_async else None
    if buffered is not None:
        return buffered
    value: int = _call(context, handle.next_id)
    return value


def _show(context: Any, client: Any, name: str, deadline: float) -> SequenceInfo:
    info: SequenceInfo = _call(context, client.show, name, deadline)
    return info


def _call(context: Any, method: Callable[..., Any], *arguments: object) -> Any:
    """Calls a method of a blocking or asyncio client, without blocking the event loop of an async engine."""
    if not context.dialect.is_async:
        return method(*arguments)
    # An async engine runs this function in a greenlet, which `await_only` suspends while the event loop runs.
    return await_only(method(*arguments) if iscoroutinefunction(method) else asyncio.to_thread(method, *arguments))


def _is_unique(column: Any) -> bool:
    """Whether the column alone is its table's primary key, a unique constraint or a unique index."""
    if column is None:
        return False
    table = column.table
    constraints = (one for one in table.constraints if isinstance(one, sa.UniqueConstraint))
    # An index lists no column for an expression that is given as text.
    indexes = (one for one in table.indexes if one.unique and len(one.expressions) == 1)
    return any(key.columns.keys() == [column.key] for key in (table.primary_key, *constraints, *indexes))


def _read_highest(context: Any, limit: int) -> tuple[str, object]:
    """Returns the name of the current column's table, and its highest id up to `limit`, or None if that is unknown."""
    column = _current_column(context)
    if column is None:
        return "", None
    connection = context.root_connection
    # The column's own type may convert its values, and may be too narrow for a parameter with the limit.
    query = sa.select(sa.func.max(column, type_=sa.BigInteger)).where(column <= sa.literal_column(str(int(limit))))
    options = {"schema_translate_map": context.execution_options.get("schema_translate_map")}
    needs_savepoint = context.dialect.name == "postgresql" and not _autocommits(connection.connection.dbapi_connection)
    try:
        with connection.begin_nested() if needs_savepoint else nullcontext():
            return column.table.fullname, connection.scalar(query, execution_options=options)
    except DBAPIError as error:
        if error.connection_invalidated:
            raise
        return column.table.fullname, None  # the role may insert but not read


def _current_column(context: Any) -> Any:
    """Returns the column whose default is being called, or None if the default is not part of a statement."""
    column = getattr(context, "current_column", None)
    return getattr(column, "original", column)  # later rows of a multi-row VALUES have a placeholder column


@sa.event.listens_for(sa.Column, "after_parent_attach")
def _disable_autoincrement(column: sa.Column[Any], _table: object) -> None:
    """Alembic omits Python defaults from a migration, where an "auto" key would then get a counter in the database."""
    if column.autoincrement == "auto" and any(getattr(column.default, "arg", None) is one for one in _defaults):
        column.autoincrement = False


def _checked(sequence: object) -> _Sequence:
    if not isinstance(sequence, (Sequence, aio.Sequence)):
        found = type(sequence).__name__
        raise TypeError(f'id_default needs a sequence, such as client.sequence("photos"), but got {found}')
    return sequence


def _shared_id_error(name: str) -> InvalidRequestError:
    fix = "supply the ids, or pass the rows as a list of parameters"
    return InvalidRequestError(f"the statement would give every row the same id of {name}: {fix}")


def _would_share_id(context: Any, name: str) -> bool:
    """Whether the current parameters would write several rows. SQLAlchemy calls a default only once for all of them."""
    compiled = context.compiled
    column = _current_column(context)
    if compiled is None or column is None:
        return False
    cache = _row_query_cache.setdefault(compiled, {})
    if column not in cache:
        cache[column] = _row_queries(context, column)
    for query in cache[column]:
        if query is None:
            return True
        connection = context.root_connection
        can_undo = _check_row_count(context, name) and not _autocommits(connection.connection.dbapi_connection)
        # The query comes from a cached statement, so its own values may be those of an earlier execution.
        current = context.current_parameters
        values = {bind.key: current[key] for bind, key in compiled.bind_names.items() if key in current}
        options = {"compiled_cache": None, "schema_translate_map": context.execution_options.get("schema_translate_map")}
        try:
            # A failed query aborts the transaction in PostgreSQL.
            with connection.begin_nested() if can_undo and context.dialect.name == "postgresql" else nullcontext():
                if len(connection.execute(query, values, execution_options=options).all()) > 1:
                    return True
        except DBAPIError as error:
            if not (can_undo and _denies_access(error.orig)):
                raise
    return False


def _check_row_count(context: Any, name: str) -> bool:
    """Makes an UPDATE fail and roll back if it reports several rows per id. Returns False if no count is reliable."""
    compiled = context.compiled
    # Other databases may count the rows of triggers, and MySQL counts those of every table.
    is_exact = context.dialect.name in ("postgresql", "mysql", "mariadb")
    if not (is_exact and compiled.isupdate) or compiled.ctes or compiled.dml_compile_state.is_multitable:
        return False

    def post_exec() -> None:
        type(context).post_exec(context)
        if context.rowcount > len(context.compiled_parameters):
            context.cursor.close()
            context.root_connection.invalidate()  # the application must not commit after it catches the error
            error = _shared_id_error(name)
            raise StatementError(str(error), context.statement, None, error)

    context.post_exec = post_exec
    return True


def _autocommits(driver: Any) -> bool:
    """Whether a driver's connection commits each statement. An unknown driver is assumed to."""
    return bool(driver.get_autocommit() if hasattr(driver, "get_autocommit") else getattr(driver, "autocommit", True))


def _denies_access(error: Any) -> bool:
    """Recognizes a missing privilege in the errors of psycopg, psycopg2, asyncpg and the MySQL drivers."""
    state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
    return state == "42501" or error.args[:1] in ((1142,), (1143,))


def _row_queries(context: Any, column: Any) -> list[Any]:
    """Returns queries that yield several rows if the statement writes several. None stands for INSERT ... SELECT."""
    compiled = context.compiled
    # Unlike `compiled.statement`, this is the INSERT or UPDATE itself even inside `from_statement` or `lambda_stmt`.
    main = getattr(compiled.dml_compile_state, "statement", None)
    queries = []
    for statement in (main, *(cte.element for cte in compiled.ctes or ())):
        if isinstance(statement, sa.Insert) and statement.table == column.table and compiled.insert_prefetch:
            if statement.select is not None:
                return [None]
            queries += _inserted_rows(statement, context.root_connection)
        elif isinstance(statement, sa.Update) and compiled.update_prefetch:
            queries += _updated_rows(statement, column, compiled.dialect.name)
    # A query that contains a data-modifying CTE would apply its changes a second time.
    return [one for one in queries if not any(getattr(part, "is_dml", False) for part in visitors.iterate(one))]


def _inserted_rows(insert: Any, connection: sa.Connection) -> list[Any]:
    """Selects each value that calls a set-returning function. PostgreSQL expands those in a single-row VALUES."""
    rows = [insert._values] if insert._values else [row for rows in insert._multi_values for row in rows]
    if connection.dialect.name != "postgresql" or len(rows) != 1:
        return []
    returns_set = sa.text("SELECT 1 FROM pg_catalog.pg_proc WHERE proretset AND lower(proname) = ANY(:names) LIMIT 1")
    queries = []
    for value in rows[0].values() if hasattr(rows[0], "values") else rows[0]:
        if isinstance(value, (sa.ColumnElement, sa.TextClause)):
            names = re.findall(r'(\w+)"?\s*\(', str(value.compile(connection)).lower())
            if names and connection.scalar(returns_set, {"names": names}):
                queries.append(sa.select(value).limit(2))
    return queries


def _updated_rows(update: Any, column: Any, dialect: str) -> list[Any]:
    """Selects the rows that match, unless a unique key already keeps 2 of them from getting the same id."""
    table = column.table
    where = update.whereclause
    fixed = {column}
    terms = [where]
    for term in terms:
        if getattr(term, "operator", None) is operators.and_:
            terms.extend(term.clauses)
        elif getattr(term, "operator", None) is operators.eq and isinstance(term.right, sa.BindParameter):
            fixed.add(term.left)
    unique = (one.columns for one in table.constraints if isinstance(one, sa.UniqueConstraint))
    keys = [table.primary_key, *unique, *([one] for one in table.columns if one.unique)]
    if any(len(key) and fixed.issuperset(key) for key in keys):
        return []
    query: Any = sa.select(sa.literal_column("1")).select_from(update.table)
    # MySQL's UPDATE has a LIMIT, which SQLAlchemy accepts as an option or, since 2.1, as an extension.
    limit = getattr(getattr(update, "_post_criteria_clause", None), "_limit_clause", 2)
    query = query.where(sa.true() if where is None else where).limit(update.kwargs.get(f"{dialect}_limit") or limit)
    sources = query.get_final_froms()
    if not any(one.is_derived_from(table) for one in sources):
        return []
    return [query if sources == [table] else query.group_by(*table.primary_key)]  # a join can repeat a row
