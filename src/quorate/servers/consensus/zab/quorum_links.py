"""The connections of the quorum port, on which learners dial the leader.

Each link has a negative number, which is its channel in the core. A link encodes and decodes packets. After a SNAP
packet it streams the snapshot as fast as the learner reads it, and queues later packets behind the stream.

The snapshot is fuzzy. Apache's learners store and serve their tree as it is at NEWLEADER, so that packet goes after
everything that was committed during the stream (LearnerHandler.run).

With quorum SASL, the learner logs in first. The link is reported to the member only after the login.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from logging import getLogger
from typing import Protocol

from quorate.common.environment import Connection, Environment, Timer
from quorate.common.net.time_slicing import pace_reading
from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.consensus.zab.limits import IDENTIFIED_MAX, UNIDENTIFIED_MAX, ConnectionLimiter
from quorate.servers.consensus.zab.listeners import Listeners
from quorate.servers.consensus.zab.messages import (
    Activate,
    Message,
    NewLeader,
    Packet,
    Proposals,
    Snap,
    without_covered,
)
from quorate.servers.consensus.zab.quorum_auth import IncomingLogin, OutgoingLogin, QuorumSasl
from quorate.servers.consensus.zab.timings import HANDSHAKE_TIMEOUT, LEADER_DIAL_TIMEOUT
from quorate.servers.consensus.zab.wire import SNAPSHOT_SIGNATURE, PacketDecoder, SnapshotParser, encode, packet_count

log = getLogger(__name__)

STREAM_QUEUE_BYTES = 1 << 20
"""The bytes of a snapshot that are kept in the connection's send queue."""
STREAM_TURN = 2 * MILLISECOND
"""The time slice for sending a snapshot, after which other events run."""
STREAM_PAUSE = 1 * MILLISECOND
FIRST_PACKET_MAX = 4096
"""The maximum size of a learner's first packet. FOLLOWERINFO has 40 bytes."""
PARTIAL_BYTES_MAX = 128 << 20
"""The maximum total bytes of incomplete packets on incoming links.

Above it, the link with the most buffered bytes is closed. A real member never buffers that much for long.
"""
QUEUE_MAX = 256 << 20
"""The maximum bytes queued for a slow learner, before its link is closed. It then reconnects and synchronises."""


class QuorumEvents(Protocol):
    """The callbacks through which the links report to the member."""

    def link_accepted(self, link: int, address: tuple[str, int]) -> None: ...

    def link_connected(self, link: int) -> None:
        """Report that the dial succeeded."""

    def dial_failed(self, reason: str) -> None: ...

    def link_received(self, link: int, packets: list[Packet]) -> None: ...

    def link_closed(self, link: int, reason: str) -> None: ...

    def snapshot_stream(self) -> tuple[int, Iterator[bytes]]:
        """Return the zxid and the stream of the service's state, which is consumed while the service keeps running.

        See zookeeper/persistence/snapshot.py for the format.
        """


class QuorumLinks:
    """The quorum-port connections of this member, as leader or learner."""

    def __init__(
        self,
        env: Environment,
        events: QuorumEvents,
        snapshot_parser: Callable[[], SnapshotParser],
        max_data: int,
        sasl: QuorumSasl | None = None,
    ) -> None:
        """Create the links. ``max_data`` limits the data bytes of one packet, and ``sasl`` is None without SASL."""
        self.env = env
        self.sasl = sasl
        self.unidentified = ConnectionLimiter(UNIDENTIFIED_MAX)
        """The incoming connections that have not sent a packet yet."""
        self.learners = ConnectionLimiter(IDENTIFIED_MAX)
        self.events = events
        self.snapshot_parser = snapshot_parser
        self.max_data = max_data
        self.links: dict[int, QuorumLink] = {}
        self.dials = 0
        """The number of dials so far. Only the latest dial is valid."""
        self._numbers = 0
        self.listeners = Listeners(env, lambda: QuorumLink(self, 0), members=True)

    def close(self) -> None:
        self.listeners.close()
        for link in list(self.links.values()):
            link.abort()

    def dial(self, addresses: Sequence[Address]) -> None:
        """Dial a leader at the next of its addresses, and abandon any earlier dial that has not completed."""
        host, port = addresses[self.dials % len(addresses)]
        self.dials += 1
        self.env.connect(host, port, QuorumLink(self, self.dials), LEADER_DIAL_TIMEOUT)

    def number(self, link: QuorumLink) -> int:
        self._numbers -= 1
        self.links[self._numbers] = link
        return self._numbers

    def send(self, number: int, messages: list[Message]) -> None:
        link = self.links.get(number)
        if link is not None:
            link.send(messages)

    def make_room(self) -> None:
        """Close the incoming link with the largest incomplete packet, if the total exceeds PARTIAL_BYTES_MAX."""
        kept = {link: link.buffered for link in self.links.values() if not link.dialled}
        if sum(kept.values()) > PARTIAL_BYTES_MAX:
            greatest = max(kept, key=lambda link: kept[link])
            log.warning("dropping the link of %s:%d: its packet has %d bytes so far", *greatest.address, kept[greatest])
            greatest.abort()

    def disconnect(self, number: int) -> None:
        link = self.links.get(number)
        if link is not None:
            link.abort()


class QuorumLink:
    """One connection. It implements ``common.environment.Handler``."""

    __slots__ = (
        "_connection",
        "_decoder",
        "_dial",
        "_known",
        "_limiter",
        "_links",
        "_login",
        "_new_leader",
        "_stream",
        "_timer",
        "_waiting",
        "_waiting_bytes",
        "address",
        "established_ms",
        "number",
        "packets_sent",
    )

    def __init__(self, links: QuorumLinks, dial: int) -> None:
        """Create the handler. ``dial`` is the number of our dial, or 0 for an incoming connection."""
        self._links = links
        self._dial = dial
        self._decoder = PacketDecoder(links.snapshot_parser if dial else None, links.max_data)
        self._known = dial > 0
        """True if we dialled, or the peer has sent a packet. Until then, at most FIRST_PACKET_MAX bytes are
        buffered.
        """
        self._connection: Connection | None = None
        self._limiter: ConnectionLimiter | None = None
        self._login: IncomingLogin | OutgoingLogin | None = None
        """The incoming or outgoing login, while it is in progress."""
        self._timer: Timer | None = None
        """The timeout of the login."""
        self._stream: Iterator[bytes] | None = None
        self._waiting: deque[bytes] = deque()
        """The packets that are queued behind the snapshot stream."""
        self._waiting_bytes = 0
        self._new_leader = b""
        """The encoded NEWLEADER, while it waits for the end of the stream."""
        self.number = 0
        self.address = ("", 0)
        self.established_ms = 0
        """The wall-clock time at which the connection was established."""
        self.reset_counts()

    def reset_counts(self) -> None:
        self._decoder.packets = 0
        self._decoder.requests = 0
        self.packets_sent = 0

    @property
    def dialled(self) -> bool:
        return self._dial > 0

    @property
    def buffered(self) -> int:
        """The number of buffered bytes of an incomplete packet."""
        return self._decoder.buffered

    @property
    def packets_received(self) -> int:
        return self._decoder.packets

    @property
    def requests(self) -> int:
        return self._decoder.requests

    @property
    def queued_messages(self) -> int:
        return len(self._waiting)

    @property
    def queued_bytes(self) -> int:
        return self._waiting_bytes + (0 if self._connection is None else self._connection.queued())

    def connected(self, connection: Connection) -> None:
        if self._dial and self._dial != self._links.dials:
            connection.abort()
            return
        links = self._links
        self._connection = connection
        self.address = connection.peer
        self.established_ms = links.env.wall_ms()
        if not self._dial:
            self._enter(links.unidentified)
        sasl = links.sasl
        if sasl is not None and not self._dial:
            self._login = IncomingLogin(sasl, links.env.secret)
        elif sasl is not None and sasl.login is not None:
            self._login = OutgoingLogin(sasl.login, links.env.secret, connection)
        if self._login is None:
            self._admit()
        else:
            self._timer = links.env.call_at(links.env.now() + HANDSHAKE_TIMEOUT, connection.abort)

    def _admit(self) -> None:
        """Report the link to the member."""
        assert self._connection is not None
        if self._timer is not None:
            self._timer.cancel()
        self._login = None
        if self._dial and self._dial != self._links.dials:
            self._connection.abort()  # we have dialled another leader in the meantime
            return
        self.number = self._links.number(self)
        if self._dial:
            self._links.events.link_connected(self.number)
        else:
            self._links.events.link_accepted(self.number, self._connection.peer)

    def received(self, data: bytes) -> None:
        if self._login is not None:
            assert self._connection is not None
            rest = self._login.feed(data, self._connection)
            if rest is None:
                return
            self._admit()
            data = rest
            if not self.number:
                return
        pace_reading(self._links.env, self._connection, data)
        packets = self._decoder.feed(data)
        if packets:
            if not self._known:
                self._known = True
                self._enter(self._links.learners)
            self._links.events.link_received(self.number, packets)
        elif not self._dial and self._decoder.buffered > FIRST_PACKET_MAX:
            if not self._known:
                raise RemoteProtocolError(f"first packet of more than {FIRST_PACKET_MAX} bytes, expected FOLLOWERINFO")
            self._links.make_room()

    def _enter(self, limiter: ConnectionLimiter) -> None:
        self._leave()
        self._limiter = limiter
        limiter.enter(self, self.address[0])

    def _leave(self) -> None:
        if self._limiter is not None:
            self._limiter.leave(self, self.address[0])
            self._limiter = None

    def send(self, messages: list[Message]) -> None:
        connection = self._connection
        assert connection is not None
        if self._stream is not None:
            self._queue(messages)
            return
        if len(messages) == 1 and type(messages[0]) is not Snap:
            self.packets_sent += packet_count(messages[0])
            self._write(encode(messages[0]))
            return
        parts: list[bytes] = []
        for index, message in enumerate(messages):
            self.packets_sent += packet_count(message)
            if isinstance(message, Snap):
                self._write(b"".join(parts))
                message.zxid, self._stream = self._links.events.snapshot_stream()
                log.info("sending a snapshot as of %#x to %s:%d", message.zxid, *connection.peer)
                connection.write(encode(message))
                self._links.env.call_soon(self._pump)
                self._queue(without_covered(messages[index + 1 :], message.zxid))
                return
            parts.append(encode(message))
        if parts:
            self._write(b"".join(parts))

    def _queue(self, messages: list[Message]) -> None:
        """Queue packets behind the snapshot. A reconfig outdates the list in NEWLEADER, so the learner starts again."""
        for message in messages:
            if self._new_leader and _is_reconfig(message):
                log.info("a reconfig interrupts the snapshot for %s:%d", *self.address)
                self.abort()
                return
            self.packets_sent += packet_count(message)
            if isinstance(message, NewLeader):
                self._new_leader = encode(message)
            else:
                self._write(encode(message))

    def _write(self, data: bytes) -> None:
        connection = self._connection
        assert connection is not None
        if self._stream is not None:
            self._waiting.append(data)
            self._waiting_bytes += len(data)
        else:
            connection.write(data)
        if self._waiting_bytes + connection.queued() > QUEUE_MAX:
            log.warning("learner at %s:%d is too slow; closing its connection", *connection.peer)
            connection.abort()

    def _pump(self) -> None:
        """Send as much of the snapshot as the send queue and the time slice allow."""
        stream, connection, env = self._stream, self._connection, self._links.env
        if stream is None or connection is None:
            return
        turn_ends = env.now() + STREAM_TURN
        while connection.queued() < STREAM_QUEUE_BYTES and env.now() < turn_ends:
            chunk = next(stream, None)
            if chunk is None:
                self._stream = None
                connection.write(SNAPSHOT_SIGNATURE)
                connection.write(b"".join([*self._waiting, self._new_leader]))
                self._new_leader = b""
                self._waiting.clear()
                self._waiting_bytes = 0
                return
            connection.write(chunk)
        env.call_at(env.now() + STREAM_PAUSE, self._pump)

    def abort(self) -> None:
        if self._connection is not None:
            self._connection.abort()

    def writing_paused(self) -> None:
        """Do nothing: ``_write`` and ``_pump`` bound the queue."""

    def writing_resumed(self) -> None:
        """Do nothing: ``_write`` and ``_pump`` bound the queue."""

    def closed(self, reason: str) -> None:
        self._connection = None
        self._stream = None
        self._waiting.clear()
        self._leave()
        if self._timer is not None:
            self._timer.cancel()
        if self.number:
            self._links.links.pop(self.number, None)
            self._links.events.link_closed(self.number, reason)
        elif self._dial and self._dial == self._links.dials:
            self._links.events.dial_failed(reason)


def _is_reconfig(message: Message) -> bool:
    if isinstance(message, Proposals):
        return any(entry.config is not None for entry in message.entries)
    return isinstance(message, Activate)
