"""The connections between members: one per pair.

The member with the greater sid dials. The other one also dials after a delay, because the greater one may not know it:
an older configuration file lacks new members, and a member may have been down while others were replaced. If both dial
at once, both keep the connection that the greater sid dialled.

Both sides first authenticate (``handshake``). Then frames follow (``wire``); an empty frame is a keepalive. A member
closes a connection that is silent for ``idle``, which detects a network partition. It also closes a connection whose
peer does not read.

A member that is starved of CPU is silent too. If it reconnects soon after such a timeout, its idle timeout doubles, up
to eight times ``idle``. The timeout shrinks again after a stable period.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Protocol

from quorate.common.environment import Connection, Environment, Handler, Listener, Timer
from quorate.common.net.time_slicing import pace_reading
from quorate.common.time_units import MINUTE
from quorate.servers.consensus.paxos import handshake, wire
from quorate.servers.consensus.paxos.handshake import Handshake, HandshakeError, Keys
from quorate.servers.consensus.paxos.settings import HANDSHAKE_TIMEOUT, REDIAL_MAX, REDIAL_MIN

log = logging.getLogger(__name__)

QUEUE_MAX = 256 << 20
"""The maximum bytes, plus one frame, that are queued for a member that does not read."""
_TIMEOUT_FACTOR_MAX = 8
"""The maximum idle timeout, as a multiple of ``idle``."""
_STABLE_TIMEOUTS = 32
"""A member's idle timeout halves after this many timeout periods without a false alarm."""
_HANDSHAKE_IDLE_FACTOR = 4
"""The idle timeout during the handshake, as a multiple of ``idle``."""
_UNIDENTIFIED_MAX = 64
"""The maximum number of incoming connections in the handshake.

One more closes the oldest, so that idle connections cannot lock out the members.
"""
_WARNING_INTERVAL = 1 * MINUTE
"""The same warning about the same host is logged once in this interval."""
_PROCESSES_MAX = 8
"""The number of processes that are remembered per member."""
_WARNINGS_MAX = 64
"""The maximum number of different warnings per interval."""


class Receiver(Protocol):
    """The callbacks through which the links report to the host."""

    def link_up(self, sid: int) -> None:
        """Report a new connection to a member. Earlier frames were either delivered or lost."""

    def link_down(self, sid: int) -> None: ...

    def received(self, sid: int, frame: bytes) -> None:
        """Handle a frame. Raise RemoteProtocolError to close the connection."""


class _Link:
    """One incoming or outgoing connection. It implements ``common.environment.Handler``."""

    def __init__(self, links: Links, expected: int) -> None:
        """Create the handler. ``expected`` is the sid that we dialled, or 0 for an incoming connection."""
        self.sid = 0
        """The peer's sid, or 0 until it has authenticated."""
        self.process = b""
        """The id of the peer's process; see ``handshake``."""
        self.opened_at = self.heard_at = links.env.now()
        self.sent_at = self.heard_at
        self.connection: Connection | None = None
        self.dialled = expected != 0
        self._links = links
        self._expected = expected
        self._handshake: Handshake | None = None
        """The handshake, while it is in progress."""
        self._frames = wire.Frames()

    def connected(self, connection: Connection) -> None:
        self.connection = connection
        now = self.opened_at = self._links.env.now()
        if self._links.is_slow_connect(now - self.heard_at):
            self.heard_at = now
        self._handshake = self._links.new_handshake(self._expected)
        self._links.opened(self)
        if self._expected:
            connection.write(self._handshake.begin())

    def received(self, data: bytes) -> None:
        links = self._links
        self.heard_at = links.env.now()
        if self._handshake is not None:
            data = self._feed_handshake(self._handshake, data)
        pace_reading(links.env, self.connection, data)
        for frame in self._frames.feed(data):
            if not links.current(self):
                return
            if frame:
                links.receiver.received(self.sid, frame)

    def _feed_handshake(self, state: Handshake, data: bytes) -> bytes:
        """Advance the handshake. If it is complete, return the bytes that follow it."""
        connection = self.connection
        if connection is None:
            return b""
        try:
            response = state.feed(data)
        except HandshakeError as error:
            self._links.refused(state, connection.peer[0], str(error))
            connection.write(error.response)
            connection.close()
            return b""
        if response:
            connection.write(response)
        if not state.done:
            return b""
        self._handshake = None
        self.sid, self.process = state.sid, state.process
        self._links.up(self)
        return state.rest()

    def writing_paused(self) -> None:
        """Do nothing: ``Links.send`` checks the length of the queue."""

    def writing_resumed(self) -> None:
        """Do nothing: ``Links.send`` checks the length of the queue."""

    def closed(self, reason: str) -> None:
        self.connection = None
        self._links.down(self, self._expected, reason)


class _ProtocolDetector:
    """A handler that passes a connection to a ``_Link`` or to the fallback handler, depending on its first bytes."""

    def __init__(self, links: Links, fallback: Callable[[], Handler]) -> None:
        self._links = links
        self._fallback = fallback
        self._first = b""
        self._connection: Connection | None = None
        self._handler: Handler | None = None
        self._timer: Timer | None = None

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self._timer = self._links.env.call_at(self._links.env.now() + HANDSHAKE_TIMEOUT, connection.abort)

    def received(self, data: bytes) -> None:
        if self._handler is None:
            data = self._first + data
            if len(data) < len(handshake.MAGIC):
                self._first = data
                return
            self._handler = _Link(self._links, 0) if data.startswith(handshake.MAGIC) else self._fallback()
            assert self._connection is not None
            assert self._timer is not None
            self._timer.cancel()
            self._handler.connected(self._connection)
        self._handler.received(data)

    def writing_paused(self) -> None:
        if self._handler is not None:
            self._handler.writing_paused()

    def writing_resumed(self) -> None:
        if self._handler is not None:
            self._handler.writing_resumed()

    def closed(self, reason: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._handler is not None:
            self._handler.closed(reason)


class Links:
    """The connections of this member to all other members."""

    def __init__(
        self,
        env: Environment,
        sid: int,
        cluster: int,
        receiver: Receiver,
        idle: int,
        eager: bool = False,
        keys: Keys = handshake.no_key,
    ) -> None:
        """Create the links.

        Args:
            env: The clock, timers and network.
            sid: This member's id.
            cluster: The cluster's id, which members compare in the handshake.
            receiver: The callbacks through which the links report to the host.
            idle: The nanoseconds of silence after which a member counts as down. The lesser sid also waits at least
                this long before it dials.
            eager: If true, the lesser sid also dials a newly listed member at once, because the greater one may be
                paused. The time that a slow connect takes then does not count as silence.
            keys: The cluster keys.
        """
        self.env = env
        self.receiver = receiver
        self.fallback: Callable[[], Handler] | None = None
        """Creates the handler for connections to the member port that do not start with the member handshake."""
        self._sid = sid
        self._cluster = cluster
        self._idle = idle
        self._eager = eager
        self._keys = keys
        self._process = b""
        self.foreign: set[int] = set()
        """The sids that a member of another cluster has claimed since their last connection, without proof."""
        self._rivals: dict[int, dict[bytes, tuple[int, int]]] = {}
        """The processes that claimed a connected member's sid: when each first did, and until when it is refused."""
        self._warnings: dict[tuple[str, str], int] = {}
        """The time at which each (host, message) was logged."""
        self._addresses: dict[int, tuple[str, int]] = {}
        self._links: dict[int, _Link] = {}
        self._open: dict[_Link, None] = {}
        self._dialling: set[int] = set()
        """The sids that are being dialled."""
        self._pauses: dict[int, int] = {}
        self._redials: dict[int, Timer] = {}
        self._listener: Listener | None = None
        self._timer: Timer | None = None
        self._check_at = 0
        """The time of the next check of the links."""
        self._checked_at = 0
        """The time at which the last check ended."""
        self._silent: dict[int, int] = {}
        """The members whose connection was closed for silence, with the time."""
        self._idle_timeouts: dict[int, tuple[int, int]] = {}
        """The (idle timeout, time of its last change) of the members that timed out although they were alive."""
        self._closed = True
        """True before ``begin`` and after ``close``."""

    # ---- start and stop

    def listen(self, host: str, port: int) -> None:
        """Bind the address.

        Connections that come before ``begin`` are closed. Raises UsageError if the address is unavailable.
        """
        self._listener = self.env.listen(host, port, self._accept, members=True)

    def _accept(self) -> Handler:
        return _Link(self, 0) if self.fallback is None else _ProtocolDetector(self, self.fallback)

    def begin(self) -> None:
        self._closed = False
        self._check_at = self.env.now()
        for sid in self._addresses:
            self._establish_link(sid)
        self._check_links()

    @property
    def address(self) -> tuple[str, int]:
        assert self._listener is not None
        return self._listener.address

    def close(self) -> None:
        self._closed = True
        if self._listener is not None:
            self._listener.close()
        if self._timer is not None:
            self._timer.cancel()
        for timer in self._redials.values():
            timer.cancel()
        self._redials.clear()
        for link in list(self._open):
            if link.connection is not None:
                link.connection.abort()

    def set_addresses(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Set the other members and their addresses.

        Connections to members that are no longer listed are closed. A member that was never listed may stay connected,
        because it knows this one.
        """
        before, self._addresses = self._addresses, {sid: at for sid, at in addresses.items() if sid != self._sid}
        for sid in before:
            link = self._links.get(sid)
            if sid not in self._addresses and link is not None and link.connection is not None:
                link.connection.close()
        for sid in self._addresses:
            if self._eager and sid not in before:
                self._dial(sid)
            else:
                self._establish_link(sid)

    # ---- dialling

    def _establish_link(self, sid: int) -> None:
        if sid < self._sid:
            self._dial(sid)
        else:
            self._redial(sid)

    def _dial(self, sid: int) -> None:
        if sid in self._links or sid in self._dialling or self._closed:
            return
        address = self._addresses.get(sid)
        if address is not None:
            self._dialling.add(sid)
            self.env.connect(*address, _Link(self, sid), self._idle)

    def _redial(self, sid: int) -> None:
        """Dial again with exponential backoff. The lesser sid waits longer, so that the greater one dials first."""
        if sid in self._links or sid in self._redials or sid not in self._addresses or self._closed:
            return
        if sid > self._sid:
            pause = self._idle + self.env.random.randrange(self._idle)
        else:
            usual = self._pauses.get(sid, REDIAL_MIN)
            self._pauses[sid] = min(usual * 2, REDIAL_MAX)
            pause = usual // 2 + self.env.random.randrange(usual)

        def again() -> None:
            self._redials.pop(sid, None)
            self._dial(sid)

        self._redials[sid] = self.env.call_at(self.env.now() + pause, again)

    # ---- calls from the links

    def new_handshake(self, expected: int) -> Handshake:
        """Return our side of a handshake. ``expected`` is the sid that we dialled, or 0 for an incoming connection."""
        nonce = self.env.secret(handshake.NONCE_SIZE)
        self._process = self._process or nonce[: handshake.PROCESS_SIZE]
        return Handshake(self._cluster, self._sid, expected, self._process + nonce[len(self._process) :], self._keys())

    def refused(self, state: Handshake, host: str, message: str) -> None:
        """Report a failed handshake with ``host``."""
        if state.foreign in self._addresses and state.foreign not in self._links:
            self.foreign.add(state.foreign)
        self.warn(host, message)

    def warn(self, host: str, message: str) -> None:
        """Log a problem with a connection to or from ``host``, with a rate limit."""
        now = self.env.now()
        self._warnings = {warning: at for warning, at in self._warnings.items() if now - at < _WARNING_INTERVAL}
        if (host, message) not in self._warnings and len(self._warnings) < _WARNINGS_MAX:
            self._warnings[host, message] = now
            log.warning("members: no connection with %s: %s", host, message)

    def is_slow_connect(self, silence: int) -> bool:
        """Return whether a connect took so long (TLS, a login, a busy machine) that the idle timer must restart."""
        return self._eager and silence >= self._idle // 2

    def opened(self, link: _Link) -> None:
        self._open[link] = None
        if self._closed and link.connection is not None:
            link.connection.abort()
        if not link.dialled:
            unidentified = [other for other in self._open if not (other.sid or other.dialled)]
            if len(unidentified) > _UNIDENTIFIED_MAX and unidentified[0].connection is not None:
                unidentified[0].connection.abort()

    def current(self, link: _Link) -> bool:
        """Return whether ``link`` is the current connection to its member, and not one that was replaced."""
        return self._links.get(link.sid) is link

    def up(self, link: _Link) -> None:
        sid = link.sid
        if link.dialled:
            self._dialling.discard(sid)
        before = self._links.get(sid)
        if self._is_duplicate(link, before):
            if link.connection is not None:
                link.connection.abort()
            return
        if before is not None and before.dialled != link.dialled and link.dialled != (self._sid > sid):
            # Both sides dialled. If the other connection is dead, its idle timeout will close it.
            if link.connection is not None:
                link.connection.abort()
            return
        now = self.env.now()
        # Use the time of the connect, because the handshake of a starved member is slow.
        if link.opened_at - self._silent.pop(sid, now) in range(1, _TIMEOUT_FACTOR_MAX * self._idle):
            self._idle_timeouts[sid] = (min(2 * self._idle_timeout(sid), _TIMEOUT_FACTOR_MAX * self._idle), now)
        timer = self._redials.pop(sid, None)
        if timer is not None:
            timer.cancel()
        if before is not None:
            del self._links[sid]
            self.receiver.link_down(sid)
            if before.connection is not None:
                before.connection.abort()
        self._links[sid] = link
        self.foreign.discard(sid)
        self.receiver.link_up(sid)

    def _is_duplicate(self, link: _Link, before: _Link | None) -> bool:
        """Return whether another process holds the sid that ``link`` claims.

        After a restart, the old connection soon closes or times out. If it stays alive, the new process is a copy. That
        is then refused for a while, so that it cannot slip in when the member reconnects.
        """
        now, rivals = self.env.now(), self._rivals.setdefault(link.sid, {})
        since, until = rivals.get(link.process, (now, now))
        if before is None or before.process == link.process:
            return now < until
        if before.heard_at > since + self._idle and link.connection is not None:
            until = now + _TIMEOUT_FACTOR_MAX * self._idle
            self.warn(
                link.connection.peer[0],
                f"another process also claims to be member {link.sid}: expected a unique node.id for each",
            )
        rivals[link.process] = since, until
        if len(rivals) > _PROCESSES_MAX:
            del rivals[next(iter(rivals))]
        return True

    def down(self, link: _Link, dialled: int, reason: str) -> None:
        self._open.pop(link, None)
        if dialled:
            self._dialling.discard(dialled)
        if self.current(link):
            del self._links[link.sid]
            if self.env.now() - link.opened_at >= self._idle:
                # Keep the backoff after a short-lived connection: its first message may fail every time.
                self._pauses.pop(link.sid, None)
            log.info("lost member %d: %s", link.sid, reason)
            self.receiver.link_down(link.sid)
        if dialled or link.sid:
            self._redial(dialled or link.sid)

    # ---- sending

    def send(self, sid: int, frame: bytes) -> None:
        """Send a frame to a member, or drop the frame if the member is not connected."""
        link = self._links.get(sid)
        if link is None or link.connection is None:
            return
        if link.connection.queued() > QUEUE_MAX:
            log.warning("member %d is not reading its messages: closing the connection", sid)
            link.connection.abort()
            return
        link.sent_at = self.env.now()
        link.connection.write(frame)

    def timed_out(self, sid: int) -> bool:
        """Return whether the last connection to this member was closed for silence, so that it may still be alive."""
        return sid in self._silent

    def _idle_timeout(self, sid: int) -> int:
        """Return the idle timeout of a member. Sid 0 means a peer that has not authenticated yet."""
        if not sid:
            return _HANDSHAKE_IDLE_FACTOR * self._idle
        timeout, since = self._idle_timeouts.get(sid, (self._idle, 0))
        if timeout > self._idle and self.env.now() - since >= _STABLE_TIMEOUTS * timeout:
            timeout //= 2
            self._idle_timeouts[sid] = (timeout, self.env.now())
        return timeout

    def _check_links(self) -> None:
        """Send keepalives, and close the connections that have timed out."""
        now = self.env.now()
        # After a pause of this process, data from the peers may still be unread.
        stalled = now - self._check_at >= self._idle // 4
        for link in list(self._open):
            connection = link.connection
            if connection is None:
                continue
            if not link.sid and now - link.opened_at >= HANDSHAKE_TIMEOUT:
                connection.abort()
            elif now - link.heard_at >= self._idle_timeout(link.sid) and not stalled:
                if link.sid:
                    log.info("member %d timed out: closing the connection", link.sid)
                    self._silent[link.sid] = now
                connection.abort()
            elif link.sid and link.sent_at <= max(self._checked_at, now - self._idle // 4):
                self.send(link.sid, wire.frame([]))
        self._checked_at = self.env.now()
        self._check_at = self.env.next_period(self._idle // 4)
        self._timer = self.env.call_at(self._check_at, self._check_links)
