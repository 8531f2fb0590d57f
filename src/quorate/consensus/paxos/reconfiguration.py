"""A change of members in progress: what the leader knows of a member that is being added or removed.

A newcomer becomes a member only when it has caught up, so that it does not slow down the quorum. The number of entries
that it lacks says little: with hundreds of commands on their way, it always lacks some. So the leader sends them in
rounds (Ongaro, "Consensus", 2014, 4.2.1). In each round the newcomer gets what the log had when the round began, while
clients write more. When a round takes less than an election timeout, the newcomer has caught up: clients can wait for
the rest.
"""

from collections.abc import Callable

from quorate.consensus.paxos.members import PaxosMember
from quorate.errors import QuorateError

ChangeCallback = Callable[[QuorateError | None], None]
"""Called once, with what kept it from being done."""

_LAG_MAX = 8
"""A member that lacks at most so many entries has caught up, however long that took."""
_SECOND = 1_000_000_000


class Reconfiguration:
    """``adding``: it is to be added; removed otherwise. ``timeout``: nanoseconds that it may take to catch up."""

    __slots__ = ("_round_start", "_round_target", "_timeout", "adding", "callbacks", "deadline", "member", "proposed")

    def __init__(self, member: PaxosMember, adding: bool, now: int, timeout: int, ended: ChangeCallback) -> None:
        self.member = member
        self.adding = adding
        self.callbacks: list[ChangeCallback] = []
        """To be told."""
        self.proposed = False
        """The change is in the log."""
        self._round_target = 0
        """The last index of the log when the round began; 0 before the first."""
        self._round_start = 0
        """When the round did."""
        self.renew(now, timeout, ended)

    def renew(self, now: int, timeout: int, ended: ChangeCallback) -> None:
        """The same is asked for; it has all its time from now on."""
        self.callbacks.append(ended)
        self._timeout = timeout
        self.deadline = now + timeout

    def same(self, member: PaxosMember, adding: bool) -> bool:
        return adding == self.adding and (member == self.member if adding else member.sid == self.member.sid)

    def caught_up(self, now: int, progress: int, last: int, timeout: int) -> bool:
        """``progress``: the index up to which it holds the log, of ``last``; 0 if that is not known. ``timeout``: a round must be shorter."""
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
        """What kept it from catching up in its time."""
        member = self.member
        if not reachable:
            reason = f"there is no connection with it; see that it runs, with the same cluster's name, and has the addresses {format_addresses(member)}"
        elif not progress:
            reason = (
                f"it is connected, but a snapshot and the log up to {last} are still on their way; give it more time"
            )
        else:
            reason = f"it holds the log up to {progress} of {last}; give it more time"
        return QuorateError(f"member {member.sid} did not catch up in {self._timeout / _SECOND:g} s: {reason}")


def format_addresses(member: PaxosMember) -> str:
    """Its addresses, for people."""
    return ", ".join(f"{name} {address}" for name, address in member.addresses.items()) or "none"
