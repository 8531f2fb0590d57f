"""The interface between a replicated service and the group that replicates it.

A *group* is one replicated log with its members. The host calls the service's
:class:`StateMachine`, and the service calls its :class:`LogReplica`. All calls are made on one thread, and do not
overlap.

The host handles events in batches. After each batch it applies entries, releases reads, reports a change of role, and
finally calls ``flush`` once. The service buffers its replies until ``flush``, so that a batch costs one write per
connection.
"""

from collections.abc import Hashable, Iterable, Iterator
from typing import Protocol

from quorate.common.environment import Environment
from quorate.servers.consensus.terms import TermHistory


class LogReplica(Protocol):
    """This member's copy of a group's log, as the service uses it."""

    @property
    def leader(self) -> int:
        """The sid of the leader as far as this member knows, or 0."""

    @property
    def leading(self) -> bool:
        """Whether this member is the leader and has applied every chosen entry, so that it may serve requests."""

    @property
    def applied(self) -> int:
        """The index of the last entry applied here."""

    @property
    def history(self) -> TermHistory:
        """The terms of the log, which ends at ``applied``. It is not available during the recovery from disk."""

    def propose(self, payload: bytes) -> None:
        """Replicate ``payload``.

        If it is chosen while this member is the leader, ``apply`` receives the same object, in the order of the
        proposals. If this member loses the leadership first, the payload may or may not be chosen.

        Raises:
            LocalProtocolError: This member is not the leader.
        """

    def read(self, key: Hashable, staleness: int = 0) -> None:
        """Start a read, on any member. ``read_ready(key)`` or ``read_failed(key)`` follows, possibly at once.

        Args:
            key: The value that is passed to the callback.
            staleness: With 0, the read is linearizable: it sees everything acknowledged before this call. Otherwise it
                may miss the writes of the last ``staleness`` nanoseconds, and rarely waits.
        """


class Restorer(Protocol):
    """Loads a snapshot in pieces, separately from the state that is being served."""

    def feed(self, piece: bytes) -> None:
        """Load the next piece. Raises CorruptionError if it is not part of a snapshot of this service."""

    def assemble(self) -> Iterable[None]:
        """Do the work of ``finish`` that grows with the snapshot, one short step per iteration.

        It may be called after the last piece, and raises the errors of ``finish``.
        """

    def finish(self) -> None:
        """Signal the end of the snapshot. Raises CorruptionError if it is incomplete."""


class StateMachine(Protocol):
    """A service as its group sees it. It must be deterministic, so ``apply`` must not read a clock."""

    def check(self, payload: bytes) -> None:
        """Validate another member's entry before it is logged. Raises RemoteProtocolError if it cannot be applied."""

    def apply(self, index: int, payload: bytes) -> None:
        """Apply the chosen entry at ``index``. Indices increase, with gaps for entries that are not commands."""

    def role_changed(self, leader: int, leading: bool) -> None:
        """Report the new values of ``LogReplica.leader`` and ``LogReplica.leading``."""

    def read_ready(self, key: Hashable) -> None: ...

    def read_failed(self, key: Hashable) -> None:
        """Report that a read failed for lack of an established leader. It may be retried on any member."""

    def flush(self) -> None:
        """End the batch, and send its replies."""

    def snapshot(self) -> Iterator[bytes]:
        """Return the current state in pieces of about 64 KiB.

        Entries that are applied while the iterator is consumed must not appear in it. At most one iterator is in use at
        a time.
        """

    def restorer(self) -> Restorer:
        """Return a restorer for a snapshot from disk or from another member."""

    def adopt(self, restorer: Restorer) -> None:
        """Replace the state with that of the finished ``restorer``."""


class ServiceFactory(Protocol):
    """Creates the empty service of a group."""

    def __call__(self, env: Environment, replica: LogReplica) -> StateMachine: ...
