"""The errors of optimistic locking."""

from quorate.errors import QuorateError


class ConflictError(QuorateError):
    """Another writer changed the value between the read and the write, and the update had no effect.

    You see this error only inside your own transaction. Roll that back, and repeat it from its start.
    """

    __optimistic_conflict__ = True


class MissingValueError(QuorateError, LookupError):
    """The row or key does not exist. Nothing was written."""


class VersionMismatchError(QuorateError):
    """The value does not have the version that the caller gave. Nothing was written. This error is never retried."""

    __optimistic_conflict__ = False


class VersionRequiredError(VersionMismatchError):
    """The version is None, as when a request has no ``If-Match`` header. Nothing was written. Respond with 428."""


class NotWritableError(QuorateError):
    """The write matched no row, although no other writer has changed it. Nothing was written."""


class OutcomeUnknownError(QuorateError):
    """The write was sent, but not confirmed. It was applied once or not at all, and is never retried."""

    __optimistic_conflict__ = False


class AfterCommitError(QuorateError):
    """The transaction has committed, but one of your hooks then raised ``__cause__``. This error is never retried."""

    __optimistic_conflict__ = False


class PartialCommitError(QuorateError):
    """A function has committed something, and then met the conflict ``__cause__``. This error is never retried.

    What it had committed stays. Put all its writes into one transaction, or retry each of them separately.
    """

    __optimistic_conflict__ = False
