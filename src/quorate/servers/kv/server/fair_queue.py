"""A fair queue of turns, which prevents the starvation of a client that keeps conflicting on the same keys.

A client that reads, computes, and commits on the condition that nothing has changed can lose to faster clients for a
long time. Backoff with jitter makes that rarer, but is not fair. So after a few conflicts, a client requests a turn on
its keys from the leader.

Turns on the same key are granted in the order of the requests. During a turn, the leader holds back other clients'
conditional commits on the turn's keys. It submits those commits when the turn ends, either by the owner's commit or by
its time limit. Turns are advisory: versions still decide conflicts, and a new leader knows of no turns.
"""

from collections import deque
from collections.abc import Callable, Sequence

from quorate.common.time_units import MILLISECOND

TURN_TIME = 100 * MILLISECOND
"""The maximum duration of a turn."""
WAITING_MAX = 10_000


class Turn:
    """One client's turn on a set of keys. ``begin`` is called when it is granted."""

    __slots__ = ("begin", "deadline", "finished", "held", "keys", "owner")

    def __init__(self, owner: object, keys: Sequence[bytes], begin: Callable[[], None]) -> None:
        self.owner = owner
        self.keys = keys
        self.begin = begin
        self.deadline = 0
        """The end of the turn, or 0 while it is queued."""
        self.finished = False
        self.held: list[Callable[[], None]] = []
        """Other clients' commits, which are submitted when the turn ends."""


class FairQueue:
    """The queues of turns, by key. The object is falsy if there are no turns."""

    def __init__(self) -> None:
        self._of_key: dict[bytes, deque[Turn]] = {}
        self._waiting = 0

    def __bool__(self) -> bool:
        return bool(self._of_key)

    def enqueue(self, now: int, owner: object, keys: Sequence[bytes], begin: Callable[[], None]) -> bool:
        """Queue a turn. Return False if too many turns are queued."""
        if self._waiting >= WAITING_MAX:
            return False
        turn = Turn(owner, list(dict.fromkeys(keys)), begin)
        self._waiting += 1
        for key in turn.keys:
            self._of_key.setdefault(key, deque()).append(turn)
        self._try(now, turn)
        return True

    def _try(self, now: int, turn: Turn) -> None:
        if not turn.deadline and all(self._of_key[key][0] is turn for key in turn.keys):
            turn.deadline = now + TURN_TIME
            turn.begin()

    def blocking(self, owner: object, keys: Sequence[bytes]) -> Turn | None:
        """Return another client's active turn that a conditional commit on these keys must wait for, or None."""
        for key in keys:
            waiting = self._of_key.get(key)
            if waiting and waiting[0].deadline and waiting[0].owner is not owner:
                return waiting[0]
        return None

    def of(self, owner: object) -> Turn | None:
        """Return the active turn of ``owner``, or None. An owner of None has no turn."""
        if owner is None:
            return None
        for waiting in self._of_key.values():
            if waiting[0].owner is owner and waiting[0].deadline:
                return waiting[0]
        return None

    def end(self, now: int, turn: Turn) -> None:
        """End a turn: submit the commits that it held back, and then grant the next turns."""
        if turn.finished:
            return
        turn.finished = True
        self._waiting -= 1
        next_turns: list[Turn] = []
        for key in turn.keys:
            waiting = self._of_key[key]
            waiting.remove(turn)
            if waiting:
                next_turns.append(waiting[0])
            else:
                del self._of_key[key]
        for commit in turn.held:
            commit()
        for following in next_turns:
            self._try(now, following)

    def forget(self, now: int, owner: object) -> None:
        """End all turns of an owner whose connection has closed."""
        mine = [turn for waiting in list(self._of_key.values()) for turn in waiting if turn.owner is owner]
        for turn in dict.fromkeys(mine):
            self.end(now, turn)

    def expire(self, now: int) -> None:
        finished = [
            waiting[0] for waiting in self._of_key.values() if waiting[0].deadline and waiting[0].deadline <= now
        ]
        for turn in dict.fromkeys(finished):
            self.end(now, turn)

    def deadline(self) -> int:
        """Return the time at which the next active turn ends, or -1 if there is none."""
        return min((waiting[0].deadline for waiting in self._of_key.values() if waiting[0].deadline), default=-1)

    def clear(self) -> list[Callable[[], None]]:
        """Remove all turns, and return the commits that they held back."""
        turns = dict.fromkeys(turn for waiting in self._of_key.values() for turn in waiting)
        self._of_key.clear()
        self._waiting = 0
        for turn in turns:
            turn.finished = True
        return [commit for turn in turns for commit in turn.held]
