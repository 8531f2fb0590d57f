"""The participant interface (an XA resource manager). Implement it to enlist a system of your own.

Each method may be a plain function, a coroutine function (for the asyncio coordinator), or a generator function that
is a flow (``flow``). If plain methods block, set ``blocks = True`` in the class. They are then called in threads,
several at a time, whenever they would delay other work. In the repository, ``lab.checkers.conformance`` tests a
participant, and ``examples/folder.py`` is a complete one.

The states of a branch are::

    prepare ──yes──▶ prepared ──commit──▶ committed
       │                 └──rollback──▶ rolled back
       ├──read only──▶ (no second phase)
       └──no──▶ rolled back

Only ``outcome`` determines how a branch ended. "No such branch" does not, because a participant also says that if it
committed the branch earlier, lost it, or has not yet detached it from a broken connection.
"""

# ruff: noqa: B027  # optional methods are empty

from abc import ABC, abstractmethod
from collections.abc import Sequence
from enum import Enum
from typing import Any

from quorate.transactions.errors import ParticipantError
from quorate.transactions.gtid import Gtid


class Vote(Enum):
    """The result of ``Participant.prepare``.

    Attributes:
        YES: The branch is prepared.
        GUARDS: The branch is prepared and wrote nothing. Its locks may guard what the other branches wrote, so it
            commits after them.
        READ_ONLY: The branch needs no second phase (XA_RDONLY).
        NO: The branch cannot commit. Raising an exception also means NO, and gives the application a cause.
    """

    YES = "yes"
    GUARDS = "yes, with locks alone"
    READ_ONLY = "read only"
    NO = "no"


class Outcome(Enum):
    """The state of a branch. UNKNOWN means that the participant cannot determine it, at least for now."""

    COMMITTED = "committed"
    ABORTED = "rolled back"
    PREPARED = "prepared"
    UNKNOWN = "unknown"


class Branch:
    """One participant's part of a transaction.

    Attributes:
        gtid: The global transaction id.
        participant: The participant's name, which is the branch qualifier.
        token: A string that ``prepare`` may set and ``outcome`` needs later. The decision record stores it.
    """

    def __init__(self, gtid: Gtid, participant: str, token: str = "") -> None:
        self.gtid = gtid
        self.participant = participant
        self.token = token

    def __repr__(self) -> str:
        return f"Branch({self.gtid.text!r}, {self.participant!r}, {self.token!r})"


class Prepared:
    """A prepared branch, as ``Participant.recover`` lists it.

    Attributes:
        name: The branch's name in the participant.
        branch: The branch, or None if it is foreign or belongs to another participant.
        age: The seconds since it was prepared, or None if that is unknown.
        owner: The database user that prepared it, or "".
        live: True if a connection still holds it.
    """

    def __init__(
        self, name: str, branch: Branch | None, age: float | None = None, owner: str = "", live: bool = False
    ) -> None:
        self.name = name
        self.branch = branch
        self.age = age
        self.owner = owner
        self.live = live


class IncompleteListError(ParticipantError):
    """``Participant.recover`` could reach only a part of its system. ``found`` has the branches that it is sure of."""

    def __init__(self, message: str, found: Sequence[Prepared]) -> None:
        super().__init__(message)
        self.found = found


class Waiter:
    """A database session that waits for a lock of a branch.

    Attributes:
        session: A description of the session.
        seconds: The time that it has waited, or None if that is unknown.
        lock: A description of the lock.
        statement: The waiting statement, or "" if the user may not see it.
    """

    def __init__(self, session: str, seconds: float | None, lock: str, statement: str) -> None:
        self.session = session
        self.seconds = seconds
        self.lock = lock
        self.statement = statement


class Blocking:
    """The locks of a prepared branch, for operators.

    Attributes:
        locks: A readable description of each lock.
        waiters: The sessions that wait for them.
        note: A caveat about this result, or "".
    """

    def __init__(self, locks: Sequence[str], waiters: Sequence[Waiter], note: str = "") -> None:
        self.locks = list(locks)
        self.waiters = list(waiters)
        self.note = note


class Participant(ABC):
    """The base class of participants.

    A branch is identified by its transaction *and* its participant, and must be found by these two alone. Other
    processes may end it, concurrently with its own process or after that has died.

    Any exception that a method does not document means a temporary failure, and the call is retried.

    Attributes:
        name: 1 to 40 characters of a-z, 0-9, _ and -. It must be the same in every process, because recovery finds
            branches by it.
    """

    name: str
    blocks = False
    """True if the plain methods may block their thread."""
    buffers = False
    """True if a branch only buffers its work until ``prepare``, so that a framework's savepoint can undo it.

    The result of ``begin`` then has ``clear()``, and ``mark()``, which returns a function that undoes later work.
    """

    @abstractmethod
    def prepare(self, branch: Branch) -> Any:
        """Prepare the branch (xa_prepare).

        After YES, the branch must survive any failure of the participant, and may end only by ``commit`` or
        ``rollback``.

        Returns:
            A ``Vote``. Any exception counts as NO.
        """

    @abstractmethod
    def commit(self, branch: Branch) -> Any:
        """Commit a prepared branch durably (xa_commit). The call is repeated until it returns.

        Raises:
            UnknownBranchError: There is no such prepared branch. ``outcome`` must then show how it ended.
        """

    @abstractmethod
    def rollback(self, branch: Branch) -> Any:
        """Roll back the branch (xa_rollback), whether it is prepared, unprepared, or being prepared.

        It also follows a ``prepare`` or ``commit_one_phase`` that raised an error, and may have taken effect. Return
        only if the branch is not committed and never will be.

        Raises:
            UnknownBranchError: There is no such branch, or it is committed.
        """

    @abstractmethod
    def recover(self) -> Any:
        """List all prepared branches, including foreign ones (xa_recover).

        If the list cannot be determined now, raise an exception. An empty list promises that nothing is prepared.
        After an ``IncompleteListError``, a sweep still ends the branches that were found.

        Returns:
            A sequence of ``Prepared``.
        """

    @abstractmethod
    def fence(self, branch: Branch) -> Any:
        """Ensure that no process can prepare this branch, or commit it in one phase, from now on.

        A prepared branch stays prepared. The call may be repeated, and may name a branch that never existed.
        """

    @abstractmethod
    def outcome(self, branch: Branch) -> Any:
        """Return the branch's ``Outcome``.

        A committed branch must be reported as COMMITTED until ``tidy`` releases it. An active branch must be reported
        as UNKNOWN, because it may still commit.
        """

    # ---- Optional methods

    @property
    def slots(self) -> Any:
        """The ``executors.semaphore.Slots`` of a server that limits its prepared branches, or None."""
        return None

    def reserved(self, branch: Branch, slots: Any) -> None:
        """Record that the branch holds one of ``slots``, which the participant releases when the branch ends."""

    def open(self, asynchronous: bool) -> None:
        """Get ready for use by a coordinator. ``asynchronous`` is true for the asyncio coordinator.

        It is called again after ``close`` if the coordinator is started again.

        Raises:
            UsageError: The participant does not work with this kind of coordinator.
        """

    def close(self) -> Any:
        """Release the participant's resources, because its coordinator is closing."""

    def begin(self, branch: Branch) -> Any:
        """Start the branch (xa_start), and return the object that ``enlist`` gives the application."""

    def check_active(self, branch: Branch) -> None:
        """Raise VotedNoError if the branch is known to have ended or failed. This method must not send a request.

        It takes the place of ``prepare`` for the branch in the database that holds the decision log.
        """

    def can_decide(self, branch: Branch) -> Any:
        """Return True if the branch can commit in one phase when it is the only one.

        The default is True if the class implements ``commit_one_phase``.
        """
        return type(self).commit_one_phase is not Participant.commit_one_phase

    def commit_one_phase(self, branch: Branch) -> Any:
        """Commit a branch that was not prepared (xa_commit with TMONEPHASE).

        Raises:
            ConnectionBrokenError: The request may still be running, and ``outcome`` must show its result.
            Exception: The coordinator calls ``rollback``. If that fails too, ``outcome`` must show the result.
        """
        raise NotImplementedError

    def holds(self, branch: Branch) -> bool:
        """Return True if this process is working on the branch. Recovery leaves it alone until its deadline."""
        return False

    def let_go(self, branch: Branch) -> None:
        """Release the branch, because its transaction has ended in this process.

        Abandon any open work, so that other processes can end the branch. A prepared branch stays prepared.
        """

    def tidy(self, before: float, space: str) -> Any:
        """Delete outcomes that will not be queried again. Prepared branches must stay.

        Args:
            before: Outcomes of transactions with an earlier deadline may be deleted. In seconds since the Unix epoch.
            space: Only transactions of this space are affected.
        """

    def keep_witnesses(self) -> None:
        """Keep what ``witnesses`` needs, because the decision log is inside another participant's database."""

    def witnesses(self, space: str, since: float) -> Any:
        """Return the transactions that have committed a prepared branch here, without asking the decision log.

        Recovery finds by them the decisions that the log's database has lost in a failover. A participant without this
        method cannot reveal those.

        Args:
            space: Only transactions of this space are needed.
            since: Only those with a deadline from this time on are needed. In seconds since the Unix epoch.

        Returns:
            A mapping of each ``Gtid`` to COMMITTED, or to PREPARED if it may still commit and ``recover`` lacks it.
        """
        return {}

    def blocking(self, branch: Branch) -> Any:
        """Return a ``Blocking`` with the locks of a prepared branch, or None if that is not supported.

        Raises:
            ParticipantError: The user lacks the privilege to see the locks.
        """

    def measure(self) -> Any:
        """Return a mapping of gauge names to values for the metrics, such as ``prepared_slots_used``."""
        return {}


class ReplicatedParticipant(Participant):
    """A participant whose system can lose commits, in a failover or a restore."""

    @abstractmethod
    def incarnation(self) -> Any:
        """Return a string that changes whenever the system may have lost commits.

        Recovery then queries the ``outcome`` of all retained commits again. A lost branch must be reported as ABORTED.
        The string may also change when nothing is lost.
        """

    @abstractmethod
    def confirm(self) -> Any:
        """Return once the synchronous replicas have all commits that are visible now. Otherwise wait, or raise."""


class MarkedParticipant(ReplicatedParticipant):
    """A participant that stores *marks*, by which recovery notices a restore from a backup of any age."""

    @property
    def is_temporary(self) -> bool:
        """True for a test's database. It gets no marks, because the log may also serve the real one of that name."""
        return False

    @abstractmethod
    def marks(self, series: str) -> Any:
        """Return the marks of a series, as a sequence of positive integers."""

    @abstractmethod
    def mark(self, series: str, new: int, old: Sequence[int]) -> Any:
        """Store ``new`` and delete ``old``, atomically, and as durably as a commit."""


class LogBackedParticipant(Participant):
    """A participant that keeps state in the registers of the decision log, because its system has no place for it."""

    @abstractmethod
    def use_log(self, log: Any, space: str) -> None:
        """Take the coordinator's ``DecisionLog`` and space. It is called after ``open``. Raises UsageError."""

    @abstractmethod
    def check_server(self) -> Any:
        """Check that the system can take part. Raises ConfigurationError."""

    @abstractmethod
    def release(self) -> Any:
        """Free what this process holds in the log. It is called before ``close``, and may fail or be left out."""


Listed = Sequence[Prepared]
