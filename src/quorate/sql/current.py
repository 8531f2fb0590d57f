"""The record of the transactions and retried attempts that enclose the running code. All three libraries share it.

An ``Attempt`` learns of everything that Quorate commits inside it, so that it is never repeated afterwards. A ``Block``
or a ``Distributed`` transaction is noted so that a nested transaction, which would commit apart from it, is refused.

The record is in a context variable, so it reaches asyncio's tasks and ``to_thread``, but no other thread.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final, Self

from quorate.errors import UsageError


class _Scope:
    """A context manager that is part of the record while it is entered."""

    _parent: "_Scope | None" = None
    _is_open = False

    def __enter__(self) -> Self:
        self._parent, self._is_open = next(_open_scopes(), None), True
        _innermost.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._is_open = False
        # A token could not be reset here, because FastAPI enters and leaves a dependency in different contexts.
        if _innermost.get() is self:
            _innermost.set(self._parent)


_innermost: Final[ContextVar[_Scope | None]] = ContextVar("quorate_transaction", default=None)


class Attempt(_Scope):
    """One attempt of a function that is retried. ``seconds_left`` returns the time until the deadline, or None."""

    def __init__(self, seconds_left: Callable[[], float | None]) -> None:
        self.seconds_left = seconds_left
        self._writes: list[tuple[object, Callable[[], bool]]] = []

    @property
    def committed(self) -> str:
        """After the attempt, the name of the first thing that it has committed, or may have. Otherwise it is empty."""
        return next((str(name) for name, remains in self._writes if remains()), "")


class Block(_Scope):
    """An open transaction of the running task or thread, on this connection or session."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._owner = _running()


class Distributed(_Scope):
    """The ``with`` block of a two-phase commit. Entering it raises UsageError inside any other transaction."""

    def __init__(self, name: str, is_active: Callable[[], bool]) -> None:
        self.name = name
        self.is_active = is_active

    def __enter__(self) -> Self:
        refuse_inside_distributed(self.name)
        if blocks():
            raise UsageError(f"{self.name} would commit even if the transaction around it fails; expected only one")
        return super().__enter__()


def refuse_inside_distributed(name: object) -> None:
    """Raise UsageError if a two-phase commit encloses the running code, which is about to begin a transaction."""
    for scope in _open_scopes():
        if isinstance(scope, Distributed) and scope.is_active():
            raise UsageError(
                f"{name} would commit even if {scope.name} around it fails; pass that transaction on and enlist in it, "
                "or use its on_commit"
            )


def blocks() -> list[Block]:
    """Return the open transactions of the running task or thread, the innermost first."""
    found = [scope for scope in _open_scopes() if isinstance(scope, Block)]
    return found and [block for block in found if block._owner == _running()]


def note_commit(name: object, remains: Callable[[], bool] = lambda: True) -> None:
    """Tell the enclosing attempts that something has committed, or that its outcome is unknown.

    For a released savepoint, ``remains`` returns whether its transaction is still open when an attempt has failed.
    """
    for scope in _open_scopes():
        if isinstance(scope, Attempt):
            scope._writes.append((name, remains))


def seconds_left() -> float | None:
    """Return the time until the deadline of the innermost attempt, or None if there is none."""
    return next((scope.seconds_left() for scope in _open_scopes() if isinstance(scope, Attempt)), None)


def _open_scopes() -> Iterator[_Scope]:
    scope = _innermost.get()
    while scope is not None:
        if scope._is_open:
            yield scope
        scope = scope._parent


def _running() -> object:
    try:
        return asyncio.current_task() or threading.get_ident()
    except RuntimeError:
        return threading.get_ident()
