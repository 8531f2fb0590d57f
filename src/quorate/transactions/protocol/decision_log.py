"""The decision log: one record per transaction, written once by compare-and-set.

Any process that finds a transaction can finish it from its record.

Records are eventually deleted, and a process that was paused must not decide such a transaction a second time. So the
log has a *horizon*: a transaction whose deadline is before it can no longer be decided. The horizon is raised first,
and then the records before it are deleted. A transaction that has no record and is before the horizon is aborted
(presumed abort), because a COMMIT is deleted only after every branch is known to have committed.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.records import Decision, DecisionRecord

TOO_LATE = "its time was up long ago, and its record is forgotten"


class DecisionLog(Protocol):
    """The interface of a decision log.

    Each method may be a plain function, a coroutine function or a flow, like those of a participant. All methods raise
    QuorateError if the log is unavailable, even temporarily. A remote log must limit the time of each request itself,
    because the coordinator waits for the response.
    """

    def decide(self, record: DecisionRecord, attached_writes: Any = None) -> Any:
        """Store a decision unless the transaction already has one. The call is idempotent.

        Args:
            record: The proposed decision.
            attached_writes: Writes to the log's own store that are applied atomically with a COMMIT, or None.

        Returns:
            The ``DecisionRecord`` that is stored for ``record.gtid``. It is durable.

        Raises:
            VotedNoError: The conditions of ``attached_writes`` do not hold.
        """

    def read(self, gtid: Gtid) -> Any:
        """Return the transaction's ``DecisionRecord``, a presumed abort if it is before the horizon, or None."""

    def records(self) -> Any:
        """Return a sequence of all records.

        Invalid entries are skipped. A log may list them, each with its error, in an attribute ``unreadable``.
        """

    def amend(self, records: Sequence[DecisionRecord]) -> Any:
        """Merge ``done``, ``heuristic`` and ``branches`` into the stored records (see ``records.amended``).

        Other processes' amendments are kept, and deleted records stay deleted. The change need not be durable on
        return.
        """

    def forget(self, gtids: Sequence[Gtid], horizon: float) -> Any:
        """Raise the horizon to ``horizon`` (seconds since the Unix epoch), and then delete these records."""

    def claim_sweep(self, by: str, now: float, every: float) -> Any:
        """Return True if coordinator ``by`` should sweep now, because none has in the last ``every`` seconds."""

    def close(self) -> Any: ...


def presumed_abort(gtid: Gtid, now: float, by: str) -> DecisionRecord:
    """Return the abort record of a transaction that has no record and is before the horizon."""
    return DecisionRecord(gtid, Decision.ABORT, [], now, by, TOO_LATE)
