"""Sessions that only one member knows (localSessionsEnabled; UpgradeableSessionTracker.java).

A local session costs no transaction. Its member creates, expires and closes it alone, and forgets it at a change of
role. It may write, but it cannot own an ephemeral node, because no transaction would delete the node. With
localSessionsUpgradingEnabled, a createSession with the same id precedes its first ephemeral create, and the session is
global from then on.
"""

import struct
from collections import deque
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.protocol.constants import EPHEMERAL, EPHEMERAL_SEQUENTIAL, Op
from quorate.servers.zookeeper.protocol.requests import RequestError, read_create, read_multi

CLOSED_MAX: Final = 100_000
"""The number of closed sessions that a leader remembers. A learner that lags by more may forward a late write."""

# Plain ints, because looking up an enum member costs more than the comparison.
_CREATE: Final = int(Op.CREATE)
_CREATE2: Final = int(Op.CREATE2)
_MULTI: Final = int(Op.MULTI)


def creates_ephemeral(op: int, body: bytes) -> bool:
    """Return whether a request asks for an ephemeral node. A malformed request does not: the leader rejects it."""
    try:
        if op == _CREATE or op == _CREATE2:
            return _is_ephemeral(read_create(body, 0)[3])
        return op == _MULTI and any(_is_ephemeral(part.flags) for part in read_multi(body))
    except RequestError, RemoteProtocolError, struct.error:
        return False


def _is_ephemeral(flags: int) -> bool:
    return flags == EPHEMERAL or flags == EPHEMERAL_SEQUENTIAL


class ClosedSessions:
    """The global sessions that were closed most recently under this leader.

    A leader assumes that an unknown session is a local session of a learner. But a learner that has not yet applied the
    close of a global session still forwards its writes, and those must fail: the session's locks have new owners.
    Sessions of earlier leaders need no record, because a learner applies their history before it serves.
    """

    __slots__ = ("_order", "_sessions")

    def __init__(self) -> None:
        self._order: deque[int] = deque()
        self._sessions: set[int] = set()

    def __contains__(self, session: int) -> bool:
        return session in self._sessions

    def add(self, session: int) -> None:
        self._sessions.add(session)
        self._order.append(session)
        if len(self._order) > CLOSED_MAX:
            self._sessions.discard(self._order.popleft())
