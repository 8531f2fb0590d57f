"""One connection to every other member, which all groups share.

Of two members the one with the greater sid dials. The other one dials too if it has waited for a while, because the
greater may not know it: a newcomer is missing in an older configuration file, and a member may have been away while
others were replaced. If both dial at once, both ends keep the connection of the greater sid.

Both ends first prove that they belong to the cluster (``handshake``). Frames follow (``wire``); an empty frame only
shows that the sender is alive. An end hangs up when it hears nothing for ``idle``, so that it detects
a cut network. It also hangs up when its peer does not read.

A member that gets too little CPU is silent too. If one comes back soon after an end has hung up, that end bears twice
the silence of it from then on, up to eight times ``idle``, and less again when all was well for a while.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Protocol

from quorate.common.environment import MILLISECOND, Connection, Environment, Handler, Listener, Timer
from quorate.consensus.paxos import handshake, wire
from quorate.consensus.paxos.handshake import Handshake, HandshakeError, Keys

log = logging.getLogger(__name__)

QUEUE_MAX = 256 << 20
"""Bytes that may wait for a member that does not read, besides one frame."""
_REDIAL_MIN = 20 * MILLISECOND
_REDIAL_MAX = 500 * MILLISECOND
_TIMEOUT_FACTOR_MAX = 8
"""So many times ``idle`` is the longest silence that is borne."""
_STABLE_TIMEOUTS = 32
"""After so many times the silence that is borne of a member, without a false alarm, it halves."""
_HANDSHAKE_IDLE_FACTOR = 4
"""So many times ``idle`` the other end may be silent while it greets."""
_HANDSHAKE_TIMEOUT = 10_000 * MILLISECOND
"""So long a greeting may take."""
_UNIDENTIFIED_MAX = 64
"""Accepted connections whose greeting is not over. With one more the oldest is closed: nobody can take the place of the members."""
_WARNING_INTERVAL = 60_000 * MILLISECOND
"""The same complaint about the same host is logged once in this time."""
_PROCESSES_MAX = 8
"""Of one member that are remembered."""
_WARNINGS_MAX = 64
"""Different complaints that are logged in that time."""


class Receiver(Protocol):
    def link_up(self, sid: int) -> None:
        """Frames can be exchanged with this member; whatever went before is lost or done."""

    def link_down(self, sid: int) -> None: ...

    def received(self, sid: int, frame: bytes) -> None:
        """Raises RemoteProtocolError to have the connection dropped."""


class _Link:
    """One connection, from either side. Implements runtime.environment.Handler."""

    def __init__(self, links: "Links", expected: int) -> None:
        """``expected``: the sid that we dialled, 0 if the other end dialled."""
        self.sid = 0
        """The other end's sid; 0 until it has proved itself."""
        self.process = b""
        """The other end's, see ``handshake``."""
        self.opened_at = self.heard_at = links.env.now()
        self.sent_at = self.heard_at
        self.connection: Connection | None = None
        self.dialled = expected != 0
        self._links = links
        self._expected = expected
        self._handshake: Handshake | None = None
        """While it lasts."""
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
        for frame in self._frames.feed(data):
            if not links.current(self):
                return
            if frame:
                links.receiver.received(self.sid, frame)

    def _feed_handshake(self, state: Handshake, data: bytes) -> bytes:
        """The bytes that follow the greeting, if it is over."""
        connection = self.connection
        if connection is None:
            return b""
        try:
            response = state.feed(data)
        except HandshakeError as error:
            self._links.warn(connection.peer[0], str(error))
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
        """The link's queue is looked at when something is sent."""

    def writing_resumed(self) -> None:
        """As above."""

    def closed(self, reason: str) -> None:
        self.connection = None
        self._links.down(self, self._expected, reason)


class _ProtocolDetector:
    """A connection of which is not known yet whether a member or a guest has come. Implements runtime.environment.Handler."""

    def __init__(self, links: "Links", fallback: Callable[[], Handler]) -> None:
        self._links = links
        self._fallback = fallback
        self._first = b""
        self._connection: Connection | None = None
        self._handler: Handler | None = None
        self._timer: Timer | None = None

    def connected(self, connection: Connection) -> None:
        self._connection = connection
        self._timer = self._links.env.call_at(self._links.env.now() + _HANDSHAKE_TIMEOUT, connection.abort)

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
        """``idle``: nanoseconds of silence after which a member counts as gone, and at least so many before the lesser dials. ``eager``: when a member becomes known the lesser dials
        at once too, for the greater may have paused; and connections may take long to make. ``keys``: those of the cluster."""
        self.env = env
        self.receiver = receiver
        self.fallback: Callable[[], Handler] | None = None
        """Serves connections at the members' port that do not greet as members do."""
        self._sid = sid
        self._cluster = cluster
        self._idle = idle
        self._eager = eager
        self._keys = keys
        self._process = b""
        self._processes: dict[int, dict[bytes, int]] = {}
        """Of each member, when which of its processes came first."""
        self._warnings: dict[tuple[str, str], int] = {}
        """By host and words: when they were logged."""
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
        """When the links are to be looked at next."""
        self._silent: dict[int, int] = {}
        """Members that were hung up on because of their silence, and when."""
        self._idle_timeouts: dict[int, tuple[int, int]] = {}
        """Of members that were silent and alive: how much silence is borne, and since when."""
        self._closed = True
        """Not begun yet, or over."""

    # ---- life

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
            self._seek(sid)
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

        Connections to members that are no longer listed are closed. A member that never was listed may stay: it knows
        us.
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
                self._seek(sid)

    # ---- dialling

    def _seek(self, sid: int) -> None:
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
            self.env.connect(*address, _Link(self, sid), self._idle // MILLISECOND)

    def _redial(self, sid: int) -> None:
        """Sooner at first, later and later while it does not answer; the lesser of two gives the greater its time."""
        if sid in self._links or sid in self._redials or sid not in self._addresses or self._closed:
            return
        if sid > self._sid:
            pause = self._idle + self.env.random.randrange(self._idle)
        else:
            usual = self._pauses.get(sid, _REDIAL_MIN)
            self._pauses[sid] = min(usual * 2, _REDIAL_MAX)
            pause = usual // 2 + self.env.random.randrange(usual)

        def again() -> None:
            self._redials.pop(sid, None)
            self._dial(sid)

        self._redials[sid] = self.env.call_at(self.env.now() + pause, again)

    # ---- what links tell

    def new_handshake(self, expected: int) -> Handshake:
        """This end's part. ``expected``: the sid that we dialled, 0 if the other end dialled."""
        nonce = self.env.secret(handshake.NONCE_SIZE)
        self._process = self._process or nonce[: handshake.PROCESS_SIZE]
        return Handshake(self._cluster, self._sid, expected, self._process + nonce[len(self._process) :], self._keys())

    def warn(self, host: str, message: str) -> None:
        """Log what is wrong with a connection from or to ``host``, but not each time that it is tried again."""
        now = self.env.now()
        self._warnings = {warning: at for warning, at in self._warnings.items() if now - at < _WARNING_INTERVAL}
        if (host, message) not in self._warnings and len(self._warnings) < _WARNINGS_MAX:
            self._warnings[host, message] = now
            log.warning("members: no connection with %s: %s", host, message)

    def is_slow_connect(self, silence: int) -> bool:
        """Whether a connection took so long to make (TLS, a login, a busy machine) that the other end would soon count as gone, though it could not speak yet."""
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
        """Whether this is the connection with its member; it is not if there is a newer one."""
        return self._links.get(link.sid) is link

    def up(self, link: _Link) -> None:
        sid = link.sid
        if link.dialled:
            self._dialling.discard(sid)
        before = self._links.get(sid)
        if before is not None and self._is_duplicate(link, before):
            if link.connection is not None:
                self.warn(
                    link.connection.peer[0],
                    f"another process says that it is member {sid}, too: expected a node.id of its own for each",
                )
                link.connection.abort()
            return
        if before is not None and before.dialled != link.dialled and link.dialled != (self._sid > sid):
            # both dialled; if the other connection is dead, its silence will tell
            if link.connection is not None:
                link.connection.abort()
            return
        now = self.env.now()
        # it was back when it called, or took our call: to greet takes a starved member its time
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
        self.receiver.link_up(sid)

    def _is_duplicate(self, link: _Link, before: _Link) -> bool:
        """Whether two processes live that say they are the same member. One that was started again is not heard of any more when the new one has come."""
        known = self._processes.setdefault(link.sid, {})
        since = known.setdefault(link.process, self.env.now())
        if len(known) > _PROCESSES_MAX:
            del known[next(iter(known))]
        return link.process != before.process and before.heard_at > since + self._idle

    def down(self, link: _Link, dialled: int, reason: str) -> None:
        self._open.pop(link, None)
        if dialled:
            self._dialling.discard(dialled)
        if self.current(link):
            del self._links[link.sid]
            if self.env.now() - link.opened_at >= self._idle:
                # one that ends sooner may be wrong with its first message, each time
                self._pauses.pop(link.sid, None)
            log.info("lost member %d: %s", link.sid, reason)
            self.receiver.link_down(link.sid)
        if dialled or link.sid:
            self._redial(dialled or link.sid)

    # ---- sending

    def send(self, sid: int, frame: bytes) -> None:
        """To a member that is up; nothing happens if it is not."""
        link = self._links.get(sid)
        if link is None or link.connection is None:
            return
        if link.connection.queued() > QUEUE_MAX:
            log.warning("member %d does not read: hanging up", sid)
            link.connection.abort()
            return
        link.sent_at = self.env.now()
        link.connection.write(frame)

    def timed_out(self, sid: int) -> bool:
        """Whether the last connection with this member ended because it was silent: it may live."""
        return sid in self._silent

    def _idle_timeout(self, sid: int) -> int:
        """How long a member may be silent; 0: one that has not said yet which it is."""
        if not sid:
            return _HANDSHAKE_IDLE_FACTOR * self._idle
        timeout, since = self._idle_timeouts.get(sid, (self._idle, 0))
        if timeout > self._idle and self.env.now() - since >= _STABLE_TIMEOUTS * timeout:
            timeout //= 2
            self._idle_timeouts[sid] = (timeout, self.env.now())
        return timeout

    def _check_links(self) -> None:
        """Show that we are alive, and find the members that are not."""
        now = self.env.now()
        # after a pause of this process, what the others sent meanwhile has yet to be read
        stalled = now - self._check_at >= self._idle // 4
        for link in list(self._open):
            connection = link.connection
            if connection is None:
                continue
            if not link.sid and now - link.opened_at >= _HANDSHAKE_TIMEOUT:
                connection.abort()
            elif now - link.heard_at >= self._idle_timeout(link.sid) and not stalled:
                if link.sid:
                    log.info("member %d is silent: hanging up", link.sid)
                    self._silent[link.sid] = now
                connection.abort()
            elif link.sid and now - link.sent_at >= self._idle // 4:
                self.send(link.sid, wire.frame([]))
        self._check_at = now + self._idle // 4
        self._timer = self.env.call_at(self._check_at, self._check_links)
