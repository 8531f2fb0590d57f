"""Attempts that also learn what Django and SQLAlchemy write inside them.

``sql.current`` only knows of Quorate's own commits. The modules ``django_hooks`` and ``sqlalchemy_hooks`` report those
of the application here, so that a function is not repeated after a part of its work has become permanent.

``retry`` therefore knows of Quorate's blocks, even if they have only read, of updates of keys, and of the rows that
Django or SQLAlchemy have written. A write also counts if it stays in an ``atomic`` block that began outside the
function. To hide a write that may be repeated, such as a log of attempts, call it through
``contextvars.Context().run``.

A task that outlives a failed attempt, as with ``asyncio.gather``, cannot apply its change twice either. If its block is
still open, ``retry`` raises ``PartialCommitError``. If the block begins only later, it raises ``UsageError``.
"""

import re
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final, Protocol, Self

from quorate.sql.current import Attempt

_WRITE: Final = re.compile(
    r"(?>\s+|\(|--[^\n]*|/\*.*?\*/)*"
    r"(?:(?:insert|update|delete|merge|replace|call)\b|with\b.*[()]\s*(?:insert|update|delete|merge)\b)",
    re.IGNORECASE | re.DOTALL,
)


class OrmWrite(Protocol):
    """The writes of an attempt in one transaction of an ORM."""

    def remains(self) -> bool:
        """After the attempt, return False if the writes are known to be undone."""

    def detach(self) -> None:
        """Remove any trace from the application's connection, because the attempt has ended."""


class WatchedAttempt(Attempt):
    """An attempt with the writes of the ORMs.

    Attributes:
        orm_writes: The writes, by a key that the ORM's module chooses.
        reset_instances: In a repetition, the Django instances among the arguments. None in a first attempt.
        safe_instances: The ``id`` of each Django instance that a repetition may save.
    """

    def __init__(self, seconds_left: Callable[[], float | None], reset_instances: list[Any] | None = None) -> None:
        super().__init__(seconds_left)
        self.orm_writes: dict[object, OrmWrite] = {}
        self.reset_instances = reset_instances
        self.safe_instances = {id(instance) for instance in reset_instances or () if instance._state.adding}
        self.is_running = False
        self._enclosing: list[WatchedAttempt] = []

    def __enter__(self) -> Self:
        self._enclosing, self.is_running = running_attempts(), True
        _attempts.set((*self._enclosing, self))
        return super().__enter__()

    def __exit__(self, *error: object) -> None:
        self.is_running = False
        _attempts.set(tuple(self._enclosing))
        for write in self.orm_writes.values():
            write.detach()
        super().__exit__(*error)

    @property
    def committed(self) -> str:
        return self.committed_beside("")

    def committed_beside(self, ignored: str) -> str:
        """Like ``committed``, but without the write that has this name."""
        writes = [*self._writes, *((write, write.remains) for write in self.orm_writes.values())]
        return next((str(name) for name, remains in writes if remains() and str(name) != ignored), "")


_attempts: Final[ContextVar[tuple[WatchedAttempt, ...]]] = ContextVar("quorate_attempts", default=())


def running_attempts() -> list[WatchedAttempt]:
    """Return the attempts around the running code."""
    return [attempt for attempt in _attempts.get() if attempt.is_running]


def has_written(statement: object, cursor: Any, vendor: str) -> bool:
    """Return whether a statement has changed rows.

    Neither ORM says so, and the DB-API gives a query a row count too. So the statement's verb has to decide, which
    misses a function that writes inside a SELECT.
    """
    if not _WRITE.match(str(statement)):
        return False
    # With RETURNING, sqlite3 counts the rows only when they are fetched.
    return bool(cursor.rowcount != 0 or (vendor == "sqlite" and cursor.description))
