"""The expiry of leases, sessions and lock delays, which the leader proposes according to its own clock.

A *lock delay* is the time for which no client can acquire a lock after its holder's lease has ended.

A new leader does not know when the previous one last saw a renewal, so it restarts every timer. Therefore nothing
expires early, and each leader change delays an expiry by at most one full TTL.
"""

from heapq import heapify, heappop, heappush
from typing import Final

from quorate.common.time_units import MILLISECOND
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.store.state_machine import DELAY, LEASE, SESSION, KvStateMachine, Timed

_DUE_MAX: Final = 1000
"""The number of leases, sessions and lock delays that one call of ``due`` handles. It bounds a command's work."""
_START_MAX: Final = 5000
"""The number of timers that one call of ``start_timers`` starts."""


class ExpiryTracker:
    """The leader's deadlines for leases, sessions and lock delays, here called *entries*. Times are in nanoseconds."""

    __slots__ = ("_begun", "_deadlines", "_heap", "_leading", "_machine", "_proposed", "_queued")

    def __init__(self, machine: KvStateMachine) -> None:
        self._machine = machine
        self._leading = False
        self._begun: dict[Timed, int] = {}
        """The entries that have no deadline yet, with their TTLs in milliseconds."""
        self._deadlines: dict[Timed, int] = {}
        self._heap: list[tuple[int, Timed]] = []
        self._queued: dict[Timed, int] = {}
        """The time of each entry's current heap item. Heap items with other times are stale."""
        self._proposed: dict[Timed, None] = {}
        """The entries whose expiry has been proposed but not yet applied."""
        machine.timed = self._changed

    def begin(self, now: int) -> None:
        """Restart all timers, because this member has become the leader. ``start_timers`` continues the work."""
        self.end()
        self._leading = True
        machine, changed = self._machine, self._changed
        self._begun = {(LEASE, id_): lease.ttl_ms for id_, lease in machine.leases.items() if lease.ttl_ms}
        for session in machine.sessions.values():
            changed((SESSION, session.id), session.ttl_ms)
        for key, ms in machine.delays.items():
            changed((DELAY, key), ms)
        self.start_timers(now)

    def end(self) -> None:
        self._leading = False
        for known in (self._begun, self._deadlines, self._queued, self._proposed):
            known.clear()
        self._heap.clear()

    def _changed(self, item: Timed, ms: int) -> None:
        """Handle ``KvStateMachine.timed``. An entry that ends and restarts counts as new, even within one batch."""
        if self._leading:
            self._deadlines.pop(item, None)
            self._proposed.pop(item, None)
            if ms > 0:
                self._begun[item] = ms
            else:
                self._begun.pop(item, None)

    def start_timers(self, now: int) -> None:
        """Start the timers of the entries that have none. If some are left, ``deadline`` is in the past."""
        begun = self._begun
        for _ in range(min(len(begun), _START_MAX)):
            item, ms = begun.popitem()
            self._set(item, now + ms * MILLISECOND)

    def _set(self, item: Timed, deadline: int) -> None:
        self._deadlines[item] = self._queued[item] = deadline
        heappush(self._heap, (deadline, item))

    def keep_session(self, now: int, id_: int) -> None:
        """Renew a session, if it exists and its expiry has not been proposed."""
        session = self._machine.sessions.get(id_)
        if session is not None and session.ttl_ms:
            item = (SESSION, id_)
            if item not in self._proposed:
                self._deadlines[item] = now + session.ttl_ms * MILLISECOND

    def keep_alive(self, now: int, id_: int) -> bool:
        """Renew a lease or session. Return False if it does not exist or its expiry has been proposed."""
        machine = self._machine
        for kind, found in ((LEASE, machine.leases.get(id_)), (SESSION, machine.sessions.get(id_))):
            if found is not None:
                item = (kind, id_)
                if item in self._proposed:
                    return False
                if found.ttl_ms:
                    self._deadlines[item] = now + found.ttl_ms * MILLISECOND
                return True
        return False

    def age(self, duration: int) -> None:
        """Move all deadlines ``duration`` earlier, as if that much time had passed without a renewal."""
        self._deadlines = {item: deadline - duration for item, deadline in self._deadlines.items()}
        self._queued = dict(self._deadlines)
        self._heap = [(deadline, item) for item, deadline in self._deadlines.items()]
        heapify(self._heap)

    def deadline(self) -> int:
        """Return the earliest time at which an entry may expire or a timer must start, or -1 if there is none."""
        if self._begun:
            return 0
        return self._heap[0][0] if self._heap else -1

    def due(self, now: int) -> list[bytes]:
        """Return the commands that end the expired entries. If some are left, ``deadline`` stays in the past."""
        ended: dict[int, list[int | bytes]] = {LEASE: [], SESSION: [], DELAY: []}
        heap = self._heap
        for _ in range(_DUE_MAX):
            if not heap or heap[0][0] > now:
                break
            at, item = heappop(heap)
            if self._queued.get(item) != at:
                continue
            del self._queued[item]
            deadline = self._deadlines.get(item)
            if deadline is None or item in self._proposed:
                continue
            if deadline > now:
                self._set(item, deadline)
                continue
            self._proposed[item] = None
            ended[item[0]].append(item[1])
        found: list[bytes] = []
        leases = [id_ for id_ in ended[LEASE] if isinstance(id_, int)]
        sessions = [id_ for id_ in ended[SESSION] if isinstance(id_, int)]
        delays = [key for key in ended[DELAY] if isinstance(key, bytes)]
        if leases:
            found.append(commands.pack_command(commands.REVOKE_LEASES, commands.numbers_body(leases)))
        if sessions:
            found.append(commands.pack_command(commands.CLOSE_SESSIONS, commands.numbers_body(sessions)))
        if delays:
            found.append(commands.pack_command(commands.END_DELAYS, commands.keys_body(delays)))
        return found
