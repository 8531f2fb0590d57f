"""The leader's state of a membership change in progress.

A new member joins only when it has caught up, so that it does not slow down the quorum. Its lag in entries is a poor
measure, because with hundreds of commands in flight it always lacks some. So the leader replicates in rounds (Ongaro,
"Consensus", 2014, 4.2.1). Each round sends the entries that the log had when the round started, while clients write
more. When a round takes less than an election timeout, the member has caught up, and clients can wait for the rest.
"""

from collections.abc import Callable

from quorate.common.time_units import SECOND
from quorate.errors import QuorateError
from quorate.servers.consensus.paxos.members import PaxosMember

ChangeCallback = Callable[[QuorateError | None], None]
"""The callback of a change. It is called once, with the error or None."""

_LAG_MAX = 8
"""A member that lacks at most this many entries has caught up, however long the round took."""


class Reconfiguration:
    """The addition (``adding``) or removal of one member. A new member has ``timeout`` nanoseconds to catch up."""

    def __init__(self, member: PaxosMember, adding: bool, now: int, timeout: int, ended: ChangeCallback) -> None:
        self.member = member
        self.adding = adding
        self.callbacks: list[ChangeCallback] = []
        """The callbacks of all requests for this change."""
        self.proposed = False
        """True once the change is in the log."""
        self._round_target = 0
        """The last index of the log when the current round started, or 0 before the first round."""
        self._round_start = 0
        """The time at which the current round started."""
        self.renew(now, timeout, ended)

    def renew(self, now: int, timeout: int, ended: ChangeCallback) -> None:
        """Add another request for the same change, and restart the timeout."""
        self.callbacks.append(ended)
        self._timeout = timeout
        self.deadline = now + timeout

    def same(self, member: PaxosMember, adding: bool) -> bool:
        return adding == self.adding and (member == self.member if adding else member.sid == self.member.sid)

    def caught_up(self, now: int, progress: int, last: int, timeout: int) -> bool:
        """Return whether the new member has caught up, and start the next round if one has ended.

        Args:
            now: The current time.
            progress: The index up to which the member holds the log, or 0 if that is unknown.
            last: The last index of the leader's log.
            timeout: The time within which a round must finish.
        """
        if not progress:
            return False
        if progress + _LAG_MAX >= last or (
            self._round_target and progress >= self._round_target and now - self._round_start < timeout
        ):
            return True
        if progress >= self._round_target:
            self._round_target, self._round_start = last, now
        return False

    def timeout_error(self, reachable: bool, progress: int, last: int) -> QuorateError:
        """Return the error that explains why the member did not catch up in time."""
        member = self.member
        if not reachable:
            reason = (
                "there is no connection with it; check that it is running, with the same cluster name and the "
                f"addresses {format_addresses(member)}"
            )
        elif not progress:
            reason = f"it is connected, but a snapshot and the log up to {last} are still being sent; give it more time"
        else:
            reason = f"it holds the log up to {progress} of {last}; give it more time"
        return QuorateError(f"member {member.sid} did not catch up in {self._timeout / SECOND:g} s: {reason}")


def format_addresses(member: PaxosMember) -> str:
    """Return a member's addresses as text for messages."""
    return ", ".join(f"{name} {address}" for name, address in member.addresses.items()) or "none"
