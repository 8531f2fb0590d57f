"""Planted bugs in local sessions and in read-only mode."""

from functools import partial
from typing import Final

from tests.servers.mutation.bugs import Bug, Patch
from tests.servers.mutation.bugs.zab.options import LAGGING_FOLLOWERS

from lab.simulation.zookeeper.run import SIMULATION
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.zookeeper.server.connection import ClientConnection
from quorate.servers.zookeeper.server.local_sessions import ClosedSessions
from quorate.servers.zookeeper.server.read_only import ReadOnlyMode
from quorate.servers.zookeeper.server.server import Server

_tick = ReadOnlyMode.tick


def _commit_the_tail(self: ReadOnlyMode, server: Server, peer: Peer, now: int) -> None:
    self._committed = peer.replica.history.last
    _tick(self, server, peer, now)


def _not_remembered(self: ClosedSessions, session: int) -> None:
    """Do not record that the session was closed."""


def _stays_local(self: Server, connection: ClientConnection) -> None:
    self._create_global(connection)


_LOCAL: Final = {"voters": 3, "local_sessions": True, "upgrading": True}
_bug = partial(Bug, SIMULATION, without=("liar", "reconfig"))

BUGS: Final = (
    _bug(
        "read-only-serves-the-tail",
        "A read-only member applies its whole log, including transactions that no quorum has.",
        Patch(ReadOnlyMode, "tick", _commit_the_tail),
        options={
            **_LOCAL,
            "read_only": True,
            "tick": 2000 * MILLISECOND,
            "duration": 200_000 * MILLISECOND,
            "sync_limit": 2,
            "clients": 5,
            "requests": 400,
            "enabled": ["partition"],
            "faults": 12,
        },
    ),
    _bug(
        "closed-session-taken-for-local",
        "A leader takes a closed global session for a local session of a learner, and executes its writes.",
        Patch(ClosedSessions, "add", _not_remembered),
        options={
            **LAGGING_FOLLOWERS,
            **_LOCAL,
            "enabled": ["lagging", "silent_client", "oneway"],
            "clients": 5,
            "requests": 800,
            "session_ticks": 2,
            "sync_limit": 20,
        },
    ),
    _bug(
        "upgraded-session-stays-local",
        "A member still treats a session as local after its upgrade.",
        Patch(Server, "_upgrade", _stays_local),
        options={**_LOCAL, "expiry": True, "enabled": [], "session_ticks": 4},
    ),
)
