"""The errors of transactions and participants. Invalid calls raise ``quorate.errors.UsageError``."""

from collections.abc import Mapping

from quorate.errors import QuorateError, UsageError
from quorate.sql.drivers import class_names
from quorate.sql.session import ConnectionBrokenError as ConnectionBrokenError
from quorate.sql.session import ParticipantError as ParticipantError

_WRAPPERS = frozenset(("django.DatabaseError", "sqlalchemy.DBAPIError"))


class TransactionError(QuorateError):
    """The base class of errors about a transaction's outcome.

    Attributes:
        gtid: The global transaction id, for ``quorate txn describe``.
    """

    def __init__(self, gtid: str, message: str) -> None:
        # ``args`` keeps the arguments of the subclass, because Celery's JSON serializer calls it with them.
        self.gtid = gtid
        self._message = message

    def __str__(self) -> str:
        return f"transaction {self.gtid}: {self._message}"


class AbortedError(TransactionError):
    """The transaction is not committed anywhere, and never will be.

    ``__cause__`` is the participant's error, if any.
    """


class InDoubtError(TransactionError):
    """This process does not know the outcome. There will be one decision, and every participant will apply it."""


class NotYetAppliedError(InDoubtError):
    """The transaction is committed, but some participants have not applied it. Recovery will notify them.

    Attributes:
        waiting: The last error of each of those participants, by name.
    """

    def __init__(self, gtid: str, waiting: Mapping[str, str]) -> None:
        self.waiting = dict(waiting)
        message = "; ".join(f"{name}: {why}" for name, why in sorted(waiting.items()))
        super().__init__(gtid, f"committed, but not applied yet everywhere ({message})")


class HeuristicOutcomeError(TransactionError):
    """A branch was ended outside the coordinator, perhaps against the decision. Check and repair the data by hand.

    This is XA's heuristic outcome.

    Args:
        gtid: The global transaction id.

    Attributes:
        decision: "commit" or "abort".
        others: The actual outcome of each deviating branch, by participant.
        recorded: True if the decision log has recorded it, so that ``quorate txn list`` shows it.
    """

    def __init__(self, gtid: str, decision: str, others: Mapping[str, str], recorded: bool = True) -> None:
        self.decision = decision
        self.others = dict(others)
        self.recorded = recorded
        message = "; ".join(f"{name} {what}" for name, what in sorted(others.items()))
        lost = "" if recorded else " (and the decision log could not be updated)"
        super().__init__(gtid, f"decided to {decision}, but {message}{lost}")


class ConfigurationError(UsageError):
    """A participant is not set up for two-phase commit. The message says what to change."""


class VotedNoError(ParticipantError):
    """The participant refuses to commit.

    The coordinator does not assume that the participant has rolled the branch back, so it still requests a rollback.
    """


class BranchEndedError(ParticipantError):
    """The branch was ended on its own connection, bypassing the coordinator.

    Attributes:
        what: The known outcome, such as "committed on its own connection".
    """

    def __init__(self, what: str) -> None:
        super().__init__(f"it was {what}")
        self.what = what


class UnknownBranchError(ParticipantError):
    """The participant has no such prepared branch (XAER_NOTA in XA). This does not say how the branch ended."""


class StepTimeoutError(ParticipantError):
    """The response did not arrive in time. The request may still be applied."""


def is_lock_wait_timeout(error: BaseException) -> bool:
    """Return True for the error with which a database ends a wait for a lock, also inside a framework's error."""
    found = error.__cause__ if class_names(error) & _WRAPPERS and error.__cause__ else error
    return getattr(found, "sqlstate", None) == "55P03" or found.args[:1] == (1205,)


def describe(error: BaseException) -> str:
    """Return an error's message, or the name of its class if it has none."""
    return str(error) or type(error).__name__
