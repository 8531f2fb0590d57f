"""A session with another sentinel, for one master. It gives the Paxos core the connection that the core expects.

The two directions use two TCP connections, each sentinel's link to the other, which break independently. The core needs
messages in order and without gaps, and both ends must notice a loss. So each end names the session with a random nonce,
and takes a new one after any fault. A session is open once a packet carries the receiver's current nonce.

A packet is::

    u64 group, u64 token, u8 flags, u64 own nonce, u64 receiver's nonce, u64 count, u16 length; note; at most one item

Group and token are 0 outside a group. ``count`` is the number of items in the session, including this one. An item is
one of ``paxos.wire``, except that a SnapshotRequest has no body, and a SnapshotChunk is a whole snapshot.

The leader's note is ``possible`` if a failover is possible. Otherwise it has the cause, a space and the reason. Any
other voter sends a note of that form if it cannot take part in a failover. If it can, but considers some members of the
in-sync set down, its note is ``down``, a space, and two lists with ``;`` between them. The first has the members that
this voter considers down, and the second those that, to its knowledge, a quorum considers down. Both lists have the
first 16 characters of each run id, separated by commas.
"""

from struct import Struct
from typing import NamedTuple

from quorate.common.environment import Environment
from quorate.errors import RemoteProtocolError

LEADS = 1
"""The flag of a sender that is the Paxos leader of its group."""
ESTABLISHED = 2
"""The flag of a leader whose group has enough voters to agree on values."""
NOTE_MAX = 1024
"""The size in bytes after which a note is cut off."""

_HEADER = Struct(">QQBQQQH")


class Status(NamedTuple):
    """The sender's state, which starts every packet. ``group`` and ``token`` are 0 if it is in no group."""

    group: int = 0
    token: int = 0
    flags: int = 0
    note: bytes = b""
    """A text for the agreement's listener on the other side."""


def random_id(env: Environment) -> int:
    """Return a random 64-bit number other than 0."""
    return int.from_bytes(env.secret(8), "big") or 1


class Channel:
    """One end of the sessions with the sentinel ``peer_id``."""

    def __init__(self, env: Environment, peer_id: str) -> None:
        self._env = env
        self.peer_id = peer_id
        self.sid = 0
        """The number under which the core is connected to the peer, or 0."""
        self.error: str | None = None
        """The reason why the peer refused the last packet, or None."""
        self.led_at = 0
        """The time at which the peer last became this sentinel's leader, or 0."""
        self._peer_nonce = 0
        self.reset()

    def reset(self) -> None:
        """End the session."""
        self.open = False
        self.status = Status()
        """The peer's status in this session."""
        self._nonce = random_id(self._env)
        self._sent = self._received = 0

    def pack(self, status: Status, body: bytes = b"") -> bytes:
        """Return a packet. Only an open session may carry a body."""
        self._sent += bool(body)
        group, token, flags, note = status
        return _HEADER.pack(group, token, flags, self._nonce, self._peer_nonce, self._sent, len(note)) + note + body

    def receive(self, packet: bytes) -> bytes | None:
        """Return the body of a packet, which may be empty, or None if the packet belongs to no open session.

        A packet that ends a session never opens the next one. Raises RemoteProtocolError.
        """
        if len(packet) < _HEADER.size:
            raise RemoteProtocolError(f"a packet of {len(packet)} bytes is shorter than its header")
        group, token, flags, nonce, echo, count, size = _HEADER.unpack_from(packet)
        if size > min(NOTE_MAX, len(packet) - _HEADER.size):
            raise RemoteProtocolError(f"a packet of {len(packet)} bytes has a note of {size} bytes")
        note, body = packet[_HEADER.size : _HEADER.size + size], packet[_HEADER.size + size :]
        if self.open and nonce != self._peer_nonce:
            self.reset()
        self._peer_nonce = nonce
        if echo != self._nonce:
            return None
        self._received += bool(body)
        status = self.status
        if count != self._received or (self.open and (group != status.group or token != status.token)):
            self.reset()
            return None
        if not self.open or flags != status.flags or note != status.note:
            self.status = Status(group, token, flags, note)
        self.open, self.error = True, None
        return body
