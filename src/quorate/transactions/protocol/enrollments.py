"""The identity and the history of a decision log, as the enrollments of its coordinators.

Presumed abort concludes from a missing record that a transaction was never committed. That is wrong if the log is
another one, an empty one, or an old copy. So each coordinator process draws a random *enrollment*, which its
transaction ids carry. Before it prepares a transaction, it stores in the log that the enrollment reaches beyond the
transaction's start. One write covers ``ENROLLMENT_EXTENSION``. A log *knows* a transaction if it has the enrollment up
to that point, and recovery aborts no other. An enrollment that a log has lost is never extended, so the log cannot come
to know what it has forgotten.

The times of an enrollment all come from its own process, so other clocks do not matter. Enrollments are kept in
registers, so every ``DecisionLog`` supports them.

A register's value is the JSON ``{enrollment: end}``, with Unix seconds, for its most recently extended enrollments.

A copy that was made after an enrollment's extension knows the transactions of that extension, but may lack their
decisions. It looks exactly like the log of a coordinator that crashed. Only a participant that has committed can reveal
it.

The log keeps the enrollments of about the last 32,000 coordinator processes. If a branch stays prepared while that many
new processes start, an operator must resolve it.
"""

import json
from collections.abc import Callable, Mapping

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, RemoteProtocolError
from quorate.transactions.gtid import Gtid, new_enrollment
from quorate.transactions.protocol.decision_log import TOO_LATE, DecisionLog, Register
from quorate.transactions.protocol.flow import Done, Flow, gather, invoke
from quorate.transactions.protocol.participant import Branch, Outcome, Participant
from quorate.transactions.protocol.records import DecisionRecord
from quorate.transactions.protocol.timings import ENROLLMENT_EXTENSION, ENROLLMENT_IDLE_TIMEOUT, QUERY_TIMEOUT

OWNER = "quorate-enrollments"
"""The participant name of the registers. A register has the enrollments that begin with its name."""
ENROLLMENTS_PER_REGISTER = 32
"""With 1,024 registers, a log keeps about the last 32,000 enrollments."""
UNKNOWN_ENROLLMENT = "it belongs to another decision log, or to a newer copy of this one"
_NAME_LENGTH = 2


class EnrollmentLostError(QuorateError):
    """The decision log no longer has what this process has stored in it."""

    def __init__(self) -> None:
        super().__init__("the decision log was emptied, replaced, or restored from an old copy")


class Enrollments:
    """The enrollments of one coordinator process.

    Args:
        log: The decision log.
        random: Returns at least ``gtid.ENROLLMENT_BITS`` random bits.
        on_lost: Called when the log turns out to have lost an enrollment.
    """

    def __init__(
        self, log: DecisionLog, random: Callable[[], int], on_lost: Callable[[EnrollmentLostError], None]
    ) -> None:
        self._log = log
        self._random = random
        self._on_lost = on_lost
        self._ends: dict[str, float] = {}
        """The time up to which the log is known to have each enrollment, in seconds since the Unix epoch."""
        self._lost: set[str] = set()
        self._begin()

    def _begin(self) -> None:
        enrollment = new_enrollment(self._random())
        self._ends[enrollment] = 0.0
        self._current = enrollment

    def current(self, time: float) -> str:
        """Return the enrollment for a transaction that begins at ``time``."""
        end = self._ends[self._current]
        # After the clock was set back, the enrollment would cover a long time without a write.
        if end and not end - 2 * ENROLLMENT_EXTENSION / SECOND < time < end + ENROLLMENT_IDLE_TIMEOUT / SECOND:
            self._begin()
        return self._current

    def covers(self, gtid: Gtid) -> bool:
        """Return True if the transaction may be prepared without ``extend``."""
        return not gtid.enrollment or (
            gtid.began < self._ends.get(gtid.enrollment, 0.0) and gtid.enrollment not in self._lost
        )

    def extend(self, gtid: Gtid) -> Flow[None]:
        """Make the log know the transaction. Raises EnrollmentLostError, or QuorateError if the log is unavailable."""
        enrollment, log = gtid.enrollment, self._log
        while not self.covers(gtid):
            expected = self._ends.get(enrollment, 0.0)
            version, ends = yield from _read(log, enrollment)
            if ends.get(enrollment, 0.0) < expected and enrollment not in self._lost:
                self._lost.add(enrollment)
                self._begin()
                self._on_lost(EnrollmentLostError())
            if enrollment in self._lost:
                raise EnrollmentLostError
            end = ends.pop(enrollment, 0.0)
            if end <= gtid.began:
                end = round(gtid.began + ENROLLMENT_EXTENSION / SECOND, 3)
                value = json.dumps(dict([*ends.items(), (enrollment, end)][-ENROLLMENTS_PER_REGISTER:])).encode()
                arguments = (OWNER, enrollment[:_NAME_LENGTH], version, value)
                if not (yield from invoke("log: write the enrollment's register", log, log.write_register, *arguments)):
                    continue
            self._ends[enrollment] = max(end, self._ends.get(enrollment, 0.0))


def _read(log: DecisionLog, enrollment: str) -> Flow[tuple[int, dict[str, float]]]:
    """Return the version of the enrollment's register, and the end of each enrollment in it."""
    name = enrollment[:_NAME_LENGTH]
    register: Register | None = yield from invoke(
        "log: read the enrollment's register", log, log.read_register, OWNER, name
    )
    if register is None:
        return 0, {}
    try:
        return register.version, {one: float(end) for one, end in json.loads(register.value).items()}
    except (ValueError, TypeError, AttributeError) as error:
        raise RemoteProtocolError(f"the register {OWNER}/{name} of the decision log is invalid: {error!r}") from None


def knows(log: DecisionLog, gtid: Gtid) -> Flow[bool]:
    """Return True if the transaction was prepared under this log, and not under another one or a later state of it."""
    if not gtid.enrollment:
        return True
    _, ends = yield from _read(log, gtid.enrollment)
    return gtid.began < ends.get(gtid.enrollment, 0.0)


class OrphanCheck:
    """Finds *orphans*: prepared transactions whose decision the log may have lost. It serves one sweep or command."""

    def __init__(self, participants: Mapping[str, Participant], log: DecisionLog) -> None:
        self._participants = dict(participants)
        self._log = log

    def why(self, gtid: Gtid) -> Flow[str | None]:
        """Return the reason why a transaction without a record must not be presumed aborted, or None.

        A participant that does not respond is not asked again, and does not prevent an abort. Otherwise its outage
        would keep the locks of all others.
        """
        if not gtid.enrollment:
            return None
        queried = dict(self._participants)
        results = yield from gather(
            [invoke(f"sweep {name}: outcome", one, one.outcome, Branch(gtid, name)) for name, one in queried.items()],
            QUERY_TIMEOUT / SECOND,
        )
        committed = []
        for name, result in zip(queried, results, strict=True):
            if not isinstance(result, Done):
                self._participants.pop(name, None)
            elif result.value is Outcome.COMMITTED:
                committed.append(name)
        if committed:
            # Its coordinator may have decided since the caller looked.
            record: DecisionRecord | None = yield from invoke("sweep log: read", self._log, self._log.read, gtid)
            if record is None or record.reason == TOO_LATE:
                return f"it is committed at {', '.join(committed)}, but this decision log has no decision"
            return None
        return None if (yield from knows(self._log, gtid)) else UNKNOWN_ENROLLMENT
