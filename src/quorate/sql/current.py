"""The record of the transactions and retried attempts that enclose the running code. All three libraries share it.

An ``Attempt`` learns of everything that Quorate commits inside it, so that it is never repeated afterwards. A ``Block``
is an open transaction, which a nested block joins. A ``Distributed`` transaction can neither join nor be joined, so
such nesting is refused.

The record is in a context variable, so it also reaches the tasks and threads that the code starts. Their commits count
for the attempt. They never join a block, because a connection must not be used concurrently.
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
    """One attempt of a function that is retried.

    Attributes:
        seconds_left: Returns the time until the deadline, or None if there is none.
        committed: The name of the first thing that the attempt has committed, or may have. Otherwise it is empty.
        has_joined: Whether the attempt has worked in a transaction that began outside it.
    """

    def __init__(self, seconds_left: Callable[[], float | None]) -> None:
        self.seconds_left = seconds_left
        self.committed = ""
        self.has_joined = False


class Block(_Scope):
    """An open transaction of the running task or thread.

    Attributes:
        connection: The connection or the session.
    """

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._owner = _running()

    def join(self) -> None:
        """Note that the running code works in this transaction. The attempts inside it cannot be repeated alone."""
        for scope in _open_scopes():
            if scope is self:
                return
            if isinstance(scope, Attempt):
                scope.has_joined = True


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


def note_commit(name: object) -> None:
    """Tell the enclosing attempts that something has committed, or that its outcome is unknown."""
    for scope in _open_scopes():
        if isinstance(scope, Attempt):
            scope.committed = scope.committed or str(name)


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
