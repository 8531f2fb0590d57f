"""The connections of the election port (QuorumCnxManager.java): one per pair of members, dialled by the larger sid.

Either side may dial, and the initial message identifies the dialler. A member that is dialled by a smaller sid closes
the connection and dials back. A member that has dialled a larger sid sends its initial message and closes. So only the
larger sid's connection remains. Links stay open permanently, because the election treats a connected member as
reachable.

With reconfiguration, a member that dials us may be new or may have moved. It is dialled back at the address in its
initial message.

A member with several addresses is dialled at each in turn. The protocol has no pings, so a network that drops packets
leaves a link open. But a member that gets a LOOKING vote either replies or is sending votes itself. So if there is
another path to a peer, a link that stays silent while we keep sending such votes is closed and dialled again. Apache
may be silent while no quorum exists, which only costs a new connection.

With quorum SASL, the dialler authenticates right after its initial message, before these rules apply.
"""

from collections.abc import Callable, Sequence
from logging import getLogger

from quorate.common.environment import BaseHandler, Connection, Environment, Timer
from quorate.common.jute import INT
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab import timings
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.consensus.zab.limits import IDENTIFIED_MAX, UNIDENTIFIED_MAX, ConnectionLimiter
from quorate.servers.consensus.zab.listeners import Listeners
from quorate.servers.consensus.zab.messages import Message, Notification, State
from quorate.servers.consensus.zab.quorum_auth import IncomingLogin, OutgoingLogin, QuorumSasl
from quorate.servers.consensus.zab.wire import (
    NOTIFICATION_MAX,
    UNKNOWN_OBSERVER,
    announced_addresses,
    decode_initial_message,
    decode_notification,
    encode_initial_message,
    encode_notification,
)

log = getLogger(__name__)

QUEUE_MAX = 8 << 20
"""The maximum bytes queued for a peer that does not read, before its link is closed."""
FIRST_OBSERVER_ID = 1 << 62
"""The start of the ids for observers that are not in the configuration."""


class ElectionLinks:
    """The election connections of this member to all other members."""

    def __init__(
        self,
        env: Environment,
        sid: int,
        received: Callable[[int, Notification], None],
        reachable: Callable[[frozenset[int]], None],
        sasl: QuorumSasl | None = None,
        reconfigurable: bool = False,
    ) -> None:
        """Create the links.

        Args:
            env: The clock, timers and network.
            sid: This member's id.
            received: Called with the sender's sid and each notification.
            reachable: Called with the connected sids whenever they change.
            sasl: The quorum SASL settings, or None without SASL.
            reconfigurable: Whether members are dialled back at the addresses that they announce.
        """
        self.env = env
        self.sid = sid
        self.addresses: dict[int, Sequence[Address]] = {}
        """The election addresses of every member including this one, by sid."""
        self.listeners = Listeners(env, lambda: _ElectionLink(self, None), members=True)
        self._reconfigurable = reconfigurable
        self.received = received
        self.sasl = sasl
        self.unidentified = ConnectionLimiter(UNIDENTIFIED_MAX)
        """The incoming connections that have not identified and authenticated yet."""
        self.unlisted = ConnectionLimiter(IDENTIFIED_MAX)
        """The incoming connections from peers that are not in the configuration."""
        self._report = reachable
        self._links: dict[int, _ElectionLink] = {}
        self._dialling: set[int] = set()
        self._pauses: dict[int, int] = {}
        """The backoff before the next dial, by sid."""
        self._dials: dict[int, int] = {}
        """The number of dials so far by sid, which selects the next address."""
        self._timers: dict[int, Timer] = {}
        self._observer_id = FIRST_OBSERVER_ID
        self._open: dict[_ElectionLink, None] = {}
        self._closed = False

    def connect(self, addresses: dict[int, Sequence[Address]]) -> None:
        """Set the members' addresses, and dial those without a link. The link to a removed member stays open."""
        self.addresses = addresses
        self._dials = {sid: self._dials.get(sid, 0) for sid in addresses}
        for sid in sorted(addresses):
            self.dial(sid)

    def close(self) -> None:
        self._closed = True
        self.listeners.close()
        for timer in self._timers.values():
            timer.cancel()
        for link in list(self._open):
            link.abort()

    def send(self, sid: int, messages: list[Message]) -> None:
        link = self._links.get(sid)
        if link is None:
            return
        votes = [message for message in messages if isinstance(message, Notification)]
        link.send(b"".join([encode_notification(vote) for vote in votes]))
        several = any(len(self.addresses.get(end, ())) > 1 for end in (self.sid, sid))
        if several and any(vote.state == State.LOOKING for vote in votes):
            link.expect_reply()

    def dial(self, sid: int, announced: Sequence[Address] = ()) -> None:
        """Dial a member at an address that it has ``announced``, or else at one from the configuration."""
        addresses = sorted(announced or self.addresses.get(sid, ()))  # both sources must take turns in one order
        if not addresses or sid == self.sid or sid in self._links or sid in self._dialling or self._closed:
            return
        timer = self._timers.pop(sid, None)
        if timer is not None:
            timer.cancel()
        self._dialling.add(sid)
        if sid in self._dials:
            self._dials[sid] += 1
            host, port = addresses[(self._dials[sid] - 1) % len(addresses)]
        else:
            host, port = self.env.random.choice(addresses)
        self.env.connect(host, port, _ElectionLink(self, sid), timings.ELECTION_DIAL_TIMEOUT)

    # ---- calls from the links

    def next_observer_id(self) -> int:
        """Return a new id for an observer that is not in the configuration."""
        self._observer_id += 1
        return self._observer_id

    def opened(self, link: _ElectionLink) -> None:
        self._open[link] = None

    def established(self, sid: int, link: _ElectionLink) -> None:
        """Make ``link`` the connection to member ``sid``. An older one belongs to a previous process of that member."""
        old = self._links.pop(sid, None)
        if old is not None:
            old.abort()
            self._report(frozenset(self._links))  # the peer then reappears and is sent our vote again
        self._links[sid] = link
        timer = self._timers.pop(sid, None)
        if timer is not None:
            timer.cancel()
        self._report(frozenset(self._links))

    def called_by_smaller(self, sid: int, announced: Sequence[Address]) -> None:
        old = self._links.get(sid)
        if old is not None:
            if self.env.now() - old.since < timings.SIMULTANEOUS_DIAL_WINDOW:
                return
            del self._links[sid]
            old.abort()
            self._report(frozenset(self._links))
        unlisted = sum(other not in self.addresses for other in (*self._dialling, *self._links))
        trusted = self._reconfigurable and (sid in self.addresses or unlisted < IDENTIFIED_MAX)
        self.dial(sid, announced if trusted else ())

    def ended(self, link: _ElectionLink) -> None:
        self._open.pop(link, None)
        if link.dialled is not None:
            self._dialling.discard(link.dialled)
        sid = link.peer
        if self._links.get(sid) is link:
            del self._links[sid]
            # Apache replaces its link whenever a smaller sid dials. If we dialled again before the replacement arrives,
            # that would go on forever. So the backoff keeps growing until a link lasts.
            if sid < self.sid or self.env.now() - link.since >= timings.SIMULTANEOUS_DIAL_WINDOW:
                self._pauses.pop(sid, None)
            self._report(frozenset(self._links))
        if sid in self.addresses and sid not in self._links and sid not in self._timers and not self._closed:
            pause = self._pauses.get(sid, timings.REDIAL_MIN)
            self._pauses[sid] = min(pause * 2, timings.ELECTION_REDIAL_MAX)
            self._timers[sid] = self.env.call_at(self.env.now() + pause, lambda: self._redial(sid))

    def _redial(self, sid: int) -> None:
        self._timers.pop(sid, None)
        self.dial(sid)


class _ElectionLink(BaseHandler):
    """One connection: the initial message, the login, then notifications. It is a ``common.environment.Handler``."""

    def __init__(self, links: ElectionLinks, dialled: int | None) -> None:
        self._links = links
        self._connection: Connection | None = None
        self._buffer = b""
        self._timer: Timer | None = None
        self._login: IncomingLogin | OutgoingLogin | None = None
        """The incoming or outgoing login, while it is in progress."""
        self._limiter: ConnectionLimiter | None = None
        self._announced: Sequence[Address] = ()
        """The election addresses in the peer's initial message."""
        self._admitted = False
        """True once the initial message and the login are complete."""
        self._unanswered: tuple[int, int] | None = None
        """The times of the first and the last LOOKING vote that we have sent since the peer's last bytes."""
        self.dialled = dialled
        """The sid that we dialled, or None for an incoming connection."""
        self._sid = self.peer = -1 if dialled is None else dialled
        """The peer's sid. ``_sid`` is -1 until the initial message arrives, and ``peer`` until the link is admitted."""
        self.since = 0

    def connected(self, connection: Connection) -> None:
        links = self._links
        self._connection = connection
        self.since = links.env.now()
        links.opened(self)
        if self.dialled is None:
            self._enter(links.unidentified)
            self._timer = links.env.call_at(self.since + timings.HANDSHAKE_TIMEOUT, connection.abort)
            return
        connection.write(encode_initial_message(links.sid, "|".join(map(str, links.addresses[links.sid]))))
        if links.sasl is None or links.sasl.login is None:
            self._admit()
            return
        self._login = OutgoingLogin(links.sasl.login, links.env.secret, connection)
        self._timer = links.env.call_at(self.since + timings.HANDSHAKE_TIMEOUT, connection.abort)

    def send(self, data: bytes) -> None:
        assert self._connection is not None
        if self._connection.queued() > QUEUE_MAX:
            log.warning("member %d is not reading its election connection; closing it", self.peer)
            self._connection.abort()
        else:
            self._connection.write(data)

    def expect_reply(self) -> None:
        """Record a LOOKING vote, and close the link if such votes have gone unanswered for SILENCE_MAX."""
        now = self._links.env.now()
        first, last = self._unanswered or (now, now)
        if now - last > timings.SILENCE_MAX:
            first = now  # the last vote of an earlier election needed no reply
        self._unanswered = first, now
        if now - first >= timings.SILENCE_MAX:
            log.warning("member %d does not answer on its election connection; trying the next address", self.peer)
            self.abort()

    def abort(self) -> None:
        if self._connection is not None:
            self._connection.abort()

    def received(self, data: bytes) -> None:
        self._unanswered = None
        self._buffer += data
        if not self._admitted and not (self._identified() and self._logged_in()):
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while len(self._buffer) >= 4:
            size: int = INT.unpack_from(self._buffer)[0]
            if not 0 < size <= NOTIFICATION_MAX:
                raise RemoteProtocolError(f"notification of {size} bytes from member {self.peer}")
            if len(self._buffer) < 4 + size:
                break
            body, self._buffer = self._buffer[4 : 4 + size], self._buffer[4 + size :]
            self._links.received(self.peer, decode_notification(body))
        if self._buffer:
            self._timer = self._links.env.call_at(self._links.env.now() + timings.HANDSHAKE_TIMEOUT, self.abort)

    def _identified(self) -> bool:
        """Read the initial message, and return whether the peer's sid is known."""
        if self._sid >= 0:
            return True
        initial = decode_initial_message(self._buffer)
        if initial is None:
            return False
        sid, used = initial
        links = self._links
        self._announced = announced_addresses(self._buffer[:used])
        self._buffer = self._buffer[used:]
        if sid == UNKNOWN_OBSERVER:
            sid = links.next_observer_id()
        elif sid == links.sid:
            raise RemoteProtocolError(f"a peer identifies itself with our own sid {sid}; is myid unique?")
        elif sid < 0:
            raise RemoteProtocolError(f"initial election message with sid {sid}")
        self._sid = sid
        if links.sasl is not None:
            self._login = IncomingLogin(links.sasl, links.env.secret)
            if not links.sasl.required:
                assert self._timer is not None
                self._timer.cancel()
                self._timer = links.env.call_at(links.env.now() + timings.LOGIN_GRACE, self._login_grace_expired)
        return True

    def _logged_in(self) -> bool:
        """Advance the login, if there is one. Return whether it is complete and the link stays open."""
        if self._login is not None:
            assert self._connection is not None
            data, self._buffer = self._buffer, b""
            rest = self._login.feed(data, self._connection)
            if rest is None:
                return False
            self._buffer = rest
        return self._admit()

    def _login_grace_expired(self) -> None:
        """Continue without SASL, if that is allowed, because the peer has not started to log in."""
        assert self._connection is not None
        assert isinstance(self._login, IncomingLogin)
        if self._login.needed:
            self._connection.abort()
            return
        self._buffer = self._login.skip()
        self._admit()

    def _admit(self) -> bool:
        """Admit an authenticated peer. Return whether the link stays open, which only the larger sid's link does."""
        links, connection, sid = self._links, self._connection, self._sid
        assert connection is not None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._login = None
        self._admitted = True
        if self.dialled is not None:
            if sid > links.sid:
                connection.close()
                return False
        elif sid < links.sid:
            connection.close()
            links.called_by_smaller(sid, self._announced)
            return False
        elif sid in links.addresses:
            self._leave()
        else:
            self._enter(links.unlisted)
        self.peer = sid
        links.established(sid, self)
        return True

    def _enter(self, limiter: ConnectionLimiter) -> None:
        self._leave()
        assert self._connection is not None
        self._limiter = limiter
        limiter.enter(self, self._connection.peer[0])

    def _leave(self) -> None:
        if self._limiter is not None and self._connection is not None:
            self._limiter.leave(self, self._connection.peer[0])
            self._limiter = None

    def closed(self, reason: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._leave()
        login = self._login
        if isinstance(login, IncomingLogin) and not login.needed and self._sid < self._links.sid:
            # A smaller sid that does not use SASL sends its initial message and closes the connection.
            self._links.called_by_smaller(self._sid, self._announced)
        self._links.ended(self)
