"""The decision log: one record per transaction, written once by compare-and-set.

Any process that finds a transaction can finish it from its record.

Records are eventually deleted, and a process that was paused must not decide such a transaction a second time. So the
log has a *horizon*: a transaction whose deadline is before it can no longer be decided. The horizon is raised first,
and then the records before it are deleted. A transaction that has no record and is before the horizon is aborted
(presumed abort), because a COMMIT is deleted only after every branch is known to have committed.

The log also has compare-and-set *registers*, for a participant whose server cannot store what recovery needs (Kafka).
Registers are linearizable, belong to one space and one participant, and are never deleted. They also hold the log's
identity and history (``enrollments``).
"""

import re
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from quorate.errors import UsageError
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.flow import Flow, invoke
from quorate.transactions.protocol.participant import Participant
from quorate.transactions.protocol.records import Decision, DecisionRecord

TOO_LATE = "its time was up long ago, and its record is forgotten"
REGISTER_BYTES_MAX = 900_000
"""The size limit of a register's value. It fits in one value of the key-value store."""
PAGE = 1000
"""The number of settled records that a caller who needs many reads at once."""
_REGISTER_NAME = re.compile(r"[a-z0-9]{1,32}\Z")


class Register(NamedTuple):
    """A register as it was read. ``version`` counts its writes, from 1."""

    name: str
    version: int
    value: bytes


class DecisionLog(Protocol):
    """The interface of a decision log.

    Each method may be a plain function, a coroutine function or a flow, like those of a participant. All methods raise
    QuorateError if the log is unavailable, even temporarily. A remote log must limit the time of each request itself,
    because the coordinator waits for the response.
    """

    @property
    def last_resource(self) -> Participant | None:
        """The participant whose database holds the log, or None. Its branch commits together with the decision."""

    @property
    def unreadable(self) -> Sequence[str]:
        """The invalid entries that the last call of ``records`` skipped, each with its error."""

    def decide(self, record: DecisionRecord, attached_writes: Any = None) -> Any:
        """Store a decision unless the transaction already has one. The call is idempotent.

        Args:
            record: The proposed decision.
            attached_writes: Writes to the log's own store that are applied atomically with a COMMIT, or None.

        Returns:
            The ``DecisionRecord`` that is stored for ``record.gtid``. It is durable.

        Raises:
            VotedNoError: ``attached_writes`` have failed, as by a conflict. The caller then proposes ABORT, which
                shows whether the COMMIT was stored all the same.
        """

    def read(self, gtid: Gtid) -> Any:
        """Return the transaction's ``DecisionRecord``, a presumed abort if it is before the horizon, or None."""

    def records(self) -> Any:
        """Return a sequence of the records that are not ``settled``, at a cost that the others do not add to.

        Invalid entries are skipped. They are listed in ``unreadable``.
        """

    def finished(self, after: str, limit: int) -> Any:
        """Return the first ``limit`` settled records whose id sorts after ``after``, in the order of the ids.

        That is the order of their start. Fewer are returned only at the end. Invalid entries are skipped.
        """

    def amend(self, records: Sequence[DecisionRecord]) -> Any:
        """Merge ``done``, ``heuristic`` and ``branches`` into the stored records (see ``records.amended``).

        Other processes' amendments are kept, and deleted records stay deleted. The change need not be durable on
        return. A new heuristic outcome makes a settled record unsettled again.
        """

    def forget(self, gtids: Sequence[Gtid], horizon: float) -> Any:
        """Raise the horizon to ``horizon`` (seconds since the Unix epoch), and then delete these records."""

    def registers(self, participant: str) -> Any:
        """Return a sequence of the participant's ``Register``, ordered by name.

        It reflects every write that completed before the call, and no write that could still be lost.
        """

    def read_register(self, participant: str, name: str) -> Any:
        """Return the ``Register``, or None if it was never written. The guarantees of ``registers`` apply."""

    def write_register(self, participant: str, name: str, version: int, value: bytes) -> Any:
        """Store ``value`` as version ``version + 1``, if the register has ``version`` (0 if it was never written).

        Returns:
            True if the value is stored and durable, or False if the register has another version and is unchanged.

        Raises:
            UsageError: The name is not 1 to 32 of a-z and 0-9, or the value is too large. Nothing is written.
            QuorateError: The write may have been applied, or may still be.
        """


def all_records(log: DecisionLog) -> Flow[list[DecisionRecord]]:
    """Return all records, settled or not, in the order of their ids."""
    found = {record.gtid.text: record for record in (yield from invoke("log: records", log, log.records))}
    after = ""
    while True:
        page: Sequence[DecisionRecord] = yield from invoke("log: finished", log, log.finished, after, PAGE)
        found.update({record.gtid.text: record for record in page})
        if len(page) < PAGE:
            return [found[text] for text in sorted(found)]
        after = page[-1].gtid.text


def check_register(name: str, value: bytes) -> None:
    """Raise UsageError if a register cannot have this name or this value."""
    if not _REGISTER_NAME.match(name):
        raise UsageError(f"{name!r} is not a valid register name, expected 1 to 32 of a-z and 0-9")
    if len(value) > REGISTER_BYTES_MAX:
        raise UsageError(f"register {name}: a value of {len(value)} bytes, expected at most {REGISTER_BYTES_MAX}")


def presumed_abort(gtid: Gtid, now: float, by: str) -> DecisionRecord:
    """Return the abort record of a transaction that has no record and is before the horizon."""
    return DecisionRecord(gtid, Decision.ABORT, [], now, by, TOO_LATE)
