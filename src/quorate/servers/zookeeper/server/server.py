"""The server part of a member (ZooKeeperServer.java). It handles sessions and requests, and applies transactions.

The server is the same on a leader, a learner and a standalone server; only the first step of a write differs. A leader
or a standalone server prepares and proposes the write itself, and a learner forwards it to the leader. Either way, the
write comes back as a committed entry. The server applies it to the tree and replies to the client.

``member`` drives the server: it reports roles, delivers committed entries, and flushes the connections once per batch.
The pass in which the member processes a batch is called a *drain*.

Other sources: PrepRequestProcessor.java, LearnerZooKeeperServer.java, CommitProcessor.java.
"""

from collections import deque
from collections.abc import Callable
from logging import getLogger
from struct import Struct
from typing import Final, Protocol

from quorate.common.environment import Environment
from quorate.common.fast_bytes import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from quorate.common.jute import BOOL, INT, LONG
from quorate.common.net.time_slicing import TimeSlicer
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.contract import NEVER
from quorate.servers.consensus.zab.configuration import Configuration, parse
from quorate.servers.consensus.zab.messages import REQUEST, REVALIDATE, SYNC, Service, ZabEntry, first_zxid
from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.protocol.acl import Id
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.protocol.txns import CloseSession, CreateSession, Error, SetData, Txn, unpack_txn
from quorate.servers.zookeeper.server.connection import ClientConnection, ConnectionServer
from quorate.servers.zookeeper.server.local_sessions import ClosedSessions, creates_ephemeral
from quorate.servers.zookeeper.server.prep_request_processor import PrepRequestProcessor
from quorate.servers.zookeeper.server.reconfig import Reconfigurer
from quorate.servers.zookeeper.server.request import ServerRequest
from quorate.servers.zookeeper.server.session_tracker import LearnerSessions, SessionIds, SessionTracker, parse_touches
from quorate.servers.zookeeper.server.stage_timer import StageTimer
from quorate.servers.zookeeper.server.stats import ServerStats
from quorate.servers.zookeeper.tree.data_tree import DataTree

log = getLogger(__name__)

# Plain ints, because looking up an enum member costs more than the comparison.
_CLOSE_SESSION: Final = int(Op.CLOSE_SESSION)
_CREATE_SESSION: Final = int(Op.CREATE_SESSION)
_PING: Final = int(Op.PING)
_RECONFIG: Final = int(Op.RECONFIG)
_SYNC: Final = int(Op.SYNC)

_FORWARDED_HEAD: Final = 16
"""The size of a forwarded request's header: i64 session, i32 cxid, i32 type. The request's record follows."""
_VALIDATION: Final = Struct(">qi")
_VALIDATED: Final = Struct(">q?")

LOCAL: Final = 0
"""The origin of requests from this member's own clients."""
_REAP_MAX = 1000
"""The number of containers and TTL nodes that are checked in one turn of the event loop."""


class Replication(Protocol):
    """The parts of the core (consensus.zab.peer.Peer or standalone.Standalone) that the server uses."""

    @property
    def leading(self) -> bool: ...

    @property
    def following(self) -> bool: ...

    @property
    def epoch(self) -> int: ...

    @property
    def next_zxid(self) -> int: ...

    def propose(self, payload: bytes, decoded: object) -> int: ...

    def reconfigure(self, payload: bytes, decoded: object, configuration: Configuration) -> int: ...

    def sync(self, link: int, key: tuple[int, int]) -> None: ...

    def send_to_leader(self, message: Service) -> None: ...

    def send_to_learner(self, link: int, message: Service) -> None: ...


class Server(ConnectionServer):
    """The client connections, sessions and tree of one member."""

    def __init__(
        self,
        env: Environment,
        sid: int,
        settings: RequestSettings,
        tick_ms: int,
        session_timeouts: tuple[int, int],
        connections_per_address: int,
        outstanding_limit: int,
        run_command: Callable[[bytes, bytes, bool], bytes | None],
        schedule: Callable[[], None],
    ) -> None:
        """Create a server that does not serve yet.

        Args:
            env: The clock, timers and network.
            sid: This member's id.
            settings: The settings for request processing.
            tick_ms: tickTime, in ms.
            session_timeouts: The minimum and maximum session timeout, in ms.
            connections_per_address: maxClientCnxns; 0 means no limit.
            outstanding_limit: globalOutstandingLimit: the number of outstanding requests above which clients are
                throttled.
            run_command: Runs a four-letter word. It takes the word, its argument, and whether it came on the TLS port.
            schedule: Schedules a drain, in which the member processes the pending batch (see ``member``).
        """
        self.env = env
        self.now = env.now
        self.settings = settings
        self.max_buffer = settings.max_buffer
        self.min_session_timeout, self.max_session_timeout = session_timeouts
        self.stats = ServerStats()
        self.stages = StageTimer(env, self.stats)
        self.tree = DataTree()
        self.connections: dict[ClientConnection, None] = {}
        self.by_session: dict[int, ClientConnection] = {}
        self.batch_time = env.now()
        """The start time of the current batch, for latencies."""
        self._in_batch = False
        self._turn_ms = 0
        """The wall-clock time of all proposals until the next drain.

        It is 0 until the first proposal, which schedules that drain.
        """
        self.applied_ms = 0
        """The creation time of the last applied transaction, by the leader's wall clock."""
        self.serving = False
        self.read_only = False
        """True while this member serves reads without a quorum. ``serving`` is then false."""
        self.accepts_clients = False
        self.epoch_zxid = 0
        """The zxid with counter 0 of the last epoch in which this member served.

        The tree includes that epoch's initial history.
        """
        self.tracker: SessionTracker | None = None
        """All global sessions and their deadlines, on the leader. It is None on a learner."""
        self.local_sessions = SessionTracker(tick_ms)
        self._closed_sessions = ClosedSessions()
        self.outstanding = 0
        """The number of writes from our clients that have no reply yet."""
        self.run_command = run_command
        self._dirty: list[ClientConnection] = []
        """The connections to flush at the end of the batch."""
        self._core: Replication | None = None
        self._schedule = schedule
        self._ids = SessionIds(sid & 0xFF, env.wall_ms())
        self._tick_ms = tick_ms
        self._preparer: PrepRequestProcessor | None = None
        self._unchecked: list[str] = []
        self._applied_zxid = 0
        """The last zxid that was reported to the PrepRequestProcessor as applied."""
        self._touched = LearnerSessions()
        self._per_address: dict[str, int] = {}
        self._address_limit = connections_per_address
        self._outstanding_limit = outstanding_limit
        self._throttled: list[ClientConnection] = []
        self.arrivals = TimeSlicer(env)
        self._syncs: deque[tuple[int, int]] = deque()
        """The (session, xid) of the syncs that were forwarded to the leader, which replies in order."""
        self._revalidating: dict[int, ClientConnection] = {}
        self._authinfo: tuple[tuple[str, str], ...] | None = None
        """The authinfo of the last forwarded request.

        A client's requests share one object, so its conversion is cached.
        """
        self._identities: tuple[Id, ...] = ()

    # ---- roles

    def lead(self, core: Replication, clients: bool, reconfigurer: Reconfigurer) -> None:
        """Start serving as the leader or a standalone server. Every session gets its full timeout again.

        ``clients`` says whether this member accepts clients itself (leaderServes).
        """
        self._core = core
        self.tree.watches.fired = self.stats.fired
        self.tree.ttl_counts = self.stats.ttl_counts
        self.accepts_clients = clients
        self._preparer = PrepRequestProcessor(self.tree, self.settings, reconfigurer)
        self.epoch_zxid = first_zxid(core.epoch)
        self._applied_zxid = self.tree.last_zxid
        tracker = self.tracker = SessionTracker(self._tick_ms)
        now = self.env.now()
        for session, timeout in sorted(self.tree.sessions.items()):
            tracker.add(session, timeout, now)
        self.serving = True

    def follow(self, core: Replication) -> None:
        """Start serving as a follower or an observer."""
        self._core = core
        self.tree.watches.fired = self.stats.fired
        self.tree.ttl_counts = self.stats.ttl_counts
        self.accepts_clients = True
        self.epoch_zxid = first_zxid(core.epoch)
        self.serving = True

    def serve_read_only(self) -> None:
        """Start serving reads to local sessions, without a leader."""
        self.tree.watches.fired = self.stats.fired
        self.accepts_clients = self.read_only = True

    def stop_serving(self) -> None:
        """Disconnect all clients when no leader is known, so that they try other members. Local sessions end."""
        self.serving = self.read_only = self.accepts_clients = False
        self.local_sessions = SessionTracker(self._tick_ms)
        self._closed_sessions = ClosedSessions()
        self._core = None
        self._preparer = None
        self._unchecked = []
        self.tracker = None
        self._touched = LearnerSessions()
        self._syncs.clear()
        self._revalidating.clear()
        for connection in list(self.connections):
            connection.pending.clear()
            connection.close()
        self.outstanding = 0
        self._throttled.clear()

    def adopt(self, tree: DataTree) -> None:
        """Replace the tree with the snapshot from the leader."""
        assert not self.serving, "cannot replace the tree while serving"
        assert not self.read_only, "cannot replace the tree in read-only mode"
        self.tree = tree

    # ---- connections

    def accept(self) -> ClientConnection:
        return ClientConnection(self)

    def accept_secure(self) -> ClientConnection:
        return ClientConnection(self, secure=True)

    def admit(self, connection: ClientConnection) -> str | None:
        """Register a new connection. Return the reason to reject it, or None."""
        host = connection.address[0]
        count = self._per_address.get(host, 0)
        self.connections[connection] = None
        self._per_address[host] = count + 1
        if self._address_limit and count >= self._address_limit:
            self.stats.connection_rejected += 1
            return f"too many connections from this address, maxClientCnxns is {self._address_limit}"
        return None

    def remove_connection(self, connection: ClientConnection) -> None:
        if connection not in self.connections:
            return
        del self.connections[connection]
        host = connection.address[0]
        count = self._per_address[host] - 1
        if count:
            self._per_address[host] = count
        else:
            del self._per_address[host]
        self.stats.connection_drop_count += 1
        self.tree.watches.remove_watcher(connection)
        session = connection.session
        if self.by_session.get(session) is connection:
            del self.by_session[session]
        if self._revalidating.get(session) is connection:
            del self._revalidating[session]
        self.stats.stale_replies += len(connection.pending)
        self.finished(sum(pending.write for pending in connection.pending))

    def soon(self, callback: Callable[[], None]) -> None:
        self.env.call_soon(callback)

    # ---- flow control

    @property
    def overloaded(self) -> bool:
        return self.outstanding > self._outstanding_limit

    def throttle(self, connection: ClientConnection) -> None:
        self.stats.request_throttle_wait_count += 1
        connection.throttle()
        self._throttled.append(connection)

    def finished(self, count: int) -> None:
        """Record that ``count`` outstanding requests have completed or were abandoned."""
        self.outstanding -= count
        if self._throttled:
            self._unthrottle()

    def _unthrottle(self) -> None:
        if self.outstanding <= self._outstanding_limit // 2:
            throttled, self._throttled = self._throttled, []
            for connection in throttled:
                self.soon(connection.unthrottle)

    # ---- sessions

    def touch(self, connection: ClientConnection) -> None:
        if connection.local:
            self.local_sessions.touch(connection.session, connection.timeout, connection.last_heard)
        elif self.tracker is None:
            self._touched.touch(connection.session, connection.timeout)
        else:
            self.tracker.touch(connection.session, connection.timeout, connection.last_heard)

    def take_touched(self) -> bytes:
        """Return the data of a learner's reply to the leader's ping."""
        return self._touched.take()

    def touched(self, data: bytes) -> None:
        """Touch the sessions in a learner's reply to a ping, on the leader."""
        tracker = self.tracker
        if tracker is not None:
            now = self.env.now()
            for session, timeout in parse_touches(data):
                tracker.touch(session, timeout, now)

    def create_session(self, connection: ClientConnection) -> None:
        session = self._ids.next()
        # a member whose id has the same low eight bits may have used this session id
        while session in self.tree.sessions:
            session = self._ids.next()
        connection.session = session
        self.by_session[session] = connection
        if self.settings.local_sessions:
            self._attach_local(connection)
        else:
            self._create_global(connection)

    def _create_global(self, connection: ClientConnection) -> None:
        body = INT.pack(connection.timeout)
        self._route(ServerRequest(connection.session, 0, _CREATE_SESSION, body, connection.identities, LOCAL))

    def _attach_local(self, connection: ClientConnection) -> None:
        self.local_sessions.add(connection.session, connection.timeout, self.env.now())
        connection.local = True
        connection.established(True)

    def _upgrade(self, connection: ClientConnection) -> None:
        """Make a local session global. The leader gets the createSession before the session's next request."""
        self.local_sessions.remove(connection.session)
        connection.local = False
        self._create_global(connection)

    def reopen_session(self, connection: ClientConnection) -> None:
        """Attach a reconnecting client to its session, and close any older connection of that session here."""
        session = connection.session
        old = self.by_session.get(session)
        if old is not None and old is not connection:
            old.close()
        self.by_session[session] = connection
        if session in self.local_sessions:
            self._attach_local(connection)
            return
        if self.read_only:
            connection.established(False)  # a global session was refused in the handshake
            return
        if self.tracker is not None:
            valid = self.tracker.touch(session, connection.timeout, self.env.now())
            if valid:
                self.tracker.set_owner(session, LOCAL)
            connection.established(valid)
            return
        self._revalidating[session] = connection
        assert self._core is not None
        if self._core.following:
            self._core.send_to_leader(Service(REVALIDATE, _VALIDATION.pack(session, connection.timeout), zxid=-1))
            self._schedule()

    def next_expiry(self) -> int:
        """Return the time at which ``expire`` must next be called, or NEVER."""
        local = self.local_sessions.next_expiry()
        other = NEVER if self.tracker is None else self.tracker.next_expiry()
        return other if local == NEVER or (other != NEVER and other < local) else local

    def expire(self, now: int) -> None:
        """Close the expired local sessions and, on the leader, the expired global ones."""
        for session in self.local_sessions.expired(now):
            log.info("local session %#x expired", session)
            self.stats.stale_sessions_expired += 1
            self.local_sessions.remove(session)
            connection = self.by_session.get(session)
            if connection is not None:
                connection.close()
        tracker = self.tracker
        if tracker is None:
            return
        for session in tracker.expired(now):
            log.info("session %#x expired", session)
            self.stats.stale_sessions_expired += 1
            self._propose_close(ServerRequest(session, 0, _CLOSE_SESSION, b"", (), LOCAL))

    def age(self, duration: int, earliest: int) -> None:
        """Age all sessions by ``duration``, except those with connected clients.

        No session expires before ``earliest``, by which time all learners have reported their sessions
        (``touch_connected``).
        """
        if self.tracker is not None:
            self.tracker.age(duration, earliest)
        self.local_sessions.age(duration, earliest)
        self.touch_connected()

    def touch_connected(self) -> None:
        """Touch the sessions of all connected clients, as if they had stayed active while the time was advanced."""
        for connection in self.by_session.values():
            self.touch(connection)

    # ---- requests

    def submit(self, connection: ClientConnection, cxid: int, op: int, body: bytes) -> None:
        self.outstanding += 1
        if connection.local and self.settings.upgrade_local_sessions and creates_ephemeral(op, body):
            self._upgrade(connection)
        request = ServerRequest(connection.session, cxid, op, body, connection.identities, LOCAL)
        if self._preparer is None:
            self._route(request)
        else:
            self._process(request)

    def _route(self, request: ServerRequest) -> None:
        if self._preparer is not None:
            self._process(request)
        elif self._core is not None and self._core.following:
            if request.op == _SYNC:
                self._syncs.append((request.session, request.cxid))
            elif request.op == _CLOSE_SESSION:
                self._touched.forget(request.session)
            out = BytesWriter()
            write_i64_be(out, request.session)
            write_i32_be(out, request.cxid)
            write_i32_be(out, request.op)
            out.write(request.body)
            self._core.send_to_leader(Service(REQUEST, out.getvalue(), request.identities))
        # If this member neither leads nor follows, it has just lost its leader. The next drain then disconnects this
        # client without a reply.
        self._schedule()

    def received(self, link: int, message: Service) -> None:
        """Handle a service message from a learner or from the leader. Raises RemoteProtocolError."""
        data = message.data or b""
        if message.type == REQUEST:
            if len(data) < _FORWARDED_HEAD:
                raise RemoteProtocolError(f"forwarded request of {len(data)} bytes")
            if self.tracker is None:
                raise RemoteProtocolError("received a forwarded request, but this member is not the leader")
            session, cxid, op = read_i64_be(data, 0), read_i32_be(data, 8), read_i32_be(data, 12)
            authinfo = message.authinfo
            if authinfo is not self._authinfo:
                self._authinfo = authinfo
                self._identities = tuple([Id(scheme, id_) for scheme, id_ in authinfo or ()])
            self._process(ServerRequest(session, cxid, op, data[_FORWARDED_HEAD:], self._identities, link))
        elif message.type == SYNC:
            if self._syncs:
                self.sync_done(*self._syncs.popleft())
        elif self.tracker is not None:
            self._revalidate(link, data)
        else:
            self._revalidated(data)

    def _process(self, request: ServerRequest) -> None:
        """Check, prepare and propose a request. Every write of the ensemble starts here, on the leader."""
        op = request.op
        session = request.session
        time = self._turn_ms or self._begin_turn()
        tracker, core, preparer = self.tracker, self._core, self._preparer
        assert tracker is not None
        assert core is not None
        assert preparer is not None
        if not core.leading:
            return  # the next drain disconnects the sender
        if op == _SYNC and request.origin != LOCAL:
            # The learner matches replies to its syncs by order, so every sync needs one, even for an invalid session.
            core.sync(request.origin, (session, request.cxid))
            return
        if op == _PING:
            tracker.restore_owner(session, request.origin)
            return
        if op == _CREATE_SESSION:
            if len(request.body) < 4:
                raise RemoteProtocolError("createSession without a timeout")
            tracker.add(session, INT.unpack_from(request.body)[0], self.env.now())
            tracker.set_owner(session, request.origin)
        elif op == _CLOSE_SESSION:
            tracker.set_closing(session)
            self._propose_close(request)
            return
        else:
            code = tracker.check(session, request.origin)
            if code and not self._is_local(session, tracker):
                self._propose_txn(Txn(session, request.cxid, core.next_zxid, time, Error(code)))
                return
        if op == _SYNC:
            core.sync(request.origin, (session, request.cxid))
            return
        self._propose_txn(preparer.prepare(request, core.next_zxid, time))

    def _is_local(self, session: int, tracker: SessionTracker) -> bool:
        """Return whether a request's session counts as a local session of its member, on the leader."""
        if not self.settings.local_sessions or session == 0:
            return False
        return session not in tracker and session not in self._closed_sessions

    def _begin_turn(self) -> int:
        self._schedule()
        self._turn_ms = self.env.wall_ms()
        return self._turn_ms

    def _propose(self, request: ServerRequest) -> None:
        core, preparer = self._core, self._preparer
        assert core is not None
        assert preparer is not None
        if core.leading:
            time = self._turn_ms or self._begin_turn()
            self._propose_txn(preparer.prepare(request, core.next_zxid, time))

    def _propose_close(self, request: ServerRequest) -> None:
        """Propose a closeSession, and time it separately, because a session can have any number of ephemerals."""
        started_at = self.env.now()
        self._propose(request)
        self.stats.close_session_prep_time.record(self.env.now() - started_at)

    def _propose_txn(self, txn: Txn) -> None:
        assert self._core is not None
        payload = txn.pack()
        stats = self.stats
        stats.proposal_count += 1
        sizes = stats.proposal_size
        size = sizes.last = len(payload)
        if not sizes.minimum <= size <= sizes.maximum:
            sizes.record(size)
        record = txn.record
        if type(record) is SetData and record.op == _RECONFIG:
            self._core.reconfigure(payload, txn, parse(record.data or b""))
        else:
            self._core.propose(payload, txn)

    def delete_container(self, path: str) -> None:
        """Propose the deletion of a container or TTL node, on the leader. It fails if the node is in use again."""
        self._propose(ServerRequest(0, 0, Op.DELETE_CONTAINER, INT.pack(len(path.encode())) + path.encode(), (), LOCAL))

    def _revalidate(self, link: int, data: bytes) -> None:
        """Validate the session that a learner's client resumes, on the leader."""
        if len(data) < _VALIDATION.size:
            raise RemoteProtocolError(f"REVALIDATE of {len(data)} bytes")
        session, timeout = _VALIDATION.unpack_from(data)
        tracker, core = self.tracker, self._core
        assert tracker is not None
        assert core is not None
        self.stats.revalidate_count += 1
        valid = tracker.touch(session, timeout, self.env.now())
        if valid:
            tracker.set_owner(session, link)
        core.send_to_learner(link, Service(REVALIDATE, LONG.pack(session) + BOOL.pack(valid), zxid=-1))

    def _revalidated(self, data: bytes) -> None:
        if len(data) < _VALIDATED.size:
            raise RemoteProtocolError(f"REVALIDATE of {len(data)} bytes")
        session, valid = _VALIDATED.unpack_from(data)
        connection = self._revalidating.pop(session, None)
        if connection is not None:
            connection.established(valid)
        elif valid and session not in self.by_session:
            # The client has left, and may already be connected to another member, whose requests the leader would now
            # reject. Report this to the leader by forwarding a ping. A ping can serve as this signal because members
            # never forward a client's ping, and Apache's leaders ignore it.
            self._route(ServerRequest(session, 0, _PING, b"", (), LOCAL))

    # ---- commits

    def apply(self, entry: ZabEntry) -> None:
        """Apply a committed entry, and reply to its client."""
        decoded = entry.decoded
        if type(decoded) is Txn:
            txn = decoded
            entry.decoded = None
        else:
            txn = unpack_txn(entry.payload)
        tree = self.tree
        connection = self.by_session.get(txn.session)
        outcome = tree.apply(txn, connection is not None)
        if txn.digest is not None and self.serving and tree.digest != txn.digest and self.settings.digest_enabled:
            self._digest_mismatch(txn)
        record = txn.record
        self.applied_ms = txn.time
        if type(record) is CloseSession:
            if self.tracker is not None:
                self.tracker.remove(txn.session)
                if self.settings.local_sessions:
                    self._closed_sessions.add(txn.session)
            self._touched.forget(txn.session)
        elif type(record) is CreateSession and self.tracker is not None:
            self.tracker.add(txn.session, record.timeout, self.batch_time)
        if connection is not None:
            connection.committed(txn, outcome)
            if type(record) is CloseSession:
                connection.close()

    def _digest_mismatch(self, txn: Txn) -> None:
        if self.stats.digest_mismatches_count == 0:
            log.error(
                "Digests are not matching: after zxid %#x the leader's tree has %#x, ours %#x",
                txn.zxid,
                txn.digest,
                self.tree.digest,
            )
        self.stats.digest_mismatches_count += 1

    def sync_done(self, session: int, xid: int) -> None:
        connection = self.by_session.get(session)
        if connection is not None:
            connection.synced(xid)

    def begin_batch(self) -> None:
        """Start a batch. Data that is queued for clients from now on is written by the next ``flush``."""
        self.batch_time = self.now()
        self._in_batch = True
        self._turn_ms = 0

    def flush_later(self, connection: ClientConnection) -> None:
        self._dirty.append(connection)
        if not self._in_batch:
            self._schedule()

    def flush(self) -> None:
        """End the batch, and write the queued data once per connection."""
        self._in_batch = False
        if self._preparer is not None and self._applied_zxid != self.tree.last_zxid:
            self._applied_zxid = self.tree.last_zxid
            self._preparer.applied(self._applied_zxid)
        if self._throttled:
            self._unthrottle()
        dirty = self._dirty
        if dirty:
            self._dirty = []
            for connection in dirty:
                connection.flush()

    # ---- the leader's ContainerManager

    def reap_containers(self, wall_ms: int) -> bool:
        """Propose the deletion of empty containers that had a child or are old, and of empty, expired TTL nodes.

        Returns:
            True if some nodes are not checked yet. The next call continues with those.
        """
        tree = self.tree
        if not self._unchecked:
            self._unchecked = [*tree.containers, *tree.ttl_nodes]
        paths = self._unchecked[-_REAP_MAX:]
        del self._unchecked[-_REAP_MAX:]
        for _, path in sorted([(path in tree.ttl_nodes, path) for path in paths if self._is_reapable(path, wall_ms)]):
            self.delete_container(path)
        return bool(self._unchecked)

    def _is_reapable(self, path: str, wall_ms: int) -> bool:
        tree = self.tree
        node = tree.nodes.get(path)
        if node is None or node.children:
            return False
        if path in tree.containers:
            return node.cversion > 0 or 0 < self.settings.container_never_used_ms < wall_ms - node.mtime
        return path in tree.ttl_nodes and wall_ms - node.mtime > node.owner & ((1 << 40) - 1)
