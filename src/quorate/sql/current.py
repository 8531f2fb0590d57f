"""The record of the transactions and retried attempts that enclose the running code. All three libraries share it.

An ``Attempt`` learns of everything that Quorate commits inside it, so that it is never repeated afterwards. A ``Block``
or a ``Distributed`` transaction is noted so that work which would commit apart from it is refused. ``Outside`` hides
those transactions from the code inside it.

The record is in a context variable, so it reaches asyncio's tasks and ``to_thread``, but no other thread.
"""

from collections.abc import Callable, Iterator
from contextvars import ContextVar
from itertools import takewhile
from typing import Any, Final, Self

from quorate.errors import UsageError


class _Scope:
    """A context manager that is part of the record while it is entered."""

    _parent: _Scope | None = None
    _is_open = False
    is_repeated = False
    """True for an attempt that has been given up. It stays in the record of the tasks that it has left behind."""
    is_aborted = False
    """True for a two-phase commit whose block has ended with an abort. It stays in the record of those tasks too."""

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

    def __exit__(self, *_: object) -> None:
        # Also drop a block that a suspended generator has left open, or the caller would stay inside this attempt.
        self._is_open = False
        _innermost.set(self._parent)

    @property
    def committed(self) -> str:
        """After the attempt, the name of the first thing that it has committed or may still commit, or ""."""
        return next((str(name) for name, remains in self._writes if remains()), "")


class Block(_Scope):
    """An open transaction on this connection or session."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection


class Distributed(_Scope):
    """The ``with`` block of a two-phase commit. ``transaction`` is the application's object, ``state`` its state.

    ``has_abandoned`` returns True if the transaction was aborted, and the running task is one that its block started.
    """

    def __init__(
        self,
        name: str,
        transaction: Any,
        state: object,
        is_active: Callable[[], bool],
        has_abandoned: Callable[[], bool],
    ) -> None:
        self.name = name
        self.transaction = transaction
        self.state = state
        self.is_active = is_active
        self.has_abandoned = has_abandoned

    def check(self) -> None:
        """Raise UsageError if any other transaction encloses the running code."""
        refuse_inside_distributed(self.name)
        if blocks():
            raise UsageError(f"{self.name} would commit even if the transaction around it fails; expected only one")
        for scope in _visible_scopes():
            if isinstance(scope, Distributed) and scope.has_abandoned():
                raise UsageError(
                    f"{self.name} is in a task of {scope.name}, which was aborted, so it would commit alone; use "
                    "`with transactions.outside():` for independent work"
                )


class Outside(_Scope):
    """Work that is meant to be independent of the transactions around it."""

    def __exit__(self, *_: object) -> None:
        # The scope stays open for the tasks that were started in it.
        _innermost.set(self._parent)


def distributed() -> Distributed | None:
    """Return the two-phase commit around the running code, or None."""
    return next((scope for scope in _visible_scopes() if isinstance(scope, Distributed) and scope.is_active()), None)


def is_outside() -> bool:
    """Return True if the application has declared the running code independent of the transactions around it."""
    return distributed() is None and any(isinstance(scope, Outside) for scope in _open_scopes())


def refuse_inside_distributed(name: object) -> None:
    """Raise UsageError if a two-phase commit encloses the running code, which is about to begin a transaction."""
    if scope := distributed():
        raise UsageError(
            f"{name} would commit even if {scope.name} around it fails; enlist in that transaction, or use "
            "`with transactions.outside():` for independent work"
        )


def blocks() -> list[Block]:
    """Return the open transactions around the running code, the innermost first."""
    return [scope for scope in _visible_scopes() if isinstance(scope, Block)]


def note_commit(name: object, remains: Callable[[], bool]) -> None:
    """Tell the enclosing attempts of a write that may commit. Call this first, because a task can outlive its attempt.

    ``remains`` is called when an attempt has failed. It returns False if the write is known to be undone.

    Raises:
        UsageError: The running task was left behind by an attempt that has been repeated.
    """
    for scope in _open_scopes():
        if scope.is_repeated:
            raise UsageError(f"{name} is in a task of an attempt that has been repeated, so it would be applied twice")
        if isinstance(scope, Attempt):
            scope._writes.append((name, remains))


def seconds_left() -> float | None:
    """Return the time until the deadline of the innermost attempt, or None if there is none."""
    return next((scope.seconds_left() for scope in _open_scopes() if isinstance(scope, Attempt)), None)


def _visible_scopes() -> Iterator[_Scope]:
    return takewhile(lambda scope: not isinstance(scope, Outside), _open_scopes())


def _open_scopes() -> Iterator[_Scope]:
    scope = _innermost.get()
    while scope is not None:
        if scope._is_open or scope.is_repeated or scope.is_aborted:
            yield scope
        scope = scope._parent
