"""The interface through which the conformance kit controls a system: participants, work and faults."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from quorate.transactions.protocol.participant import Branch


class Harness:
    """One empty instance of the system under test. Each test gets its own.

    The methods may be plain functions, coroutine functions or flows, like those of a participant. ``participant``,
    ``work``, ``seen`` and ``restart`` are required. If an optional method is missing, the rules that need it are
    reported as skipped.
    """

    asynchronous = False
    """Set by the kit: true if the test runs on an event loop, so that participants may be asynchronous."""
    timeout = 10.0
    """The seconds within which the system notices a broken connection."""

    def open(self) -> Any:
        """Start the system."""

    def close(self) -> Any:
        """Stop the system, and close the remaining connections."""

    def participant(self, name: str) -> Any:
        """Return a new ``Participant`` with this name, as another process would create it.

        It must share no memory with earlier ones. Participants with different names have separate branches.
        """
        raise NotImplementedError

    def work(self, participant: Any, branch: Branch, key: str) -> Any:
        """Write something under ``key`` in the branch. Begin the branch first if necessary.

        Args:
            participant: The participant under test.
            branch: The branch that the write belongs to.
            key: The key that identifies the write.
        """
        raise NotImplementedError

    def seen(self, key: str) -> Any:
        """Return how many times the write under ``key`` is visible to all clients. A correct system returns 0 or 1."""
        raise NotImplementedError

    def restart(self) -> Any:
        """Stop the system as in a power failure, and start it again. Earlier participants are not used afterwards."""
        raise NotImplementedError

    # ---- Optional methods

    def read(self, participant: Any, branch: Branch) -> Any:
        """Begin the branch, and only read in it."""
        raise NotImplementedError

    def spoil(self, participant: Any, branch: Branch) -> Any:
        """Make a branch that has done work unable to commit, and swallow the error."""
        raise NotImplementedError

    def leave(self, participant: Any, branch: Branch) -> Any:
        """Simulate the death of the branch's process: break its connection without any notice."""
        raise NotImplementedError

    def foreign(self) -> Any:
        """Prepare a transaction that is not Quorate's, and return its name as ``recover`` should list it.

        ``close`` must end that transaction.
        """
        raise NotImplementedError

    def lose_response(self, participant: Any, method: str) -> AbstractContextManager[Any]:
        """Return a context in which the system executes the request of ``method``, but its response is lost.

        ``method`` is "prepare", "commit" or "commit_one_phase".
        """
        raise NotImplementedError

    def down(self) -> AbstractContextManager[Any]:
        """Return a context in which the system is unreachable."""
        raise NotImplementedError


def offers(harness: type[Harness], method: str) -> bool:
    """Return True if a harness class overrides this optional method."""
    inherited: Callable[..., Any] = getattr(Harness, method)
    return getattr(harness, method) is not inherited
