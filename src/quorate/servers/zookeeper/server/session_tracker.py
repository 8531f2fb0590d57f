"""Tracks which sessions are alive, and which member each is connected to (SessionTrackerImpl, ExpiryQueue).

The leader, or a standalone server, keeps a :class:`SessionTracker`. Sessions expire in buckets one tick apart. Expiry
times are rounded up to the next tick, so most *touches* (renewals of a session by its client's activity) change
nothing, and thousands of sessions expire in one pass. A learner keeps no deadlines: :class:`LearnerSessions` collects
its active sessions, and the learner reports them to the leader with every PING (LearnerSessionTracker).

Timeouts are in milliseconds, as in the protocol. ``now`` and deadlines are in nanoseconds on the environment's clock.
"""

from struct import Struct
from typing import Final

from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.contract import NEVER
from quorate.servers.zookeeper.protocol.constants import CONTAINER_OWNER, Code

_TOUCH: Final = Struct(">qi")

# Plain ints, because looking up an enum member costs as much as the check.
_OK: Final = int(Code.OK)
_EXPIRED = int(Code.SESSION_EXPIRED)
_MOVED = int(Code.SESSION_MOVED)

_EXPIRED_MAX: Final = 500
"""The number of sessions that expire in one turn of the event loop."""

MAX_TOUCHES = 1_000_000
"""The maximum number of sessions in one PING.

No server has this many connections. The limit bounds the memory that a peer's PING can make this member use.
"""


class Session:
    """A tracked session. ``expires`` is in ticks.

    ``owner`` is the *origin* through which the client is connected: 0 for the leader itself, or the link to a learner.
    It is NO_OWNER until the first request or reconnect. ``previous_owner`` is kept for ``restore_owner``.
    """

    __slots__ = ("closing", "expires", "id", "owner", "previous_owner", "timeout")

    def __init__(self, id_: int, timeout: int, expires: int) -> None:
        self.id = id_
        self.timeout = timeout
        self.expires = expires
        self.owner = self.previous_owner = NO_OWNER
        self.closing = False


NO_OWNER: Final = 1
"""A value that is not an origin. Origins are 0 for the leader itself, and negative numbers for its links."""


class SessionTracker:
    """All sessions of the ensemble, on the leader or a standalone server.

    From ``add`` until it expires or is removed, a session is in exactly one bucket, that of its ``expires``. An expired
    session stays tracked as closing until its closeSession transaction is applied and ``remove`` is called.
    """

    __slots__ = ("_buckets", "_next", "_sessions", "_tick")

    def __init__(self, tick_ms: int) -> None:
        assert tick_ms > 0, "the tick must be positive"
        self._tick = tick_ms * MILLISECOND
        self._sessions: dict[int, Session] = {}
        self._buckets: dict[int, dict[int, Session]] = {}
        self._next = NEVER
        """The earliest bucket, which may have become empty, or NEVER."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __contains__(self, session: int) -> bool:
        return session in self._sessions

    def add(self, session: int, timeout: int, now: int) -> bool:
        """Track a session, or touch it if it is already tracked. Return whether it is new."""
        known = self._sessions.get(session)
        if known is not None:
            known.timeout = timeout
            self.touch(session, timeout, now)
            return False
        expires = (now + timeout * MILLISECOND) // self._tick + 1
        entry = Session(session, timeout, expires)
        self._sessions[session] = entry
        self._put(entry, expires)
        return True

    def touch(self, session: int, timeout: int, now: int) -> bool:
        """Extend a session. Return False if it is unknown or closing; the caller must then report it as expired."""
        entry = self._sessions.get(session)
        if entry is None or entry.closing:
            return False
        expires = (now + timeout * MILLISECOND) // self._tick + 1
        if expires != entry.expires:
            self._take(entry)
            entry.expires = expires
            self._put(entry, expires)
        return True

    def expired(self, now: int) -> list[int]:
        """Return the newly expired sessions, sorted by id, and mark them as closing.

        Their number is limited. If more are due, ``next_expiry`` stays in the past.
        """
        due = now // self._tick
        if self._next == NEVER or self._next > due:
            return []
        ids: list[int] = []
        for bucket in [bucket for bucket in self._buckets if bucket <= due]:
            entries = self._buckets[bucket]
            while entries and len(ids) < _EXPIRED_MAX:
                _, entry = entries.popitem()
                entry.closing = True
                ids.append(entry.id)
            if not entries:
                del self._buckets[bucket]
        self._next = min(self._buckets, default=NEVER)
        ids.sort()
        return ids

    def age(self, duration: int, earliest: int) -> None:
        """Move all deadlines ``duration`` earlier, but not before ``earliest``."""
        first = earliest // self._tick + 1
        for entry in self._sessions.values():
            expires = max(entry.expires - duration // self._tick, first)
            if expires < entry.expires and not entry.closing:
                self._take(entry)
                entry.expires = expires
                self._put(entry, expires)

    def next_expiry(self) -> int:
        """Return the time at which ``expired`` must next be called, or NEVER."""
        return NEVER if self._next == NEVER else self._next * self._tick

    def set_closing(self, session: int) -> None:
        """Mark a session as closing, so that its later requests are rejected."""
        entry = self._sessions.get(session)
        if entry is not None:
            entry.closing = True

    def remove(self, session: int) -> None:
        """Remove a session whose closeSession transaction was applied."""
        entry = self._sessions.pop(session, None)
        if entry is not None:
            self._take(entry)

    def check(self, session: int, origin: int) -> int:
        """Check a request that arrived through ``origin``. Return OK, SESSION_EXPIRED or SESSION_MOVED.

        The first origin owns the session until the client reconnects through another one (``set_owner``).
        """
        entry = self._sessions.get(session)
        if entry is None or entry.closing:
            return _EXPIRED
        if entry.owner == origin:
            return _OK
        if entry.owner == NO_OWNER:
            entry.owner = origin
            return _OK
        return _MOVED

    def set_owner(self, session: int, origin: int) -> int:
        """Record that the client has connected through ``origin``. Return OK, or SESSION_EXPIRED if it is too late."""
        entry = self._sessions.get(session)
        if entry is None or entry.closing:
            return _EXPIRED
        if entry.owner != origin:
            entry.previous_owner, entry.owner = entry.owner, origin
        return _OK

    def restore_owner(self, session: int, origin: int) -> None:
        """Restore the previous owner, because the client left ``origin`` before its reconnect completed."""
        entry = self._sessions.get(session)
        if entry is not None and entry.owner == origin:
            entry.owner = entry.previous_owner

    def timeouts(self) -> dict[int, int]:
        """Return the timeout of each session, in ms."""
        return {session: entry.timeout for session, entry in self._sessions.items()}

    def expiries(self) -> dict[int, list[int]]:
        """Return the sessions by expiry time. The times and the session ids are sorted."""
        return {bucket * self._tick: sorted(self._buckets[bucket]) for bucket in sorted(self._buckets)}

    def _put(self, entry: Session, expires: int) -> None:
        bucket = self._buckets.get(expires)
        if bucket is None:
            self._buckets[expires] = {entry.id: entry}
            if self._next == NEVER or expires < self._next:
                self._next = expires
        else:
            bucket[entry.id] = entry

    def _take(self, entry: Session) -> None:
        # An empty bucket stays until its time. Dropping it now would make every touch search for the next bucket.
        bucket = self._buckets.get(entry.expires)
        if bucket is not None:
            bucket.pop(entry.id, None)


class LearnerSessions:
    """The sessions that were active on a learner since its last PING reply: {i64 session, i32 timeout}*."""

    __slots__ = ("_touched",)

    def __init__(self) -> None:
        self._touched: dict[int, int] = {}

    def touch(self, session: int, timeout: int) -> None:
        self._touched[session] = timeout

    def forget(self, session: int) -> None:
        """Drop a session that has ended or moved to another server. A touch from here would keep it alive."""
        self._touched.pop(session, None)

    def take(self) -> bytes:
        """Return the data of the PING reply, and clear the table."""
        touched = self._touched
        if not touched:
            return b""
        self._touched = {}
        pack = _TOUCH.pack
        return b"".join([pack(session, timeout) for session, timeout in touched.items()])


def parse_touches(data: bytes) -> list[tuple[int, int]]:
    """Decode the (session, timeout) pairs in a learner's PING. Raises RemoteProtocolError."""
    if len(data) % _TOUCH.size:
        raise RemoteProtocolError(f"ping data of {len(data)} bytes, expected a multiple of {_TOUCH.size}")
    if len(data) > MAX_TOUCHES * _TOUCH.size:
        raise RemoteProtocolError(f"ping names {len(data) // _TOUCH.size} sessions, expected at most {MAX_TOUCHES}")
    return list(_TOUCH.iter_unpack(data))


class SessionIds:
    """Generates signed 64-bit session ids: 8 bits of server id, 40 bits of ms since the epoch, and a counter.

    Because the ids start from the time, a restarted server does not reuse one.
    """

    __slots__ = ("_next",)

    def __init__(self, server: int, wall_ms: int) -> None:
        assert 0 <= server <= 0xFF, f"server id {server} does not fit the first byte of a session id"
        self._next = server << 56 | (wall_ms & 0xFFFFFFFFFF) << 16

    def next(self) -> int:
        unsigned = self._next & 0xFFFFFFFFFFFFFFFF
        session = unsigned - (1 << 64) if unsigned >> 63 else unsigned
        self._next += 1
        # Skip 0, which requests a new session, and the ephemeralOwner value that marks container nodes.
        return self.next() if session in (0, CONTAINER_OWNER) else session
