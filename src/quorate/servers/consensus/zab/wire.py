"""Apache ZooKeeper's wire format for Zab: notifications on the election port, and packets on the quorum port.

A packet has no length prefix. Its fields are int type, long zxid, buffer data, vector<Id> authinfo.

Sources: FastLeaderElection.buildMsg, QuorumCnxManager.InitialMessage, zookeeper.jute (QuorumPacket), and LearnerHandler
and Learner for the contents of each packet.
"""

from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from typing import Final, Protocol

from quorate.common.fast_bytes import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from quorate.common.jute import INT, LONG, Reader, pack_buffer, pack_string
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.configuration import Address, parse_address, parse_port
from quorate.servers.consensus.zab.messages import (
    LAST_COUNTER,
    REQUEST,
    REVALIDATE,
    SYNC,
    AckEpoch,
    Acks,
    Activate,
    Commits,
    Diff,
    FollowerInfo,
    LeaderInfo,
    Message,
    NewLeader,
    Notification,
    Packet,
    Ping,
    Proposals,
    Service,
    Snap,
    Trunc,
    UpToDate,
    Vote,
    ZabEntry,
    epoch_of,
    first_zxid,
)

# ===== election port =====

INITIAL_MESSAGE_V1 = -65536
INITIAL_MESSAGE_V2 = -65535
INITIAL_MESSAGE_HEADER: Final = Struct(">qqi")
"""The protocol version, the sid, and the length of the address."""
ADDRESS_MAX = 2048
NOTIFICATION_MAX = 512 * 1024
UNKNOWN_OBSERVER = (1 << 63) - 1
"""The sid that an observer sends if it is not in the configuration."""

_NOTIFICATION: Final = Struct(">iqqqqi")
"""The fields state, leader, zxid, electionEpoch, peerEpoch and version."""
_NOTIFICATION_28: Final = Struct(">iqqq")
_NOTIFICATION_40: Final = Struct(">iqqqq")


_IDENTITIES_MAX = 65536
_IDENTITY_MAX: Final = 1 << 20
"""The maximum bytes of identities. Apache's followers forward all that a client adds, each as long as a request."""


def encode_initial_message(sid: int, addresses: str) -> bytes:
    """Return the first bytes that the dialler sends on the election port. ``addresses`` are its own, joined by |."""
    raw = addresses.encode()
    protocol = INITIAL_MESSAGE_V2 if "|" in addresses else INITIAL_MESSAGE_V1
    return INITIAL_MESSAGE_HEADER.pack(protocol, sid, len(raw)) + raw


def announced_addresses(message: bytes) -> list[Address]:
    """Return the election addresses in a complete initial message, without malformed ones and wildcards."""
    found: list[Address] = []
    for text in message[INITIAL_MESSAGE_HEADER.size :].decode("latin-1").split("|"):
        try:
            host, port = parse_address(text)
            address = Address(host, parse_port("", port))
        except ValueError:
            continue
        if address.bind_host and host.isascii() and host.isprintable():
            found.append(address)
    return found


def decode_initial_message(data: bytes) -> tuple[int, int] | None:
    """Return the sid and the number of bytes consumed, or None if more bytes are needed. Raises RemoteProtocolError."""
    if len(data) < 8:
        return None
    protocol: int = LONG.unpack_from(data)[0]
    if protocol >= 0:
        return protocol, 8  # a server older than 3.5 sends only its sid
    if protocol not in (INITIAL_MESSAGE_V1, INITIAL_MESSAGE_V2):
        raise RemoteProtocolError(f"initial election message with unknown protocol {protocol}")
    if len(data) < INITIAL_MESSAGE_HEADER.size:
        return None
    _, sid, length = INITIAL_MESSAGE_HEADER.unpack_from(data)
    if not 0 < length <= ADDRESS_MAX:
        raise RemoteProtocolError(
            f"initial election message with an address of {length} bytes, expected 1 to {ADDRESS_MAX}"
        )
    if len(data) < INITIAL_MESSAGE_HEADER.size + length:
        return None
    return sid, INITIAL_MESSAGE_HEADER.size + length


def encode_notification(n: Notification) -> bytes:
    """Encode a notification, with its length prefix."""
    vote = n.vote
    body = _NOTIFICATION.pack(n.state, vote.leader, vote.zxid, n.round, vote.epoch, n.version) + pack_buffer(n.config)
    return INT.pack(len(body) + len(n.trailer)) + body + n.trailer


def decode_notification(body: bytes) -> Notification:
    """Decode a notification. Raises RemoteProtocolError.

    It accepts the formats of older servers: 28 bytes (without an epoch) and 40 bytes (without a version).
    """
    size = len(body)
    if size < _NOTIFICATION_28.size:
        raise RemoteProtocolError(f"notification of {size} bytes, expected at least {_NOTIFICATION_28.size}")
    version, config, trailer = 0, b"", b""
    if size == _NOTIFICATION_28.size:
        state, leader, zxid, round_ = _NOTIFICATION_28.unpack(body)
        epoch = epoch_of(zxid)
    elif size < _NOTIFICATION.size:
        state, leader, zxid, round_, epoch = _NOTIFICATION_40.unpack_from(body.ljust(_NOTIFICATION_40.size, b"\0"))
    else:
        state, leader, zxid, round_, epoch, version = _NOTIFICATION.unpack_from(body)
        if version > 1:
            config = Reader(body, _NOTIFICATION.size).buffer() or b""
            trailer = body[_NOTIFICATION.size + INT.size + len(config) :]
    if not 0 <= state <= 3:
        raise RemoteProtocolError(f"notification with unknown state {state}")
    notification = Notification(state, Vote(leader, zxid, epoch), round_, version, config)
    notification.trailer = trailer
    return notification


# ===== quorum port =====

PROPOSAL: Final = 2
ACK: Final = 3
COMMIT: Final = 4
PING: Final = 5
INFORM: Final = 8
COMMITANDACTIVATE: Final = 9
NEWLEADER: Final = 10
FOLLOWERINFO: Final = 11
UPTODATE: Final = 12
DIFF: Final = 13
TRUNC: Final = 14
SNAP: Final = 15
OBSERVERINFO: Final = 16
LEADERINFO: Final = 17
ACKEPOCH: Final = 18
INFORMANDACTIVATE: Final = 19

PROTOCOL_VERSION = 0x10000
SNAPSHOT_SIGNATURE = pack_string("BenWasHere")

_HEAD: Final = Struct(">iqi")
"""The type, the zxid, and the length of the data (-1 for null)."""
_EMPTY_PACKET: Final = Struct(">iqii")
"""A packet with neither data nor authinfo."""
_EMPTY_PACKET_SIZE: Final = 20
_LOW_BYTE_AT: Final = 11
"""The offset of the zxid's lowest byte in a packet."""
_NULL: Final = INT.pack(-1)
_LEARNER_INFO: Final = Struct(">qiq")
"""The sid, the protocol version and the configuration version."""


def _pack(type_: int, zxid: int, data: bytes) -> bytes:
    return _HEAD.pack(type_, zxid, len(data)) + data + _NULL


def encode(message: Message) -> bytes:
    """Encode a message as one or more packets. After a Snap, the caller sends the stream and SNAPSHOT_SIGNATURE."""
    if isinstance(message, Proposals):
        encoded = message.encoded
        if encoded is None:
            encoded = message.encoded = _encode_proposals(message)
        return encoded
    if isinstance(message, Acks):
        return _encode_run(ACK, message.first, message.last)
    if isinstance(message, Commits):
        return _encode_run(COMMIT, message.first, message.last)
    if isinstance(message, Service):
        return _encode_service(message)
    if isinstance(message, Ping):
        if message.data is None:
            return _EMPTY_PACKET.pack(PING, message.zxid, -1, -1)
        return _pack(PING, message.zxid, message.data)
    if isinstance(message, Activate):
        if message.entry is None:
            return _pack(COMMITANDACTIVATE, message.zxid, LONG.pack(message.leader))
        return _pack(INFORMANDACTIVATE, message.zxid, LONG.pack(message.leader) + message.entry.payload)
    if isinstance(message, FollowerInfo):
        info = _LEARNER_INFO.pack(message.sid, PROTOCOL_VERSION, message.config_version)
        return _pack(OBSERVERINFO if message.observer else FOLLOWERINFO, first_zxid(message.accepted_epoch), info)
    if isinstance(message, LeaderInfo):
        return _pack(LEADERINFO, first_zxid(message.epoch), INT.pack(PROTOCOL_VERSION) + message.trailer)
    if isinstance(message, AckEpoch):
        return _pack(ACKEPOCH, message.last_zxid, INT.pack(message.current_epoch))
    if isinstance(message, NewLeader):
        return _pack(NEWLEADER, message.zxid, message.config)
    if isinstance(message, UpToDate):
        return _EMPTY_PACKET.pack(UPTODATE, -1, -1, -1)
    if isinstance(message, Diff):
        return _EMPTY_PACKET.pack(DIFF, message.zxid, -1, -1)
    if isinstance(message, Trunc):
        return _EMPTY_PACKET.pack(TRUNC, message.zxid, -1, -1)
    if isinstance(message, Snap):
        return _EMPTY_PACKET.pack(SNAP, message.zxid, -1, -1)
    raise TypeError(f"no packet for {message!r}")


def packet_count(message: Message) -> int:
    """Return the number of packets that a message represents."""
    if isinstance(message, Proposals):
        return len(message.entries)
    if isinstance(message, (Acks, Commits)):
        return message.last - message.first + 1
    return 1


def _encode_run(type_: int, first: int, last: int) -> bytes:
    """Encode packets without data for the zxids from ``first`` to ``last``."""
    parts: list[bytes] = []
    while first <= last:
        low = first & 0xFF
        count = min(last - first + 1, 0x100 - low)
        parts.append(_block(type_, first - low)[low * _EMPTY_PACKET_SIZE : (low + count) * _EMPTY_PACKET_SIZE])
        first += count
    return b"".join(parts)


@lru_cache(8)
def _block(type_: int, first: int) -> bytes:
    """Encode packets without data for the 256 zxids that differ from ``first`` only in the lowest byte."""
    block = bytearray(_EMPTY_PACKET.pack(type_, first, -1, -1) * 0x100)
    block[_LOW_BYTE_AT::_EMPTY_PACKET_SIZE] = bytes(range(0x100))
    return bytes(block)


def _encode_proposals(message: Proposals) -> bytes:
    type_ = INFORM if message.inform else PROPOSAL
    out = BytesWriter()
    for entry in message.entries:
        payload = entry.payload
        write_i32_be(out, type_)
        write_i64_be(out, entry.zxid)
        write_i32_be(out, len(payload))
        out.write(payload)
        out.write(_NULL)
    return out.getvalue()


def _encode_service(message: Service) -> bytes:
    out = BytesWriter()
    write_i32_be(out, message.type)
    write_i64_be(out, message.zxid)
    data = message.data
    if data is None:
        out.write(_NULL)
    else:
        write_i32_be(out, len(data))
        out.write(data)
    ids = message.authinfo
    out.write(_NULL if ids is None else _pack_ids(ids))
    return out.getvalue()


def _pack_ids(ids: tuple[tuple[str, str], ...]) -> bytes:
    packed = _packed_ids.get(ids)
    if packed is None:
        if len(_packed_ids) >= _PACKED_IDS_MAX:
            _packed_ids.clear()
        parts = [INT.pack(len(ids))]
        for scheme, id_ in ids:
            parts += (pack_string(scheme), pack_string(id_))
        packed = _packed_ids[ids] = b"".join(parts)
    return packed


_PACKED_IDS_MAX: Final = 1024
_packed_ids: Final[dict[tuple[tuple[str, str], ...], bytes]] = {}
"""A cache of packed identities, because most requests come from few clients."""


class SnapshotParser(Protocol):
    """Consumes the stream after a SNAP packet, in pieces. ``feed`` raises RemoteProtocolError.

    ``leftover`` holds the bytes after the end of the stream, and is empty until ``done``.
    """

    done: bool
    leftover: bytes

    def feed(self, data: bytes) -> None: ...


class PacketDecoder:
    """Decodes the bytes of one quorum-port connection. Consecutive packets of the same type become one message.

    The service's stream follows a SNAP packet, and ``snapshot_parser`` creates the parser for it. The Snap message,
    with that parser as its ``snapshot``, is returned when the stream and the signature are complete.
    """

    def __init__(self, snapshot_parser: Callable[[], SnapshotParser] | None, max_data: int) -> None:
        """Create a decoder. ``max_data`` limits the data bytes of one packet. Without a parser, SNAP is rejected."""
        self._new_parser = snapshot_parser
        self._max_data = max_data
        self._buffer = b""
        self._more: list[bytes] = []
        """The further pieces of the incomplete packet in ``_buffer``, once its length is known."""
        self._missing = 0
        """The number of bytes that this packet still lacks."""
        self._parser: SnapshotParser | None = None
        self._snap_zxid = 0
        self._ids_raw = b"\xfe"
        """The raw bytes of the last authinfo, which a client's requests repeat. The initial value matches no
        authinfo.
        """
        self._ids: tuple[tuple[str, str], ...] = ()
        self.packets = 0
        """The number of packets decoded so far. One message can represent many."""
        self.requests = 0

    def feed(self, data: bytes) -> list[Packet]:
        """Return the messages that ``data`` completes.

        Raises RemoteProtocolError; the connection must then be closed.
        """
        out: list[Packet] = []
        if self._missing:
            self._more.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return out
            self._missing = 0
            data = b"".join(self._more)
            self._more = []
        while data:
            parser = self._parser
            if parser is None:
                data = self._packets(self._buffer + data if self._buffer else data, out)
            elif not parser.done:
                parser.feed(data)
                data = parser.leftover
            else:
                data = self._signature(self._buffer + data, out)
        return out

    @property
    def buffered(self) -> int:
        """The number of buffered bytes of an incomplete packet."""
        return len(self._buffer) + sum(map(len, self._more))

    def _signature(self, data: bytes, out: list[Packet]) -> bytes:
        size = len(SNAPSHOT_SIGNATURE)
        if not data.startswith(SNAPSHOT_SIGNATURE[: len(data)]):
            raise RemoteProtocolError("snapshot stream does not end with its signature")
        if len(data) < size:
            self._buffer = data
            return b""
        out.append(Snap(self._snap_zxid, self._parser))
        self._parser, self._buffer = None, b""
        return data[size:]

    def _packets(self, data: bytes, out: list[Packet]) -> bytes:
        """Decode the complete packets. Buffer the remaining bytes, or return them if they start a snapshot stream."""
        offset, end = 0, len(data)
        self._buffer = b""
        while end - offset >= 20:
            type_: int = read_i32_be(data, offset)
            zxid: int = read_i64_be(data, offset + 4)
            size: int = read_i32_be(data, offset + 12)
            start = offset + 16
            if size > self._max_data or size < -1:
                raise RemoteProtocolError(
                    f"packet of type {type_} with {size} bytes of data, at most {self._max_data} allowed"
                )
            body_end = start + (size if size > 0 else 0)
            if body_end + 4 > end:
                self._missing = body_end + 4 - end
                break
            next_offset = body_end + 4
            ids = None
            if type_ == REQUEST and data.startswith(self._ids_raw, body_end):
                ids = self._ids
                next_offset = body_end + len(self._ids_raw)
            elif read_i32_be(data, body_end) != -1:
                known = self._identities(data, body_end)
                if known is None:
                    break
                ids, next_offset = known
                self._ids, self._ids_raw = ids, data[body_end:next_offset]
            if type_ == COMMIT or type_ == ACK:
                offset = self._add_run(out, type_, zxid, data, next_offset)
                continue
            payload = None if size < 0 else data[start:body_end]
            if type_ == PROPOSAL or type_ == INFORM:
                entry = _entry(zxid, payload)
                last = out[-1] if out else None
                if type(last) is Proposals and last.inform == (type_ == INFORM):
                    last.entries.append(entry)
                else:
                    out.append(Proposals([entry], type_ == INFORM))
            else:
                self._add(out, type_, zxid, payload, ids)
            self.packets += 1
            offset = next_offset
            if type_ == SNAP:
                if self._new_parser is None:
                    raise RemoteProtocolError("received SNAP from a learner, but only a leader may send it")
                self._snap_zxid = zxid
                self._parser = self._new_parser()
                return data[offset:]
        self._buffer = data[offset:]
        if len(self._buffer) > self._max_data + _IDENTITY_MAX:
            raise RemoteProtocolError(f"packet of more than {len(self._buffer)} bytes with its identities")
        return b""

    def _identities(self, data: bytes, offset: int) -> tuple[tuple[tuple[str, str], ...], int] | None:
        """Return the authinfo vector and its end offset, or None if it is incomplete."""
        count: int = INT.unpack_from(data, offset)[0]
        if not 0 <= count <= _IDENTITIES_MAX:
            raise RemoteProtocolError(f"packet with {count} identities")
        offset += 4
        fields: list[str] = []
        for _ in range(2 * count):
            if offset + 4 > len(data):
                return None
            size: int = INT.unpack_from(data, offset)[0]
            if not -1 <= size <= _IDENTITY_MAX:
                raise RemoteProtocolError(f"identity of {size} bytes")
            offset += 4
            if offset + max(size, 0) > len(data):
                return None
            try:
                fields.append(data[offset : offset + max(size, 0)].decode())
            except UnicodeDecodeError:
                raise RemoteProtocolError("identity is not UTF-8") from None
            offset += max(size, 0)
        return tuple(zip(fields[::2], fields[1::2], strict=True)), offset

    def _add_run(self, out: list[Packet], type_: int, zxid: int, data: bytes, offset: int) -> int:
        """Add the ACK or COMMIT that ends at ``offset``, and those that follow with consecutive zxids.

        Return their end.
        """
        first = zxid
        # Usually the run covers all received bytes. Otherwise, find its end by halving the step.
        step = 0x100
        while more := min(step, min((len(data) - offset) // _EMPTY_PACKET_SIZE, LAST_COUNTER - (zxid & LAST_COUNTER))):
            end = offset + more * _EMPTY_PACKET_SIZE
            if read_i32_be(data, offset) != type_ or read_i64_be(data, offset + 4) != zxid + 1:
                break
            if data[offset:end] == _encode_run(type_, zxid + 1, zxid + more):
                zxid += more
                offset = end
            else:
                step = more // 2
        self.packets += zxid - first + 1
        out.append(Acks(first, zxid) if type_ == ACK else Commits(first, zxid))
        return offset

    def _add(
        self, out: list[Packet], type_: int, zxid: int, data: bytes | None, ids: tuple[tuple[str, str], ...] | None
    ) -> None:
        if type_ == REQUEST:
            self.requests += 1
            out.append(Service(type_, data, ids, zxid))
        elif type_ == REVALIDATE or type_ == SYNC:
            out.append(Service(type_, data, ids, zxid))
        elif type_ == PING:
            out.append(Ping(zxid, data))
        elif type_ != SNAP:
            out.append(_decode_rare(type_, zxid, data))


def _entry(zxid: int, payload: bytes | None) -> ZabEntry:
    if payload is None or len(payload) < 32 or read_i64_be(payload, 12) != zxid:
        raise RemoteProtocolError(f"proposal {zxid:#x} holds no transaction of that zxid")
    return ZabEntry(zxid, payload)


def _decode_rare(type_: int, zxid: int, data: bytes | None) -> Packet:
    if type_ == COMMITANDACTIVATE or type_ == INFORMANDACTIVATE:
        if data is None or len(data) < LONG.size:
            raise RemoteProtocolError(f"activation of the reconfig {zxid:#x} without the next leader's sid")
        entry = _entry(zxid, data[LONG.size :]) if type_ == INFORMANDACTIVATE else None
        return Activate(zxid, read_i64_be(data, 0), entry)
    if type_ == FOLLOWERINFO or type_ == OBSERVERINFO:
        if data is None or len(data) < 8:
            raise RemoteProtocolError("FOLLOWERINFO without the learner's sid")
        reader = Reader(data)
        sid = reader.int64()
        version = reader.int32() if reader.remaining() >= 4 else 0
        if version < PROTOCOL_VERSION:
            raise RemoteProtocolError(
                f"learner {sid} uses quorum protocol {version:#x}, expected {PROTOCOL_VERSION:#x}"
            )
        config_version = reader.int64() if reader.remaining() >= 8 else 0
        return FollowerInfo(sid, epoch_of(zxid), type_ == OBSERVERINFO, config_version)
    if type_ == LEADERINFO:
        return LeaderInfo(epoch_of(zxid), (data or b"")[INT.size :])
    if type_ == ACKEPOCH:
        if data is None or len(data) < 4:
            raise RemoteProtocolError("ACKEPOCH without the current epoch")
        return AckEpoch(zxid, INT.unpack_from(data)[0])
    if type_ == NEWLEADER:
        return NewLeader(zxid, data or b"")
    if type_ == UPTODATE:
        return UpToDate()
    if type_ == DIFF:
        return Diff(zxid)
    if type_ == TRUNC:
        return Trunc(zxid)
    raise RemoteProtocolError(f"packet of unknown type {type_}")
