"""The wire format of the messages between members.

A connection starts with a handshake (``handshake``). Frames follow: ``u32 length``, then items of
``u8 kind, u32 length, body``. Everything sent to a member in one batch forms one frame.

An *entry* is ``u8 kind`` (0 command, 1 no-op, 2 members), ``u32 length`` and the payload. The items are::

    1  Probe            u64 ballot
    2  ProbeReply       u64 ballot, u8 granted, u64 promised
    3  Prepare          u64 ballot, accepted, last, decided, released
    4  Promise          u64 ballot, accepted, last, decided, first, previous; entries
    5  AcceptSync       u64 ballot, first, decided, previous; entries, at least up to the leader's first in this ballot
    6  Accept           u64 ballot, first, decided; entries
    7  Accepted         u64 ballot, last
    8  Behind           u64 ballot, base
    9  Lead             u64 ballot
    10 ReadRequest      u64 number
    11 ReadReply        u64 number, i64 index (-1: no leader)
    12 Nack             u64 ballot, promised
    13 Heartbeat        u64 ballot, number, decided
    14 HeartbeatReply   u64 ballot, number
    15 SnapshotRequest  u64 index (0: newest), offset; repeated until the snapshot is installed, so that it is kept
    16 SnapshotChunk    u64 index (0: none), size, offset; up to 1 MiB
    17 Change           u64 number, u8 action (1 add, 2 remove, 3 transfer leadership), u16 sid, u64 timeout (ns);
                        for action 1, ``members`` with only the new member
    18 Changed          u64 number, u8 status (0 done, 1 not the leader, 2 invalid, 3 failed); text
    19 History          u64 decided; terms (``consensus.terms``). It is a connection's first item
    20 Announcement     ``members`` with only the sender. It follows the History
    21 Addresses        u64 decided; ``members`` at that index. It is repeated when they change

Entries start at the index ``first``. ``previous`` is the id of the term before that index, or 0 if that is unknown.

Integers are big-endian. Every received length is checked before memory is allocated; a violation raises
RemoteProtocolError.
"""

import struct
from collections.abc import Iterable
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Behind,
    Entries,
    Heartbeat,
    HeartbeatReply,
    Kind,
    Lead,
    Message,
    Nack,
    PaxosEntry,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    ReadReply,
    ReadRequest,
)

FRAME_MAX: Final = 256 << 20

_U32: Final = Struct(">I")
_ITEM: Final = Struct(">BI")
_ENTRY: Final = Struct(">BI")

_B: Final = Struct(">Q")
_BQ: Final = Struct(">QQ")
_BQQ: Final = Struct(">QQQ")
_BQQQQ: Final = Struct(">QQQQQ")
_SYNC: Final = Struct(">QQQQ")
_PROMISE: Final = Struct(">QQQQQQ")
_GRANT: Final = Struct(">Q?Q")
_READ_REPLY: Final = Struct(">Qq")

PROBE, PROBE_REPLY, PREPARE, PROMISE, ACCEPT_SYNC, ACCEPT, ACCEPTED, BEHIND, LEAD, READ_REQUEST, READ_REPLY, NACK = (
    range(1, 13)
)
HEARTBEAT, HEARTBEAT_REPLY = 13, 14
SNAPSHOT_REQUEST, SNAPSHOT_CHUNK = 15, 16
CHANGE, CHANGED = 17, 18
HISTORY, ANNOUNCEMENT, ADDRESSES = 19, 20, 21


# ---- entries (the journal uses the same format)


def pack_entries(entries: Iterable[PaxosEntry]) -> list[bytes]:
    """Encode entries as a list of pieces to be joined."""
    pieces: list[bytes] = []
    for entry in entries:
        pieces += (_ENTRY.pack(entry.kind, len(entry.payload)), entry.payload)
    return pieces


def unpack_entries(data: bytes, at: int) -> Entries:
    """Decode the entries from offset ``at`` to the end of ``data``. Raises RemoteProtocolError."""
    found: list[PaxosEntry] = []
    end = len(data)
    while at < end:
        if end - at < _ENTRY.size:
            raise RemoteProtocolError(f"an entry of {end - at} bytes is shorter than its header")
        kind, length = _ENTRY.unpack_from(data, at)
        at += _ENTRY.size
        if length > end - at or kind > Kind.MEMBERS:
            raise RemoteProtocolError(f"an entry of kind {kind} and {length} bytes where {end - at} bytes are left")
        found.append(PaxosEntry(kind, data[at : at + length]))
        at += length
    return tuple(found)


# ---- messages


def pack(message: Message) -> list[bytes]:
    """Encode one message as pieces of a frame."""
    kind = type(message)
    tail: list[bytes] = []
    if kind is Accept:
        assert isinstance(message, Accept)
        code, head = ACCEPT, _BQQ.pack(message.ballot, message.first, message.decided)
        tail = pack_entries(message.entries)
    elif kind is Accepted:
        assert isinstance(message, Accepted)
        code, head = ACCEPTED, _BQ.pack(message.ballot, message.last)
    elif isinstance(message, Heartbeat):
        code, head = HEARTBEAT, _BQQ.pack(message.ballot, message.number, message.decided)
    elif isinstance(message, HeartbeatReply):
        code, head = HEARTBEAT_REPLY, _BQ.pack(message.ballot, message.number)
    elif isinstance(message, AcceptSync):
        code, head = ACCEPT_SYNC, _SYNC.pack(message.ballot, message.first, message.decided, message.previous)
        tail = pack_entries(message.entries)
    elif isinstance(message, Promise):
        head = _PROMISE.pack(
            message.ballot, message.accepted, message.last, message.decided, message.first, message.previous
        )
        code, tail = PROMISE, pack_entries(message.entries)
    elif isinstance(message, Prepare):
        head = _BQQQQ.pack(message.ballot, message.accepted, message.last, message.decided, message.released)
        code = PREPARE
    elif isinstance(message, Probe):
        code, head = PROBE, _B.pack(message.ballot)
    elif isinstance(message, ProbeReply):
        code, head = PROBE_REPLY, _GRANT.pack(message.ballot, message.granted, message.promised)
    elif isinstance(message, ReadRequest):
        code, head = READ_REQUEST, _B.pack(message.number)
    elif isinstance(message, ReadReply):
        code, head = READ_REPLY, _READ_REPLY.pack(message.number, message.index)
    elif isinstance(message, Nack):
        code, head = NACK, _BQ.pack(message.ballot, message.promised)
    elif isinstance(message, Behind):
        code, head = BEHIND, _BQ.pack(message.ballot, message.base)
    else:
        assert isinstance(message, Lead)
        code, head = LEAD, _B.pack(message.ballot)
    size = len(head) + sum(map(len, tail))
    return [_ITEM.pack(code, size), head, *tail]


def pack_item(kind: int, body: list[bytes]) -> list[bytes]:
    """Encode an item that is not a message of the core, such as a snapshot chunk."""
    return [_ITEM.pack(kind, sum(map(len, body))), *body]


def frame(pieces: list[bytes]) -> bytes:
    return b"".join([_U32.pack(sum(map(len, pieces))), *pieces])


def unpack(kind: int, body: bytes) -> Message:
    """Decode the body of an item as a message. Raises RemoteProtocolError."""
    try:
        if kind == ACCEPT:
            ballot, first, decided = _BQQ.unpack_from(body)
            return Accept(ballot, first, unpack_entries(body, _BQQ.size), decided)
        if kind == ACCEPTED:
            return Accepted(*_BQ.unpack(body))
        if kind == HEARTBEAT:
            return Heartbeat(*_BQQ.unpack(body))
        if kind == HEARTBEAT_REPLY:
            return HeartbeatReply(*_BQ.unpack(body))
        if kind == ACCEPT_SYNC:
            ballot, first, decided, previous = _SYNC.unpack_from(body)
            return AcceptSync(ballot, first, unpack_entries(body, _SYNC.size), decided, previous)
        if kind == PROMISE:
            ballot, accepted, last, decided, first, previous = _PROMISE.unpack_from(body)
            return Promise(ballot, accepted, last, decided, first, unpack_entries(body, _PROMISE.size), previous)
        if kind == PREPARE:
            return Prepare(*_BQQQQ.unpack(body))
        if kind == PROBE:
            return Probe(*_B.unpack(body))
        if kind == PROBE_REPLY:
            return ProbeReply(*_GRANT.unpack(body))
        if kind == READ_REQUEST:
            return ReadRequest(*_B.unpack(body))
        if kind == READ_REPLY:
            return ReadReply(*_READ_REPLY.unpack(body))
        if kind == NACK:
            return Nack(*_BQ.unpack(body))
        if kind == BEHIND:
            return Behind(*_BQ.unpack(body))
        if kind == LEAD:
            return Lead(*_B.unpack(body))
    except struct.error as error:
        raise RemoteProtocolError(f"a message of kind {kind} in {len(body)} bytes: {error}") from None
    raise RemoteProtocolError(f"a message of unknown kind {kind}")


class Frames:
    """Splits a byte stream into frames."""

    __slots__ = ("_buffer", "_limit")

    def __init__(self, limit: int = FRAME_MAX) -> None:
        self._buffer = bytearray()
        self._limit = limit

    def feed(self, data: bytes) -> list[bytes]:
        """Return the frames that ``data`` completes. Raises RemoteProtocolError for a frame above the limit."""
        buffer = self._buffer
        buffer += data
        found: list[bytes] = []
        at, end = 0, len(buffer)
        while end - at >= _U32.size:
            (length,) = _U32.unpack_from(buffer, at)
            if length > self._limit:
                raise RemoteProtocolError(f"a frame of {length} bytes, expected at most {self._limit}")
            if end - at - _U32.size < length:
                break
            at += _U32.size
            found.append(bytes(buffer[at : at + length]))
            at += length
        if at:
            del buffer[:at]
        return found


def items(data: bytes) -> list[tuple[int, bytes]]:
    """Return the (kind, body) of each item in a frame. Raises RemoteProtocolError."""
    found: list[tuple[int, bytes]] = []
    at, end = 0, len(data)
    while at < end:
        if end - at < _ITEM.size:
            raise RemoteProtocolError(f"an item of {end - at} bytes is shorter than its header")
        kind, length = _ITEM.unpack_from(data, at)
        at += _ITEM.size
        if length > end - at:
            raise RemoteProtocolError(f"an item of {length} bytes where {end - at} are left")
        found.append((kind, data[at : at + length]))
        at += length
    return found
