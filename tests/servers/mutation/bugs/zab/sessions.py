"""Planted bugs in the creation, closing, expiry and moving of sessions, and in their ephemeral nodes."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from tests.servers.mutation.bugs import Bug, Patch
from tests.servers.mutation.bugs.zab.options import SLOW_WRITES

from lab.simulation.zookeeper.run import SIMULATION
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.zab.messages import Message
from quorate.servers.zookeeper.persistence import snapshot
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.protocol.txns import CloseSession, Txn
from quorate.servers.zookeeper.server import member
from quorate.servers.zookeeper.server.connection import ClientConnection
from quorate.servers.zookeeper.server.member import ZooKeeperMember
from quorate.servers.zookeeper.server.prep_request_processor import PrepRequestProcessor
from quorate.servers.zookeeper.server.reconfig import Reconfigurer
from quorate.servers.zookeeper.server.request import ServerRequest
from quorate.servers.zookeeper.server.server import LOCAL, Replication, Server
from quorate.servers.zookeeper.server.session_tracker import SessionIds, SessionTracker
from quorate.servers.zookeeper.tree.data_tree import DataTree

_lead = Server.lead
_gone = Server.remove_connection
_create_session = Server.create_session
_reopen_session = Server.reopen_session
_expired = SessionTracker.expired
_check = SessionTracker.check
_prepare = PrepRequestProcessor.prepare
_ids = SessionIds.__init__
_stream = snapshot.snapshot_stream

# ---- Creation


def _same_ids(self: SessionIds, server: int, wall_ms: int) -> None:
    _ids(self, server, 0)


def _established_at_once(self: Server, connection: ClientConnection) -> None:
    _create_session(self, connection)
    connection.established(True)


def _validate_locally(self: Server, connection: ClientConnection) -> None:
    if self.tracker is not None:
        _reopen_session(self, connection)
        return
    self.by_session[connection.session] = connection
    connection.established(connection.session in self.tree.sessions)


def _never_moved(self: SessionTracker, session: int, origin: int) -> int:
    entry = self._sessions.get(session)
    if entry is not None:
        entry.owner = origin
    return _check(self, session, origin)


# ---- Closing and expiry


def _touches_dropped(self: ZooKeeperMember, messages: list[Message]) -> None:
    self.server.take_touched()


def _deadlines_passed(self: Server, core: Replication, clients: bool, reconfigurer: Reconfigurer) -> None:
    _lead(self, core, clients, reconfigurer)
    assert self.tracker is not None
    for session, timeout in sorted(self.tree.sessions.items()):
        self.tracker.touch(session, timeout, self.env.now() - timeout * MILLISECOND)


def _ends_with_the_connection(self: Server, connection: ClientConnection) -> None:
    session = connection.session
    lost = self.by_session.get(session) is connection
    _gone(self, connection)
    if lost and self.tracker is not None and session in self.tracker:
        self.tracker.set_closing(session)
        self._propose(ServerRequest(session, 0, Op.CLOSE_SESSION, b"", (), LOCAL))


def _expire_unlogged(self: Server, now: int) -> None:
    if self.tracker is not None:
        self.tracker.expired(now)


def _expired_still_open(self: SessionTracker, now: int) -> list[int]:
    ids = _expired(self, now)
    for session in ids:
        self._sessions[session].closing = False
    return ids


def _never_closing(self: SessionTracker, session: int) -> None:
    """Do not record that the session is closing."""


def _forget_the_closing(self: PrepRequestProcessor, request: ServerRequest, zxid: int, time_ms: int) -> Txn:
    self._closing.clear()
    return _prepare(self, request, zxid, time_ms)


# ---- Ephemeral nodes


def _close_the_applied(self: PrepRequestProcessor, session: int, zxid: int) -> CloseSession:
    paths = [path for path in sorted(self._tree.ephemerals.get(session, ())) if self._exists(path)]
    for path in paths:
        change = self._find(path)
        above = path[: path.rfind("/")] or "/"
        parent = self._find(above)
        assert change is not None
        assert parent is not None
        self._deleted(path, change, above, parent, zxid)
    self._closing[session] = zxid
    return CloseSession(paths)


def _delete_the_named(self: DataTree, record: CloseSession, session: int, zxid: int) -> None:
    for path in record.paths or ():
        self._delete(path, zxid)
    self.sessions.pop(session, None)


def _without_sessions(tree: DataTree, chunk_bytes: int = snapshot.CHUNK_BYTES) -> Iterator[bytes]:
    sessions, tree.sessions = tree.sessions, {}
    try:
        return _stream(tree, chunk_bytes)
    finally:
        tree.sessions = sessions


_bug = partial(Bug, SIMULATION, without=("liar", "reconfig"))

BUGS: Final = (
    _bug(
        "session-ids-repeat",
        "A restarted member reuses session IDs.",
        Patch(SessionIds, "__init__", _same_ids),
    ),
    _bug(
        "session-before-commit",
        "A client receives its session before the session is committed.",
        Patch(Server, "create_session", _established_at_once),
        options={**SLOW_WRITES, "enabled": ["blackout", "power", "slow_disk"], "faults": 20, "clients": 20},
    ),
    _bug(
        "session-judged-by-follower",
        "A follower decides from its own tree whether a client's session still exists.",
        Patch(Server, "reopen_session", _validate_locally),
    ),
    _bug(
        "session-moves-ignored",
        "A request sent through a session's former member is executed after the session has moved.",
        Patch(SessionTracker, "check", _never_moved),
        issue="ZK-417",
        faults=("oneway", "cut_client", "reset", "pause"),
        options={"clients": 5, "requests": 600, "voters": 3, "faults": 40, "session_ticks": 4},
        without=("failing_read", "liar", "reconfig"),
    ),
    _bug(
        "touches-dropped",
        "A learner does not report its live sessions to the leader.",
        Patch(ZooKeeperMember, "_fill_pings", _touches_dropped),
    ),
    _bug(
        "expires-at-election",
        "A new leader does not restart the session timeouts.",
        Patch(Server, "lead", _deadlines_passed),
        options={"voters": 3, "expiry": True},
    ),
    _bug(
        "expires-with-connection",
        "A session ends when its connection to the leader breaks.",
        Patch(Server, "remove_connection", _ends_with_the_connection),
    ),
    _bug(
        "expiry-not-logged",
        "The leader drops an expired session without a transaction that closes it.",
        Patch(Server, "expire", _expire_unlogged),
        faults=("silent_client",),
    ),
    _bug(
        "request-after-close",
        "A session's requests are executed after its close has been proposed.",
        Patch(SessionTracker, "set_closing", _never_closing),
        Patch(SessionTracker, "expired", _expired_still_open),
        Patch(PrepRequestProcessor, "prepare", _forget_the_closing),
        issue="ZK-1208",
        options={**SLOW_WRITES, "enabled": ["silent_client", "slow_disk"], "faults": 40, "session_ticks": 4},
    ),
    _bug(
        "ephemeral-outlives-session",
        "Closing a session removes only the ephemeral nodes that were applied when the close was proposed.",
        Patch(PrepRequestProcessor, "_close_session", _close_the_applied),
        Patch(DataTree, "_close_session", _delete_the_named),
    ),
    _bug(
        "snapshot-without-sessions",
        "Snapshots omit the sessions.",
        Patch(snapshot, "snapshot_stream", _without_sessions),
        Patch(member, "snapshot_stream", _without_sessions),
    ),
)
