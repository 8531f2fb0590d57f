"""A client session without I/O (ClientCnxn.java). It takes bytes and the time, and produces bytes and callbacks.

The session outlives its connections. On each connection it first sends the last zxid that it has seen, so that no
server shows it an older state. It then authenticates and restores its watches before any other request. It pings after
a third of the timeout without a request, and abandons a server that is silent for two thirds of the timeout.

Replies arrive in the order of the requests. Any other data from the server raises RemoteProtocolError, and the
connection must then be closed.
"""

import struct
from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum, auto
from struct import Struct
from typing import Final

from quorate.clients.zookeeper.requests import HEADER, Reply, Request, WatchedEvent, read_event
from quorate.clients.zookeeper.watches import ClientWatchManager
from quorate.common.jute import BOOL, INT, Reader, pack_buffer, pack_string
from quorate.common.security.digest_md5 import DigestClient
from quorate.common.time_units import MILLISECOND
from quorate.errors import QuorateError, RemoteProtocolError
from quorate.servers.zookeeper.protocol.constants import (
    AUTH_XID,
    NOTIFICATION_XID,
    PING_XID,
    SET_WATCHES_XID,
    Code,
    Event,
    KeeperState,
    Op,
)
from quorate.servers.zookeeper.protocol.handshake import NO_PASSWORD, SASL_SERVICE

MAX_BUFFER: Final = 0xFFFFF
"""The maximum size of a request in bytes: the default of jute.maxbuffer."""
_SASL: Final = "sasl"
_REPLY_FACTOR = 4
"""Replies may be this many times larger than requests, because a list of children can be long."""
OPEN_BYTES_MAX: Final = 16 << 20
"""The maximum total size of the outstanding requests."""
_REQUEST_BYTES = 256
"""The memory that an outstanding request uses in addition to its body."""
WATCHES_MAX: Final = 100_000
_PAUSE_THRESHOLD: Final = 100 * MILLISECOND
"""If ``tick`` is called at least this long after it was due, the process is assumed to have been paused."""

_LAST_XID = (1 << 31) - 1
_CONNECT = Struct(">iqiq")
"""The first fields of a ConnectRequest: protocol version, last zxid seen, timeout in ms, session id."""
_CONNECT_RESPONSE = Struct(">iiq")
"""The first fields of a ConnectResponse: protocol version, timeout in ms, session id."""
_REQUEST = Struct(">ii")
"""The RequestHeader: xid, type."""

Done = Callable[[Reply], None]


class UnsentError(QuorateError):
    """The request was not sent, so it was certainly not executed."""


class _State(Enum):
    """The session's progress on one connection, in this order. The loss of the connection leads back to CONNECTING."""

    CONNECTING = auto()
    """There is no connection, or its handshake or a SASL login is incomplete."""
    CONNECTED = auto()
    CLOSING = auto()
    """The client has sent closeSession. The session is forgotten when the connection ends, even without a reply."""


class ClientSession:
    """The state of one session. It appends the bytes to send to ``out``. See ``Client`` for the arguments."""

    def __init__(
        self,
        timeout_ms: int,
        watcher: Callable[[WatchedEvent], None],
        secret: Callable[[int], bytes],
        credentials: Sequence[tuple[str, bytes]] = (),
        max_buffer: int = MAX_BUFFER,
    ) -> None:
        self.out: list[bytes] = []
        self.must_close = False
        """True if the connection is unusable and must be closed."""
        self.accepts_read_only = False
        """True if the handshake also accepts a server without a quorum, which rejects all writes."""
        self.xid = 0
        """The xid of the latest request."""
        self._watcher = watcher
        self._credentials = [(scheme, secret) for scheme, secret in credentials if scheme != _SASL]
        self._users = [secret.decode().partition(":")[::2] for scheme, secret in credentials if scheme == _SASL]
        self._secret = secret
        self._logins: list[DigestClient] = []
        """The SASL logins that are incomplete on this connection. Nothing else is sent until they finish."""
        self._max_buffer = max_buffer
        self._requested_timeout_ms = timeout_ms
        self._state = _State.CONNECTING
        self._open: deque[tuple[int, Request, Done]] = deque()
        self._open_bytes = 0
        self._unset_watches = 0
        """The number of setWatches requests without a reply."""
        self._buffer = b""
        self._last_received_at = 0
        self._sent = 0
        self._due = 0
        """The time for which the next tick was requested."""
        self._grace_tick = False
        """True if the server was given one more tick to respond, because its time ran out while we were paused."""
        self.forget()

    def forget(self) -> None:
        """Discard the session's state, so that the next connection starts a new session."""
        self.id = 0
        self.last_zxid = 0
        self.timeout_ms = self._requested_timeout_ms
        """The negotiated session timeout."""
        self.password = NO_PASSWORD
        self._watches = ClientWatchManager()

    @property
    def ready(self) -> bool:
        """Whether requests can be sent."""
        return self._state is _State.CONNECTED and self.id != 0 and not self.must_close

    @property
    def outstanding(self) -> int:
        """The number of requests that wait for their replies."""
        return len(self._open)

    # ---- requests

    def send(self, request: Request, done: Done, now: int) -> None:
        """Queue a request. ``done`` is called once, with the reply. Raises UnsentError."""
        size = len(request.body) + _REQUEST.size
        if not self.ready:
            raise UnsentError("not connected to a ZooKeeper server")
        if size > self._max_buffer:
            raise UnsentError(f"request of {size} bytes, expected at most {self._max_buffer}")
        if request.body and self._open and self._open_bytes + size > OPEN_BYTES_MAX:
            raise UnsentError(f"{len(self._open)} requests are outstanding, which is the limit")
        if request.watch and len(self._watches) >= WATCHES_MAX:
            raise UnsentError(f"the session has {WATCHES_MAX} watches already")
        self.xid = self.xid % _LAST_XID + 1
        self._open.append((self.xid, request, done))
        self._open_bytes += len(request.body) + _REQUEST_BYTES
        if request.op == Op.CLOSE_SESSION:
            self._state = _State.CLOSING
        self._send(self.xid, request.op, request.body, now)

    def _send(self, xid: int, op: int, body: bytes, now: int) -> None:
        self._sent = now
        self.out.append(pack_buffer(_REQUEST.pack(xid, op) + body))

    # ---- connections

    def opened(self, now: int) -> None:
        """Start the handshake on a new connection."""
        self.must_close = False
        self._buffer = b""
        self._last_received_at = self._due = now
        self._grace_tick = False
        self._sent = 0
        self._unset_watches = 0
        self._logins = []
        hello = _CONNECT.pack(0, self.last_zxid, self._requested_timeout_ms, self.id)
        self.out = [pack_buffer(hello + pack_buffer(self.password) + BOOL.pack(self.accepts_read_only))]

    def tick(self, now: int) -> int:
        """Send a ping if one is due, or abandon a silent server. Return the time of the next tick."""
        timeout = self.timeout_ms * MILLISECOND
        established = self._state is not _State.CONNECTING
        read_timeout = timeout * 2 // 3 if established else max(timeout // 3, 1)
        due = self._last_received_at + read_timeout
        if now >= due:
            if self._grace_tick or now - self._due < _PAUSE_THRESHOLD:
                self.must_close = True
                return now
            # This process was paused. Wait one more tick, because data from the server may still be unread.
            self._grace_tick = True
            due = now + _PAUSE_THRESHOLD
        if established:
            if now - self._sent >= timeout // 3:
                self._send(PING_XID, Op.PING, b"", now)
            due = min(due, self._sent + timeout // 3)
        self._due = max(due, now + 1)
        return self._due

    def closed(self) -> None:
        """Handle the loss of the connection. Outstanding requests end with CONNECTION_LOSS."""
        previous, self._state = self._state, _State.CONNECTING
        lost, self._open = self._open, deque()
        self._open_bytes = 0
        for _, _, done in lost:
            done(Reply(Code.CONNECTION_LOSS))
        if previous is _State.CLOSING:
            self.forget()
        if previous is not _State.CONNECTING:
            self._watcher(WatchedEvent(Event.NONE, KeeperState.DISCONNECTED))

    # ---- data from the server

    def received(self, data: bytes, now: int) -> None:
        """Handle bytes from the server. Raises RemoteProtocolError."""
        self._last_received_at = now
        self._grace_tick = False
        buffer = self._buffer + data if self._buffer else data
        offset = 0
        while len(buffer) - offset >= 4 and not self.must_close:
            size = INT.unpack_from(buffer, offset)[0]
            if not 0 <= size <= self._max_buffer * _REPLY_FACTOR:
                raise RemoteProtocolError(f"reply of {size} bytes, expected at most {self._max_buffer * _REPLY_FACTOR}")
            end = offset + 4 + size
            if end > len(buffer):
                break
            frame = buffer[offset + 4 : end]
            offset = end
            try:
                if self._state is not _State.CONNECTING:
                    self._frame(frame, now)
                elif self._logins:
                    self._handle_sasl_challenge(frame, now)
                else:
                    self._handle_connect_response(frame, now)
            except struct.error as error:
                raise RemoteProtocolError(f"reply of {size} bytes is truncated: {error}") from error
        self._buffer = buffer[offset:]

    def _handle_connect_response(self, frame: bytes, now: int) -> None:
        _, timeout_ms, session = _CONNECT_RESPONSE.unpack_from(frame)
        if timeout_ms <= 0:
            self.must_close = True
            self.forget()
            self._watcher(WatchedEvent(Event.NONE, KeeperState.EXPIRED))
            return
        if self.id and session != self.id:
            raise RemoteProtocolError(f"session {session:#x} in the reply to a client that has session {self.id:#x}")
        self.id, self.timeout_ms = session, timeout_ms
        self.password = Reader(frame, _CONNECT_RESPONSE.size).buffer() or b""
        self._logins = [DigestClient(SASL_SERVICE, *user, self._secret) for user in self._users]
        self._begin(now)

    def _handle_sasl_challenge(self, frame: bytes, now: int) -> None:
        """Handle the server's next message in a SASL login."""
        code = HEADER.unpack_from(frame)[2]
        login = self._logins[0]
        try:
            # A server without SASL replies with a null token.
            token = None if code else Reader(frame, HEADER.size).buffer()
            if token is None:
                raise PermissionError
            response = login.evaluate(token)
        except PermissionError:
            self.must_close = True
            self._watcher(WatchedEvent(Event.NONE, KeeperState.AUTH_FAILED))
            return
        if login.done:
            del self._logins[0]
            self._begin(now)
        else:
            self._send(0, Op.SASL, pack_buffer(response), now)

    def _begin(self, now: int) -> None:
        """Start the next login. If none is left, send the credentials and watches, and report SYNC_CONNECTED."""
        if self._logins:
            self._send(0, Op.SASL, pack_buffer(b""), now)
            return
        self._state = _State.CONNECTED
        for scheme, secret in self._credentials:
            self._send(AUTH_XID, Op.AUTH, INT.pack(0) + pack_string(scheme) + pack_buffer(secret), now)
        for op, body in self._watches.pack(self.last_zxid):
            self._unset_watches += 1
            self._send(SET_WATCHES_XID, op, body, now)
        self._watcher(WatchedEvent(Event.NONE, KeeperState.SYNC_CONNECTED))

    def _frame(self, frame: bytes, now: int) -> None:
        xid, zxid, code = HEADER.unpack_from(frame)
        if xid == NOTIFICATION_XID:
            event = read_event(frame)
            self._watches.fired(event.type, event.path)
            self._watcher(event)
        elif xid == AUTH_XID:
            if code:
                self.must_close = True
                self._watcher(WatchedEvent(Event.NONE, KeeperState.AUTH_FAILED))
        elif xid == SET_WATCHES_XID and self._unset_watches:
            self._unset_watches -= 1
            if code:
                raise RemoteProtocolError(f"failed to restore the watches: error {code}")
        elif xid != PING_XID:
            if not self._open or xid != self._open[0][0]:
                expected = f"the reply to request {self._open[0][0]}" if self._open else "none"
                raise RemoteProtocolError(f"reply to request {xid}, expected {expected}")
            self._handle_reply(frame, zxid, code)

    def _handle_reply(self, frame: bytes, zxid: int, code: int) -> None:
        _, request, done = self._open[0]
        reply = request.reply(frame)
        self._open.popleft()
        self._open_bytes -= len(request.body) + _REQUEST_BYTES
        if zxid > 0:
            self.last_zxid = zxid
        if request.watch and reply.code == 0:
            self._watches.add(request, code == 0)
        if code in (Code.SESSION_EXPIRED, Code.SESSION_MOVED):
            self.must_close = True
        elif request.op == Op.CLOSE_SESSION:
            self.must_close = True
            self.forget()
        done(reply)
