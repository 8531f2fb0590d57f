"""The errors of the key-value clients. They also raise ``quorate.errors.UsageError`` for invalid arguments."""

from collections.abc import Sequence

from quorate.errors import QuorateError
from quorate.servers.kv.protocol.results import KeyConflict, Locker


class KvError(QuorateError):
    """The base class of the client's errors."""


class ConflictError(KvError):
    """A condition did not hold, so nothing was written.

    Attributes:
        conflicts: A ``KeyConflict`` for each failed condition, with the key and its current version.
    """

    __optimistic_conflict__ = True
    """Lets ``quorate.optimistic`` recognize this error without importing this module."""

    def __init__(self, conflicts: Sequence[KeyConflict]) -> None:
        self.conflicts = list(conflicts)
        shown = ", ".join(
            f"{found.key.decode('utf-8', 'backslashreplace')} is at version {found.version}"
            if found.version
            else f"{found.key.decode('utf-8', 'backslashreplace')} does not exist"
            for found in self.conflicts[:5]
        )
        more = f" and {len(self.conflicts) - 5} more" if len(self.conflicts) > 5 else ""
        super().__init__(f"conflict: {shown}{more}")


class DeadlineExceededError(KvError):
    """The call did not complete within its time limit.

    Args:
        operation: The name of the call, for the message.
        seconds: The call's time limit.
        reason: The cause of the delay, if it is known.

    Attributes:
        maybe_done: True if the write may have been applied, or may still be.
    """

    def __init__(self, operation: str, seconds: float, maybe_done: bool, reason: str = "") -> None:
        self.maybe_done = maybe_done
        outcome = "; the write may or may not have been applied" if maybe_done else ""
        why = f" ({reason})" if reason else ""
        super().__init__(f"{operation}: timed out after {seconds:g} s{why}{outcome}")


class LockedError(DeadlineExceededError):
    """The keys stayed locked until the deadline, so nothing was written.

    The transactions that hold the locks are prepared, and their coordinator or recovery has yet to finish them.

    Args:
        operation: The name of the call, for the message.
        seconds: The call's time limit.
        lockers: The intents that lock the keys.

    Attributes:
        transactions: The ids of those transactions.
    """

    def __init__(self, operation: str, seconds: float, lockers: Sequence[Locker]) -> None:
        self.transactions = list(dict.fromkeys(locker.transaction for locker in lockers))
        shown = ", ".join(self.transactions[:3]) + (", …" if len(self.transactions) > 3 else "")
        super().__init__(operation, seconds, False, f"keys are locked by transaction {shown}")


class OutcomeUnknownError(KvError):
    """The write was sent, but its session has expired, so its outcome can no longer be determined."""


class LeaseExpiredError(KvError):
    """The lease has expired or was revoked, and its keys were deleted."""


class CompactedError(KvError):
    """The requested revision has been compacted.

    Attributes:
        revision: The oldest revision that can still be read.
    """

    def __init__(self, revision: int) -> None:
        self.revision = revision
        super().__init__(f"revisions before {revision} are compacted")


class RequestRejectedError(KvError):
    """The store or the client rejected the request. The message gives the reason."""
