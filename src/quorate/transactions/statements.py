"""Makes every statement of Django or SQLAlchemy belong to the block around it, or refuses the statement.

A statement on a connection that is not enlisted would commit by itself, or not at all, whatever the block's outcome.
Reads are refused too, because the text of a statement does not show whether it writes.

The hooks are Django's ``execute_wrappers`` and SQLAlchemy's ``before_cursor_execute``. They are installed only for a
framework that the application has imported. The block is found through ``sql.current``.
"""

import inspect
import sys
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import cache
from types import FrameType
from typing import Any

from quorate.errors import UsageError
from quorate.sql import current
from quorate.transactions.lifecycle import TransactionState

owners: weakref.WeakKeyDictionary[Any, TransactionState] = weakref.WeakKeyDictionary()
"""The transaction of each enlisted connection of a framework."""
_WRAPPERS = ("contextlib", "quorate")


def outside() -> AbstractContextManager[object]:
    """Return a context manager whose work is independent of the transaction around it, such as writing an audit row.

    Inside it, you may use connections that are not enlisted, and ``Coordinator.transaction`` begins a new transaction.
    The enlisted connections of Django and SQLAlchemy are refused instead. A task that you start inside it stays
    independent. Use a plain ``with``, also in asyncio.

    Without it, a block refuses every statement of Django or SQLAlchemy that is not enlisted. That includes reads,
    signal handlers, and the asyncio tasks that the block starts. Writes of ``quorate.optimistic`` that would commit by
    themselves are refused too.

    Examples:
        >>> from sqlalchemy import create_engine, text
        >>> from quorate.transactions import Postgres, outside
        >>> from quorate.transactions.sync import Coordinator
        >>> replica = create_engine("sqlite://")
        >>> with Coordinator(Postgres("stock", postgres_url), [], space="shop") as coordinator:
        ...     with coordinator.transaction(), outside(), replica.connect() as connection:
        ...         connection.scalar(text("select 1"))
        1
    """
    return current.Outside()


def watch() -> None:
    """Install the hooks. Django's connections in other threads get theirs when they connect."""
    if "sqlalchemy" in sys.modules:
        _watch_sqlalchemy()
    for wrapper in _django_connections():
        _watch_django_connection(wrapper, known=wrapper.connection)


def refuse_inside_atomic(txn: TransactionState) -> None:
    """Raise UsageError if an ``atomic`` block of Django encloses a block that is about to begin."""
    for wrapper in () if current.is_outside() else _django_connections():
        if wrapper.in_atomic_block and not is_in_test_case(wrapper) and owners.get(wrapper) is not txn:
            raise UsageError(
                f"transaction {txn.gtid} would commit even if the atomic block of the database {wrapper.alias!r} "
                "around it fails; begin it outside of such blocks (with ATOMIC_REQUESTS the view needs "
                "@transaction.non_atomic_requests)"
            )


def refuse_inside_dependency(txn: TransactionState) -> None:
    """Raise UsageError if a ``def`` generator that FastAPI runs as a dependency is about to begin a block.

    FastAPI runs it in a copy of the request's context, so the path operation could not see the block.
    """
    if "fastapi" not in sys.modules or current.is_outside():
        return
    frame = inspect.currentframe()
    while frame is not None and (frame.f_code.co_flags & inspect.CO_GENERATOR or _package(frame) in _WRAPPERS):
        is_entering = (_package(frame), frame.f_code.co_name) == ("contextlib", "__enter__")
        frame = frame.f_back
        if is_entering and frame is not None and _package(frame) == "anyio":
            raise UsageError(
                f"transaction {txn.gtid} is in a `def` dependency, which FastAPI hides from the path operation, so "
                "other blocks and statements would not share its outcome; use transactions.fastapi.transactional, "
                "or move a block that ends before the `yield` into a function of its own"
            )


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def is_in_test_case(wrapper: Any) -> bool:
    """Return True if a connection is in the ``atomic`` blocks of Django's ``TestCase``, and in no others."""
    blocks = wrapper.atomic_blocks
    return bool(blocks) and all(getattr(block, "_from_testcase", False) for block in blocks)


def _check(connection: Any, describe: Callable[[Any], str]) -> None:
    """Raise UsageError unless a statement on the connection would share the outcome of the block around it."""
    block, owner = current.distributed(), owners.get(connection)
    if block is not None and block.state is not owner:
        raise UsageError(
            f"{describe(connection)} is not enlisted in {block.name}, so its statement would not share the outcome; "
            "pass it to tx.enlist (and await that with asyncio), or run the statement in `with transactions.outside():`"
        )
    if owner is None:
        return
    if block is not None:
        owner.check_active()
    elif owner.is_in_block and current.is_outside():
        raise UsageError(
            f"{describe(connection)} is enlisted in transaction {owner.gtid}, so its statement cannot run outside of "
            "it; use another connection"
        )
    owner.savepoints.note_use()


# ---- SQLAlchemy


@cache
def _watch_sqlalchemy() -> None:
    from sqlalchemy import event
    from sqlalchemy.engine import Engine

    event.listen(Engine, "before_cursor_execute", lambda connection, *_: _check(connection, _describe_sqlalchemy))


def _describe_sqlalchemy(connection: Any) -> str:
    return f"the Session or Connection for {connection.engine.url.set(query={})!r}"


# ---- Django


class _DjangoHook:
    """The execute wrapper of one connection. ``known`` is the driver's connection that has last been used."""

    def __init__(self, known: Any) -> None:
        self._known = known

    def __call__(self, execute: Callable[..., Any], statement: Any, parameters: Any, many: bool, context: Any) -> Any:
        wrapper = context["connection"]
        try:
            _check(wrapper, _describe_django)
        except UsageError:
            if wrapper.connection is not self._known and wrapper not in owners:
                # The statement may be one that sets the new connection up, and Django would not repeat it.
                wrapper.close()
            raise
        self._known = wrapper.connection
        return execute(statement, parameters, many, context)


def _django_connections() -> list[Any]:
    """Return this thread's connections, and make sure that later ones are watched."""
    if "django.db" not in sys.modules:
        return []
    from django.conf import settings
    from django.db import connections

    _watch_django()
    return list(connections.all(initialized_only=True)) if settings.configured else []


@cache
def _watch_django() -> None:
    from django.db.backends.signals import connection_created

    connection_created.connect(_watch_django_connection)


def _watch_django_connection(connection: Any, known: Any = None, **_: object) -> None:
    if not any(isinstance(hook, _DjangoHook) for hook in connection.execute_wrappers):
        # Django removes the application's own wrappers from the end of this list.
        connection.execute_wrappers.insert(0, _DjangoHook(known))


def _describe_django(wrapper: Any) -> str:
    return f"Django's connections[{wrapper.alias!r}]"
