"""One client connection (ServerCnxn). It reads requests, and writes replies and watch events in ZooKeeper's order.

Replies follow the order of the requests. If the session has pending writes, a read waits for them. Otherwise the read
is served from this member's tree at once. A write's watch events precede its reply, because both are queued in the
order in which the tree changed. Each connection's queue is written once per batch.

Flow control: a connection stops reading while its client does not read, while the server has too many outstanding
requests, and until its session is established. All its queues are bounded.

Sources: NIOServerCnxn.java, ZooKeeperServer.processPacket, FinalRequestProcessor.java, CommitProcessor.java.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from logging import getLogger
from struct import Struct
from typing import Final

from quorate.common.environment import Connection, Environment, Timer
from quorate.common.fast_bytes import BytesWriter, read_i32_be, write_i32_be, write_i64_be
from quorate.common.jute import INT
from quorate.common.mypyc import mypyc_attr
from quorate.common.net.time_slicing import TimeSlicer
from quorate.common.security.digest_md5 import DigestServer
from quorate.common.time_units import SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.protocol.acl import Id
from quorate.servers.zookeeper.protocol.constants import FOUR_LETTER_WORDS, Code, Op
from quorate.servers.zookeeper.protocol.handshake import (
    ConnectRequest,
    decode_connect_request,
    encode_connect_response,
    encode_expired_response,
    negotiate_timeout,
)
from quorate.servers.zookeeper.protocol.requests import RequestError
from quorate.servers.zookeeper.protocol.session_password import session_password
from quorate.servers.zookeeper.protocol.txns import CreateSession, Txn
from quorate.servers.zookeeper.server import login
from quorate.servers.zookeeper.server.auth import certificate_identities, ip_identity
from quorate.servers.zookeeper.server.local_sessions import creates_ephemeral
from quorate.servers.zookeeper.server.reads import LISTS, QUICK, READS, may_take_long
from quorate.servers.zookeeper.server.responses import reply_body, sync_body
from quorate.servers.zookeeper.server.session_tracker import SessionTracker
from quorate.servers.zookeeper.server.stage_timer import StageTimer
from quorate.servers.zookeeper.server.stats import ConnectionStats, ServerStats
from quorate.servers.zookeeper.tree.data_tree import DataTree, TxnResult

log = getLogger(__name__)

# Plain ints, because looking up an enum member costs more than the comparison.
_CLOSE_SESSION: Final = int(Op.CLOSE_SESSION)
_PING: Final = int(Op.PING)
_SYNC: Final = int(Op.SYNC)
_EXPIRED: Final = int(Code.SESSION_EXPIRED)
_MOVED: Final = int(Code.SESSION_MOVED)
_NO_NODE: Final = int(Code.NO_NODE)

_REQUEST: Final = Struct(">iii")
"""The frame length and the RequestHeader: xid, type."""
_pack_reply: Final = Struct(">iiqi").pack
"""Packs the frame length and the ReplyHeader: xid, zxid, error."""

FLUSH_BYTES: Final = 256 * 1024
"""Replies are written once this many bytes are queued. Reading continues only if the client keeps up."""
UNREAD_MAX = 64 << 20
"""A client that does not read is disconnected when more than this many bytes are queued for it.

Pausing the client's requests does not bound the queue, because watch events are still added to it.
"""
PENDING_MAX: Final = 2000
"""The number of pending requests at which a connection stops reading."""
_LARGE_IDENTITY_BYTES: Final = 256
"""The size of a client's identities, in bytes, above which overload is checked after each request.

Every forwarded request carries the identities, so a check after a whole chunk of requests would be too late.
"""
HANDSHAKE_TIMEOUT = 10 * SECOND  # Apache's zookeeper.nio.sessionlessCnxnTimeout.

_CXID_MASK: Final = 0x7FFFFFFF

_WRITES: Final = frozenset(
    int(op)
    for op in (
        Op.CREATE,
        Op.CREATE2,
        Op.CREATE_CONTAINER,
        Op.CREATE_TTL,
        Op.DELETE,
        Op.SET_DATA,
        Op.SET_ACL,
        Op.CHECK,
        Op.MULTI,
        Op.RECONFIG,
        Op.SYNC,
        Op.CLOSE_SESSION,
    )
)
"""The requests that go to the leader. SYNC is not a transaction, but is ordered like one."""

# Connection states.
_NEW: Final = 0
_CONNECTING: Final = 1
_UNAUTHENTICATED: Final = 2
_REVALIDATING: Final = 3
_ESTABLISHED: Final = 4
_CLOSING: Final = 5
_CLOSED: Final = 6
"""The states of a connection. Three of them involve authentication or a local session.

In _UNAUTHENTICATED, the session is established, but the client must log in before any other request. In _REVALIDATING,
a client that resumed its session has logged in, and the leader is validating the session. In _CLOSING, the close
of a local session waits for earlier writes.
"""


@mypyc_attr(acyclic=True)
class PendingRequest:
    """A waiting request. A write waits for its commit, and any other request waits for earlier writes.

    ``xid`` is the client's number for it. ``cxid`` is the number in its transaction, or 0 if it has none.
    """

    __slots__ = ("body", "cxid", "op", "since", "write", "xid")

    def __init__(self, xid: int, cxid: int, op: int, body: bytes, write: bool, since: int) -> None:
        self.xid = xid
        self.cxid = cxid
        self.op = op
        self.body = body
        self.write = write
        self.since = since


class ConnectionServer(ABC):
    """The parts of the server that a client connection uses. ``server.Server`` implements and documents them.

    This is a base class and not a Protocol, because compiled code then reads attributes and calls methods natively.
    """

    run_command: Callable[[bytes, bytes, bool], bytes | None]
    arrivals: TimeSlicer
    batch_time: int
    env: Environment
    epoch_zxid: int
    local_sessions: SessionTracker
    max_buffer: int
    max_session_timeout: int
    min_session_timeout: int
    now: Callable[[], int]
    outstanding: int
    read_only: bool
    settings: RequestSettings
    stats: ServerStats
    accepts_clients: bool
    stages: StageTimer
    tracker: SessionTracker | None
    tree: DataTree

    @property
    @abstractmethod
    def overloaded(self) -> bool:
        """Whether more requests are outstanding than globalOutstandingLimit allows."""

    @abstractmethod
    def admit(self, connection: ClientConnection) -> str | None:
        """Register a new connection. Return the reason to reject it, or None."""

    @abstractmethod
    def remove_connection(self, connection: ClientConnection) -> None:
        """Forget a closed connection and its watches."""

    @abstractmethod
    def soon(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` in a later iteration of the event loop."""

    @abstractmethod
    def throttle(self, connection: ClientConnection) -> None:
        """Stop reading from the connection until fewer requests are outstanding."""

    @abstractmethod
    def touch(self, connection: ClientConnection) -> None:
        """Record activity of the connection's session."""

    @abstractmethod
    def create_session(self, connection: ClientConnection) -> None:
        """Create a new session for the connection."""

    @abstractmethod
    def reopen_session(self, connection: ClientConnection) -> None:
        """Attach the connection to its existing session."""

    @abstractmethod
    def submit(self, connection: ClientConnection, cxid: int, op: int, body: bytes) -> None:
        """Pass a write or a sync to the leader."""

    @abstractmethod
    def flush_later(self, connection: ClientConnection) -> None:
        """Flush the connection at the end of the batch."""


class ClientConnection:
    """The ``common.environment.Handler`` of one client, and the watcher of the watches that the client sets."""

    __slots__ = (
        "_connection",
        "_dirty",
        "_first_cxid",
        "_last_responded",
        "_out",
        "_out_bytes",
        "_paused",
        "_reattach_deferred",
        "_responded",
        "_rest",
        "_state",
        "_throttled",
        "_timer",
        "_unwritten",
        "acceptor",
        "address",
        "established_ms",
        "identities",
        "identity_bytes",
        "last_heard",
        "local",
        "pending",
        "read_only_aware",
        "secure",
        "server",
        "session",
        "settings",
        "skip_acl",
        "stats",
        "timeout",
    )

    def __init__(self, server: ConnectionServer, secure: bool = False) -> None:
        """Create the handler. ``secure`` is true for a connection to the TLS port."""
        self.server = server
        self.secure = secure
        self._connection: Connection | None = None
        self._state = _NEW
        self._rest = b""
        """The bytes that were received but not processed yet."""
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._dirty = False
        """True if the server will flush this connection at the end of the batch."""
        self._first_cxid = 0
        """The offset that is added to the client's xids.

        When a session resumes on a new connection, requests from the old one may still commit. Some clients (kazoo)
        restart their xids at 1, so without the offset, two requests could have the same cxid.
        """
        self._paused = False
        """True while the client does not read."""
        self._throttled = False
        self._reattach_deferred = False
        """True if the client is resuming a session but has not logged in yet. Until then, its requests do not renew the
        session's timeout.
        """
        self._responded = 0
        """The number of replies to pending requests since the last flush."""
        self._last_responded: PendingRequest | None = None
        self._timer: Timer | None = None
        self.address = ("", 0)
        self.session = 0
        self.local = False
        """True while the session is a local session of this member."""
        self.timeout = 0
        """The negotiated session timeout, in ms."""
        self.identities: tuple[Id, ...] = ()
        self.identity_bytes = 0
        """The encoded size of the identities, as of the last login."""
        self.pending: list[PendingRequest] = []
        self.read_only_aware: bool | None = None
        """The readOnly byte of the client's handshake, or None if it had none.

        The response has the byte only if the request had it.
        """
        self.acceptor: DigestServer | None = None
        """The server side of the client's SASL login."""
        self.settings = server.settings
        self.skip_acl = server.settings.skip_acl
        self.stats = ConnectionStats()
        self.established_ms = 0
        self.last_heard = 0

    # ---- the stream

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self.address = connection.peer
        self.identities = (ip_identity(connection.peer[0]),)
        server = self.server
        self.established_ms = server.env.wall_ms()
        self.last_heard = server.env.now()
        self._timer = server.env.call_at(self.last_heard + HANDSHAKE_TIMEOUT, self._handshake_timed_out)
        reason = server.admit(self)
        if reason:
            log.warning("refused a connection from %s: %s", self.address[0], reason)
            connection.abort()
            return
        certificate = connection.certificate
        if certificate:
            self._authenticate_certificate(certificate)

    def _authenticate_certificate(self, certificate: bytes) -> None:
        try:
            self.identities = (*certificate_identities(certificate, self.server.settings), *self.identities)
        except (ValueError, IndexError) as error:
            self.server.stats.auth_failed_count += 1
            raise RemoteProtocolError(f"the client's certificate has no readable subject: {error}") from None

    def _handshake_timed_out(self) -> None:
        if (self._state == _NEW or self._reattach_deferred) and self._connection is not None:
            self.server.stats.sessionless_connections_expired += 1
            self._connection.abort()

    def received(self, data: bytes) -> None:
        if self._rest:
            data = self._rest + data
            self._rest = b""
        if self._state == _ESTABLISHED and not self._paused and not self._throttled:
            self._requests(data)
        elif self._state == _NEW:
            self._first_bytes(data)
        elif self._state == _UNAUTHENTICATED:
            self._logins(data)
        else:
            self._hold(data)

    def _hold(self, data: bytes) -> None:
        """Keep bytes for later, and stop reading until then."""
        if self._state != _CLOSED:
            self._rest = data
            assert self._connection is not None
            self._connection.pause_reading()

    def _resume(self) -> None:
        if self._connection is None or self._paused or self._throttled or self._state == _CLOSED:
            return
        connection = self._connection
        connection.resume_reading()
        if self._rest:
            rest, self._rest = self._rest, b""
            try:
                self.received(rest)
            except RemoteProtocolError as error:
                log.warning("closing the connection of %s:%d: %s", *self.address, error)
                connection.abort()
            except Exception:
                # Drop the connection, because a write may have been submitted. Only a lost connection tells the client
                # that the write's outcome is unknown.
                log.exception("closing the connection of %s:%d: its request failed", *self.address)
                connection.abort()

    def writing_paused(self) -> None:
        self._paused = True
        if self._connection is not None:
            self._connection.pause_reading()

    def writing_resumed(self) -> None:
        self._paused = False
        self.server.soon(self._resume)

    def throttle(self) -> None:
        """Stop reading until the server has fewer requests outstanding."""
        self._throttled = True
        if self._connection is not None:
            self._connection.pause_reading()

    def unthrottle(self) -> None:
        self._throttled = False
        self._resume()

    def closed(self, reason: str) -> None:
        log.debug("client %s:%d session %#x: %s", *self.address, self.session, reason)
        self._state = _CLOSED
        self._connection = None
        self._rest = b""
        self._out.clear()
        if self._timer is not None:
            self._timer.cancel()
        self.server.remove_connection(self)
        self.pending.clear()

    def close(self) -> None:
        """Send the queued data and close the connection."""
        self.flush()
        self._state = _CLOSED
        if self._connection is not None:
            self._connection.close()

    @property
    def reading(self) -> bool:
        return not self._paused and not self._throttled

    # ---- the first bytes: a four-letter word or a handshake

    def _first_bytes(self, data: bytes) -> None:
        if len(data) < 4:
            self._rest = data
            return
        server = self.server
        word = data[:4]
        if word in FOUR_LETTER_WORDS:
            reply = server.run_command(word, data[4:], self.secure)
            if reply is None:
                self._rest = data  # its argument is incomplete
                return
            assert self._connection is not None
            self._connection.write(reply)
            self._state = _CLOSED
            self._connection.close()
            return
        size: int = INT.unpack_from(data)[0]
        if not 0 < size <= server.max_buffer:
            raise RemoteProtocolError(f"first frame of {size} bytes is neither a handshake nor a four-letter word")
        if len(data) < 4 + size:
            self._rest = data
            return
        self._rest = data[4 + size :]
        if not server.accepts_clients:
            server.stats.cnxn_closed_without_zk_server_running += 1
            self.close()
            return
        self._connect(decode_connect_request(data[4 : 4 + size]))

    def _connect(self, request: ConnectRequest) -> None:
        server = self.server
        server.stats.connection_request_count += 1
        if server.read_only and not self._may_read_only(request):
            log.debug("refusing the session of %s:%d: it needs a quorum, and this member is read-only", *self.address)
            self.close()
            return
        # Accept epoch_zxid too. An Apache leader reports counter 0 of its epoch until the first transaction, and
        # opening a local session causes no transaction.
        if request.last_zxid > max(server.tree.last_zxid, server.epoch_zxid):
            log.info(
                "refusing the session of %s:%d: it has seen zxid %#x, but this member is at %#x; it must try another "
                "member",
                *self.address,
                request.last_zxid,
                server.tree.last_zxid,
            )
            self.close()
            return
        self._state = _CONNECTING
        self.read_only_aware = request.read_only
        self.timeout = negotiate_timeout(request.timeout, server.min_session_timeout, server.max_session_timeout)
        assert self._connection is not None
        self._connection.pause_reading()
        if request.session == 0:
            server.stats.ops[Op.CREATE_SESSION] += 1
            server.create_session(self)
            return
        server.stats.connection_revalidate_count += 1
        self.session = request.session
        self._first_cxid = server.env.random.getrandbits(31)
        if request.password != session_password(request.session):
            log.warning("client %s:%d gave a wrong password for session %#x", *self.address, request.session)
            self.established(False)
        elif login.is_missing(self) and (self.session in server.tree.sessions or self.session in server.local_sessions):
            self._reattach_deferred = True
            self.established(True)
        else:
            server.reopen_session(self)

    def _may_read_only(self, request: ConnectRequest) -> bool:
        """Return whether this member may accept the session while it is read-only.

        Such a member can neither create nor renew a global session.
        """
        server = self.server
        return (
            bool(request.read_only) and server.settings.local_sessions and request.session not in server.tree.sessions
        )

    def established(self, valid: bool) -> None:
        """Tell the client whether its session is valid."""
        if self._state == _REVALIDATING:
            if valid:
                self._state = _ESTABLISHED
                self.server.soon(self._resume)
            else:
                self.close()  # the client learns of the expiry in its next handshake
        if self._state != _CONNECTING:
            return
        read_only = None if self.read_only_aware is None else self.server.read_only
        if not valid:
            self._send(encode_expired_response(read_only))
            self.close()
            return
        self._state = _UNAUTHENTICATED if login.is_missing(self) else _ESTABLISHED
        if self._timer is not None and not self._reattach_deferred:
            self._timer.cancel()
        self._send(encode_connect_response(self.timeout, self.session, session_password(self.session), read_only))
        self.server.soon(self._resume)

    def _logins(self, data: bytes) -> None:
        """Handle the requests of a client that must log in first."""
        self.last_heard = self.server.now()
        if not self._reattach_deferred:
            self.server.touch(self)
        while self._state == _UNAUTHENTICATED and len(data) >= 12:
            size, xid, op = _REQUEST.unpack_from(data)
            if not 8 <= size <= self.server.max_buffer:
                self._bad_length(size)
            if len(data) < 4 + size:
                break
            body, data = data[12 : 4 + size], data[4 + size :]
            if op not in login.LOGINS:
                login.reject(self, xid)
                return
            login.log_in(self, xid, op, body)
            if self._state == _UNAUTHENTICATED and not login.is_missing(self):
                self._logged_in()
        if self._state == _UNAUTHENTICATED:
            self._rest = data
        elif data:
            self.received(data)

    def _logged_in(self) -> None:
        if self._reattach_deferred:
            self._reattach_deferred = False
            self._state = _REVALIDATING
            self.server.reopen_session(self)
        else:
            self._state = _ESTABLISHED

    # ---- requests

    def _requests(self, data: bytes) -> None:
        """Handle every complete frame in ``data``, and keep the rest."""
        server = self.server
        now = server.now
        started = self.last_heard = now()
        server.touch(self)
        tree = server.tree
        reads = QUICK
        pending = self.pending
        out = self._out
        limit = server.max_buffer
        offset, end = 0, len(data)
        responded = count = 0
        op = xid = 0
        outstanding = server.outstanding
        stats = server.stats
        ops = stats.ops
        sizes = stats.client_response_size
        last = sizes.last
        stats.bytes_received_count += end
        while end - offset >= 12:
            size: int = read_i32_be(data, offset)
            xid = read_i32_be(data, offset + 4)
            op = read_i32_be(data, offset + 8)
            frame_end = offset + 4 + size
            if not 8 <= size <= limit:
                self._bad_length(size)
                return
            if frame_end > end:
                break
            body = data[offset + 12 : frame_end]
            offset = frame_end
            count += 1
            read = reads.get(op)
            if read is not None and not pending:
                ops[op] += 1
                try:
                    reply = read(tree, body, self)
                    code = _NO_NODE
                except RequestError as error:
                    reply, code = None, error.code
                except RemoteProtocolError:
                    raise
                except Exception:
                    reply, code = None, self._read_failed(op)
                if reply is None:
                    out.append(_pack_reply(16, xid, tree.last_zxid, code))
                    self._out_bytes += 20
                else:
                    size = 16 + len(reply)
                    out.append(_pack_reply(size, xid, tree.last_zxid, 0))
                    out.append(reply)
                    self._out_bytes += 4 + size
                    if size != last:
                        last = sizes.last = size
                        if not sizes.minimum <= size <= sizes.maximum:
                            sizes.record(size)
                responded += 1
                if self._out_bytes >= FLUSH_BYTES:
                    self.flush()
                    if self._paused or self._yield_if_due():
                        break
            elif op == _PING and not pending:
                ops[op] += 1
                out.append(_pack_reply(16, xid, tree.last_zxid, 0))
                self._out_bytes += 20
                responded += 1
            elif op in LISTS and not pending:
                ops[op] += 1
                self._read(xid, op, body)
                responded += 1
                if self._paused or self._yield_if_due():
                    break
            elif op in LISTS and may_take_long(tree, op, body):
                # Leave this expensive read in the buffer until the pending write is done. If such reads were queued,
                # thousands could become due at once.
                offset -= 4 + size
                count -= 1
                server.throttle(self)
                break
            else:
                self._request(xid, op, body, started)
                if self._state != _ESTABLISHED:
                    break
                if self.identity_bytes > _LARGE_IDENTITY_BYTES and server.overloaded:
                    break
        else:
            if end - offset >= 4:
                size = INT.unpack_from(data, offset)[0]
                if not 8 <= size <= limit:
                    self._bad_length(size)
                    return
        stats.packets_received += count
        self.stats.received += count
        if offset < end:
            self._rest = data[offset:]
        if responded:
            finished = now()
            stats.packets_sent += responded
            self.stats.sent += responded
            stats.read_final_proc_time_ms.record(finished - started, responded)
            self.stats.record(op, xid, tree.last_zxid, finished, finished - started, responded)
        if count and pending and server.tracker is not None:
            server.stages.preparing += (now() - started) * (server.outstanding - outstanding) // count
        if out and not self._dirty:
            self.flush()
        if (len(pending) > PENDING_MAX or server.overloaded) and not self._throttled:
            server.throttle(self)

    def _yield_if_due(self) -> bool:
        """Return whether the time slice is used up. If so, pause until other connections have had their turn."""
        arrivals = self.server.arrivals
        if not arrivals.full():
            return False
        self.throttle()
        arrivals.wait(self.unthrottle)
        return True

    def _bad_length(self, size: int) -> None:
        self.server.stats.large_requests_rejected += 1
        self.flush()
        raise RemoteProtocolError(f"request of {size} bytes, expected 8 to {self.server.max_buffer} (jute.maxbuffer)")

    def _request(self, xid: int, op: int, body: bytes, now: int) -> None:
        """Handle a request that cannot be served at once."""
        if op in _WRITES:
            self.server.stats.ops[op] += 1
            if self.local and (op == _CLOSE_SESSION or self.server.read_only):
                self._without_leader(xid, op, now)
                return
            cxid = xid + self._first_cxid & _CXID_MASK if self._first_cxid else xid
            self.pending.append(PendingRequest(xid, cxid, op, body, True, now))
            self.server.submit(self, cxid, op, body)
        elif op in login.LOGINS:
            login.log_in(self, xid, op, body)
        elif op == _PING or op in READS:
            self.server.stats.ops[op] += 1
            self.pending.append(PendingRequest(xid, 0, op, body, False, now))
        else:
            log.warning("client %s:%d session %#x sent unknown request type %d", *self.address, self.session, op)
            if op != Op.DELETE_CONTAINER:  # Apache does not respond to this internal request.
                self.respond(xid, -1, Code.UNIMPLEMENTED, b"")
            self.close()

    def _without_leader(self, xid: int, op: int, now: int) -> None:
        """Queue a write that does not go to the leader, as if it were a read.

        It is either the close of a local session, or a write that read-only mode rejects.
        """
        if op == _CLOSE_SESSION:
            self.server.local_sessions.remove(self.session)
            self._state = _CLOSING
        self.pending.append(PendingRequest(xid, 0, op, b"", False, now))
        self._drain()

    # ---- replies

    def committed(self, txn: Txn, result: TxnResult) -> None:
        """Handle an applied transaction of this session, and reply if it belongs to the oldest pending request."""
        pending = self.pending
        if self._state == _CONNECTING:
            if isinstance(txn.record, CreateSession):
                self.established(True)
            return
        if not pending:
            return
        waiting = pending[0]
        # Ignore the createSession that makes a local session global. It has cxid 0, which a client may use too.
        if waiting.cxid != txn.cxid or not waiting.write or type(txn.record) is CreateSession:
            return
        pending.pop(0)
        self.server.outstanding -= 1
        code = result.code
        op = waiting.op
        if code == _MOVED:
            log.info("session %#x has moved to another member; closing its old connection", self.session)
            self.close()
            return
        if code == _EXPIRED and self.local and creates_ephemeral(op, waiting.body):
            code = Code.EPHEMERAL_ON_LOCAL_SESSION  # the leader knows only that the session is not global
        body = b"" if code else reply_body(op, result, txn.record, waiting.body)
        self.respond(waiting.xid, self.server.tree.last_zxid, code, body)
        self._responded += 1
        self._last_responded = waiting
        if op == _CLOSE_SESSION:
            self.close()
        elif pending and not pending[0].write:
            self._drain()

    def synced(self, cxid: int) -> None:
        """Reply to a sync: everything committed before it has been applied here."""
        pending = self.pending
        if not pending or pending[0].cxid != cxid or pending[0].op != _SYNC:
            return
        waiting = pending.pop(0)
        self.server.outstanding -= 1
        try:
            self._reply(waiting.xid, 0, sync_body(waiting.body))
        except RequestError as error:
            self._reply(waiting.xid, error.code, b"")
        self._responded += 1
        self._last_responded = waiting
        if pending:
            self._drain()

    def _drain(self) -> None:
        """Reply to the pending reads up to the next write."""
        pending = self.pending
        while pending and not pending[0].write:
            waiting = pending.pop(0)
            if waiting.op == _PING:
                self._reply(waiting.xid, 0, b"")
            elif waiting.op == _CLOSE_SESSION:
                self._reply(waiting.xid, 0, b"")
                self.close()
            elif waiting.op in _WRITES:
                self._reply(waiting.xid, Code.NOT_READ_ONLY, b"")
            else:
                self._read(waiting.xid, waiting.op, waiting.body)
            self._responded += 1
            self._last_responded = waiting
            if self._state == _CLOSED:
                return

    def _read(self, xid: int, op: int, body: bytes) -> None:
        try:
            found = READS[op](self.server.tree, body, self)
        except RequestError as error:
            self._reply(xid, error.code, b"")
        except RemoteProtocolError:
            raise
        except Exception:
            self._reply(xid, self._read_failed(op), b"")
        else:
            self._reply(xid, _NO_NODE if found is None else 0, found or b"")
        # Many reads may be due at once. Flush early. If the client is not reading, we find out before building all the
        # replies.
        if self._out_bytes >= FLUSH_BYTES:
            self.flush()

    def _read_failed(self, op: int) -> int:
        """Log the current exception. Return the error code that Apache's FinalRequestProcessor uses in that case."""
        log.exception("request of type %d from %s:%d failed", op, *self.address)
        return Code.MARSHALLING_ERROR

    def _count_responses(self) -> None:
        """Update the statistics once per batch. The last request's latency stands for all, as they arrived together."""
        count, self._responded = self._responded, 0
        waiting = self._last_responded
        assert waiting is not None
        server = self.server
        now = server.batch_time
        latency = now - waiting.since
        self.stats.sent += count
        server.stats.packets_sent += count
        if waiting.write:
            server.stats.updatelatency.record(latency, count)
        else:
            server.stats.read_commitproc_time_ms.record(latency, count)
        self.stats.record(waiting.op, waiting.xid, server.tree.last_zxid, now, latency, count)

    def _reply(self, xid: int, code: int, body: bytes) -> None:
        self.respond(xid, self.server.tree.last_zxid, code, body)

    def respond(self, xid: int, zxid: int, code: int, body: bytes) -> None:
        """Queue a reply with the given zxid.

        As in Apache, the zxid is a dummy if the request is not a tree operation.
        """
        size = 16 + len(body)
        sizes = self.server.stats.client_response_size
        sizes.last = size
        if not sizes.minimum <= size <= sizes.maximum:
            sizes.record(size)
        if self._state != _CLOSED:
            frame = BytesWriter()
            write_i32_be(frame, size)
            write_i32_be(frame, xid)
            write_i64_be(frame, zxid)
            write_i32_be(frame, code)
            frame.write(body)
            self._out.append(frame.getvalue())
            self._out_bytes += 4 + size
            if not self._dirty:
                self._dirty = True
                self.server.flush_later(self)

    def notify(self, frame: bytes) -> None:
        """Queue a watch event. The frame is shared with other watchers."""
        if self._state == _CLOSED:
            return
        stats = self.server.stats
        stats.watch_bytes += len(frame)
        stats.response_bytes -= len(frame)  # flush counts all written bytes as response bytes
        self._send(frame)

    def _send(self, data: bytes) -> None:
        if self._state == _CLOSED:
            return
        self._out.append(data)
        self._out_bytes += len(data)
        if not self._dirty:
            self._dirty = True
            self.server.flush_later(self)

    def flush(self) -> None:
        """Write the queued data now."""
        self._dirty = False
        if self._responded:
            self._count_responses()
        out = self._out
        connection = self._connection
        if out and connection is not None:
            data = b"".join(out)
            self.server.stats.response_bytes += len(data)
            connection.write(data)
            out.clear()
            self._out_bytes = 0
            if self._paused and connection.queued() > UNREAD_MAX:
                log.warning(
                    "client %s:%d session %#x is not reading its responses; closing the connection",
                    *self.address,
                    self.session,
                )
                self._state = _CLOSED
                connection.abort()
