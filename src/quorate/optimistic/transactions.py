"""The SQL transaction of one attempt. It includes whatever ``change`` writes on the same connection.

Only the commit can leave the outcome unknown. After any earlier failure, the database rolls back.
"""

from abc import ABC, abstractmethod
from contextlib import suppress
from urllib.parse import quote

from quorate.errors import QuorateError, UsageError
from quorate.optimistic.conflicts import causes, is_after_commit, is_conflict, is_missing_savepoint, sqlstate
from quorate.optimistic.core import Steps, Value
from quorate.optimistic.errors import ConflictError, OutcomeUnknownError

_CONSTRAINT_ERRORS = ("22", "23", "P0")
"""The classes of SQLSTATE with which a deferred constraint or trigger refuses a commit."""
_ENDED = ("25P01", "25P02", "3B001")
"""PostgreSQL's errors for no transaction, a failed one, and a missing savepoint."""


class Transaction(ABC):
    """Begins and ends a transaction in the way of one library."""

    dialect: str

    @abstractmethod
    def begin(self) -> Steps[bool]:
        """Begin, or return False if the caller has a transaction open."""

    @abstractmethod
    def commit(self) -> Steps[None]: ...

    @abstractmethod
    def rollback(self) -> Steps[None]: ...

    @abstractmethod
    def execute(self, sql: str) -> Steps[object]: ...

    def unbroken(self, resource: object, steps: Steps[Value]) -> Steps[Value]:
        """Run steps that call the application, and raise UsageError unless they leave this transaction usable.

        After a deadlock, MySQL silently goes on in a new transaction. After any error, PostgreSQL turns COMMIT into
        ROLLBACK. A savepoint can be released only if neither has happened, and no code has committed or rolled back.
        """
        if self.dialect == "sqlite":
            # Under SQLAlchemy, sqlite3 has not begun yet, so releasing the outermost savepoint would commit.
            yield from self.execute("savepoint quorate_outermost")
        yield from self.execute("savepoint quorate_attempt")
        value = yield from steps
        try:
            yield from self.execute("release savepoint quorate_attempt")
        except Exception as error:
            if any(map(_has_ended, causes(error))):
                raise ended_early(resource) from None
            raise
        return value

    def reading(self, steps: Steps[Value]) -> Steps[Value]:
        """Run the steps in the caller's transaction, or else leave none open."""
        if not (yield from self.begin()):
            return (yield from steps)
        return (yield from self._finish(steps, self.commit()))

    def writing(self, resource: object, steps: Steps[Value]) -> Steps[Value]:
        """Run the steps in a transaction of their own."""
        if not (yield from self.begin()):
            raise UsageError(
                f"the update of {resource} is inside a transaction, which it cannot retry; "
                "end that transaction first, and move its writes into change"
            )
        try:
            return (yield from self._finish(steps, self._commit_write(resource)))
        except Exception as error:
            # SQLite does not let a reader wait to become a writer.
            is_busy = any(_sqlite_code(found).startswith("SQLITE_BUSY") for found in causes(error))
            if is_busy and not is_after_commit(error):
                raise ConflictError(f"another connection has locked the database of {resource}") from error
            raise

    def _finish(self, steps: Steps[Value], commit: Steps[None]) -> Steps[Value]:
        try:
            value = yield from steps
            yield from commit
        except GeneratorExit:
            raise  # A closed generator cannot yield a rollback.
        except BaseException:
            with suppress(Exception):  # The first error says why the connection is broken.
                yield from self.rollback()
            raise
        return value

    def _commit_write(self, resource: object) -> Steps[None]:
        try:
            yield from self.commit()
        except Exception as error:
            if is_after_commit(error) or is_conflict(error) or any(map(_is_definite_failure, causes(error))):
                raise
            raise OutcomeUnknownError(f"the commit of {resource} was not confirmed, and may have succeeded") from error


def ended_early(resource: object) -> UsageError:
    """Return the error for a broken attempt. It is not retried, because a part may have been committed."""
    return UsageError(
        f"the transaction of {resource} ended early, expected change and the model's hooks not to commit, "
        "roll back, or catch an error that aborts the transaction, such as a deadlock"
    )


def _has_ended(error: BaseException) -> bool:
    return sqlstate(error) in _ENDED or is_missing_savepoint(error) or _sqlite_code(error) == "SQLITE_ERROR"


def _is_definite_failure(error: BaseException) -> bool:
    """Return whether the error shows that nothing was committed. The outbox refuses an event that was not awaited."""
    in_sqlite = _sqlite_code(error).startswith(("SQLITE_BUSY", "SQLITE_CONSTRAINT"))
    return in_sqlite or sqlstate(error).startswith(_CONSTRAINT_ERRORS) or isinstance(error, QuorateError)


def _sqlite_code(error: BaseException) -> str:
    return getattr(error, "sqlite_errorname", "")


def version_text(resource: object, version: object) -> str:
    """Return the value of a version column in a form that fits an ETag."""
    if version is None:
        raise UsageError(f"the version of {resource} is NULL, expected a column such as: bigint not null default 1")
    return quote(str(version))
