"""The errors of ``read`` and ``update``."""

from quorate.errors import QuorateError


class ConflictError(QuorateError):
    """Another writer came between the read and the write. The attempt had no effect, so it is repeated."""

    __optimistic_conflict__ = True


class MissingValueError(QuorateError, LookupError):
    """The row or key does not exist. Nothing was written."""


class VersionMismatchError(QuorateError):
    """The value does not have the version that the caller gave. Nothing was written, and it is never retried."""

    __optimistic_conflict__ = False


class OutcomeUnknownError(QuorateError):
    """The write was sent, but not confirmed. It was applied once or not at all, and is never retried."""

    __optimistic_conflict__ = False
