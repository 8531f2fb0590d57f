"""Formats the bytes of a ZooKeeper connection for the trace, by the frames that each chunk completes.

Each direction of a connection has its own formatter, because frames can span chunks. The production decoders are used,
so the text shows what a member reads. Formatting never fails: from the first invalid frame on, it reports the number of
bytes, and the first time also the decoding error.
"""

import struct
from collections.abc import Callable, Sized
from contextlib import suppress
from functools import partial
from typing import Final, Literal, assert_never

from lab.simulation.engine.trace_format import SEPARATOR, Formatters, StreamFormatter
from lab.simulation.zookeeper.member import CLIENT_PORT, ELECTION_PORT, QUORUM_PORT
from quorate.clients.zookeeper.requests import unpack_stat
from quorate.common.jute import INT, Reader
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.message_format import describe, format_zxid
from quorate.servers.consensus.zab.messages import REQUEST, REVALIDATE, Packet, Proposals, Service, Snap
from quorate.servers.consensus.zab.wire import (
    NOTIFICATION_MAX,
    PacketDecoder,
    decode_initial_message,
    decode_notification,
)
from quorate.servers.zookeeper.persistence.snapshot import SnapshotParser
from quorate.servers.zookeeper.protocol.constants import (
    AUTH_XID,
    FOUR_LETTER_WORDS,
    NOTIFICATION_XID,
    PING_XID,
    SET_WATCHES_XID,
    Code,
    Event,
    Op,
)
from quorate.servers.zookeeper.protocol.handshake import decode_connect_request
from quorate.servers.zookeeper.protocol.requests import RequestError, read_create, read_multi, read_path, read_set_data
from quorate.servers.zookeeper.protocol.txns import Create, Delete, Error, Multi, Record, SetData, Txn, unpack_txn

PortKind = Literal["quorum", "election", "client"]

FRAME_MAX: Final = 64 << 20
"""A longer frame is treated as garbage."""
LISTED_MAX: Final = 4
"""The maximum number of proposals to list individually. More are shown as a range."""
_PATH_MAX: Final = 80
_DATA_MAX: Final = 20

_MALFORMED: Final = (RemoteProtocolError, RequestError, struct.error, ValueError, IndexError)
"""The errors that the decoders raise for malformed bytes. UnicodeDecodeError is a ValueError."""


class ZooKeeperFormatter(StreamFormatter):
    """Formats one direction of one connection.

    Args:
        kind: the kind of the listening port.
        toward_server: whether this is the direction toward the listening end.
        ops: a client's outstanding operations by xid, which both directions share to decode the replies.
    """

    def __init__(self, kind: PortKind, toward_server: bool, ops: dict[int, int] | None = None) -> None:
        if kind == "quorum":
            read = _Quorum(toward_server).feed
        elif kind == "election":
            read = _Election(toward_server).feed
        elif kind == "client":
            read = _Client(toward_server, {} if ops is None else ops).feed
        else:
            assert_never(kind)
        super().__init__(lambda data: [read(data)])


def _formatters(kind: PortKind) -> Formatters:
    ops: dict[int, int] = {}
    return ZooKeeperFormatter(kind, True, ops), ZooKeeperFormatter(kind, False, ops)


FORMATTERS: Final = {
    CLIENT_PORT: partial(_formatters, "client"),
    QUORUM_PORT: partial(_formatters, "quorum"),
    ELECTION_PORT: partial(_formatters, "election"),
}
"""The entries of ``Network.formatters`` for a member's ports."""


class _Frames:
    """Splits a stream into frames with a four-byte length prefix."""

    def __init__(self) -> None:
        self.buffer = b""

    def next(self, size_max: int) -> bytes | None:
        """Return the next complete frame, or None. Raise RemoteProtocolError for a length above ``size_max``."""
        buffer = self.buffer
        if len(buffer) < 4:
            return None
        size: int = INT.unpack_from(buffer)[0]
        if not 0 <= size <= size_max:
            raise RemoteProtocolError(f"frame of {size} bytes")
        if len(buffer) < 4 + size:
            return None
        self.buffer = buffer[4 + size :]
        return buffer[4 : 4 + size]

    def join(self, parts: list[str]) -> str:
        return SEPARATOR.join(parts) if parts else f"partial frame, {len(self.buffer)} bytes so far"


# ---- the election port


class _Election:
    def __init__(self, toward_server: bool) -> None:
        self._frames = _Frames()
        self._greeted = not toward_server

    def feed(self, data: bytes) -> str:
        frames = self._frames
        frames.buffer += data
        parts: list[str] = []
        if not self._greeted:
            greeting = decode_initial_message(frames.buffer)
            if greeting is not None:
                sid, used = greeting
                frames.buffer = frames.buffer[used:]
                self._greeted = True
                parts.append(f"greeting from {sid}")
        while self._greeted and (body := frames.next(NOTIFICATION_MAX)) is not None:
            parts.append(describe(decode_notification(body)))
        return frames.join(parts)


# ---- the quorum port


class _Quorum:
    def __init__(self, toward_server: bool) -> None:
        parser: Callable[[], SnapshotParser] | None = None if toward_server else self._parser
        self._decoder = PacketDecoder(parser, FRAME_MAX)
        self._stream: SnapshotParser | None = None
        self._stream_bytes = 0

    def _parser(self) -> SnapshotParser:
        self._stream = SnapshotParser()
        self._stream_bytes = 0
        return self._stream

    def feed(self, data: bytes) -> str:
        parts: list[str] = []
        before = self._stream
        for packet in self._decoder.feed(data):
            if isinstance(packet, Snap):
                self._stream = None
            parts += _packet(packet)
        if self._stream is not None:
            self._stream_bytes += len(data)
            if self._stream is not before:
                parts.append("SNAP stream begins")
            elif not parts:
                return f"SNAP stream, {self._stream_bytes} bytes so far"
        if parts:
            return SEPARATOR.join(parts)
        return f"partial frame, {self._decoder.buffered} bytes so far"


def _packet(packet: Packet) -> list[str]:
    if isinstance(packet, Proposals):
        return _proposals(packet)
    if isinstance(packet, Service):
        return [_service(packet)]
    return [describe(packet) + (" complete" if isinstance(packet, Snap) else "")]


def _proposals(packet: Proposals) -> list[str]:
    name = "INFORM" if packet.inform else "PROPOSAL"
    entries = packet.entries
    if len(entries) > LISTED_MAX:
        return [f"{describe(packet)} ({len(entries)} transactions)"]
    return [f"{name} {format_zxid(entry.zxid)} {_payload(entry.payload)}" for entry in entries]


def _payload(payload: bytes) -> str:
    try:
        return transaction(unpack_txn(payload))
    except _MALFORMED:
        return f"no transaction ({len(payload)} bytes)"


def transaction(txn: Txn) -> str:
    """Return a short description of a transaction, such as ``setData /a by 0x1000000000000``."""
    session = f" by {txn.session & 0xFFFFFFFFFFFFFFFF:#x}" if txn.session else ""
    return _record(txn.record) + session


def _record(record: Record) -> str:
    if isinstance(record, Error):
        return f"error {_code(record.code)}"
    if isinstance(record, Multi):
        return f"multi [{', '.join(_record(part) for part in record.parts[:LISTED_MAX])}{_more(record.parts)}]"
    name = op_name(record.op)
    if isinstance(record, Create | Delete):
        return f"{name} {_path(record.path)}"
    if isinstance(record, SetData):
        return f"{name} {_path(record.path)} version {record.version}"
    path = getattr(record, "path", None)  # setACL and check have a path; session records do not.
    return name if path is None else f"{name} {_path(path)}"


def _service(packet: Service) -> str:
    reader = Reader(packet.data or b"")
    if packet.type == REQUEST:
        session, xid, op = reader.int64(), reader.int32(), reader.int32()
        what = _request(op, reader.data[reader.offset :])
        return f"REQUEST {what} xid {xid} of {session & 0xFFFFFFFFFFFFFFFF:#x}"
    if packet.type == REVALIDATE:
        session = reader.int64() & 0xFFFFFFFFFFFFFFFF
        if reader.remaining() >= 4:
            return f"REVALIDATE {session:#x} timeout {reader.int32()} ms"
        return f"REVALIDATE {session:#x} {'valid' if reader.boolean() else 'not valid'}"
    return "SYNC"


# ---- the client port


class _Client:
    def __init__(self, toward_server: bool, ops: dict[int, int]) -> None:
        self._ops = ops
        self._frames = _Frames()
        self._toward_server = toward_server
        self._first = True
        self._text = False

    def feed(self, data: bytes) -> str:
        if self._text:
            return f"text {len(data)} bytes"
        frames = self._frames
        frames.buffer += data
        if self._first and self._toward_server and (word := frames.buffer[:4]) in FOUR_LETTER_WORDS:
            self._text = True
            return f"command {word.decode()}"
        parts: list[str] = []
        while (frame := frames.next(FRAME_MAX)) is not None:
            parts.append(self._frame(frame))
        return frames.join(parts)

    def _frame(self, frame: bytes) -> str:
        first, self._first = self._first, False
        if self._toward_server:
            return _connect_request(frame) if first else _client_request(frame, self._ops)
        return _connect_response(frame) if first else _reply(frame, self._ops)


def _connect_request(frame: bytes) -> str:
    request = decode_connect_request(frame)
    session = f"session {request.session & 0xFFFFFFFFFFFFFFFF:#x}" if request.session else "new session"
    return f"connect {session} timeout {request.timeout} ms, seen {format_zxid(request.last_zxid)}"


def _connect_response(frame: bytes) -> str:
    reader = Reader(frame)
    reader.int32()
    timeout, session = reader.int32(), reader.int64()
    if not session or timeout <= 0:
        return "expired session"
    return f"connected session {session & 0xFFFFFFFFFFFFFFFF:#x} timeout {timeout} ms"


def _client_request(frame: bytes, ops: dict[int, int]) -> str:
    reader = Reader(frame)
    xid, op = reader.int32(), reader.int32()
    if xid == PING_XID:
        return "ping"
    ops[xid] = op
    what = _request(op, frame[reader.offset :])
    return what if xid in (AUTH_XID, SET_WATCHES_XID) else f"{what} xid {xid}"


_WITHOUT_PATH: Final = frozenset(
    (Op.AUTH, Op.SASL, Op.SET_WATCHES, Op.SET_WATCHES2, Op.CLOSE_SESSION, Op.CREATE_SESSION, Op.PING, Op.WHO_AM_I)
)


def _request(op: int, body: bytes) -> str:
    name = op_name(op)
    if op in _WITHOUT_PATH:
        return name
    try:
        if op == Op.MULTI:
            parts = read_multi(body)
            listed = ", ".join(f"{op_name(part.op)} {_path(part.path)}" for part in parts[:LISTED_MAX])
            return f"{name} [{listed}{_more(parts)}]"
        if op == Op.MULTI_READ:
            return name
        text = f"{name} {_path(read_path(body, 0)[0])}"
    except _MALFORMED:
        return f"{name} malformed"
    with suppress(*_MALFORMED):
        text += _arguments(op, body)
    return text


def _arguments(op: int, body: bytes) -> str:
    """Describe what makes a request conditional, ephemeral or a watch."""
    if op == Op.SET_DATA:
        _, data, version, _ = read_set_data(body, 0)
        return "" if version == -1 else f" {_data(data)} if version {version}"
    if op in (Op.CREATE, Op.CREATE2):
        return " ephemeral" if read_create(body, 0)[3] in (1, 3) else ""
    return " watch" if op in (Op.GET_DATA, Op.EXISTS, Op.GET_CHILDREN, Op.GET_CHILDREN2) and body[-1] else ""


def _result(op: int | None, reader: Reader) -> str:
    """Describe the body of a successful reply."""
    if op in (Op.GET_DATA, Op.SET_DATA):
        data = f" {_data(reader.buffer())}" if op == Op.GET_DATA else ""
        return f",{data} version {unpack_stat(reader.data, reader.offset).version}"
    if op in (Op.GET_CHILDREN, Op.GET_CHILDREN2):
        names = [_path(reader.text()) for _ in range(reader.int32())]
        return f", [{', '.join(names[:LISTED_MAX])}{_more(names)}]"
    return ""


def _reply(frame: bytes, ops: dict[int, int]) -> str:
    reader = Reader(frame)
    xid, zxid, error = reader.int32(), reader.int64(), reader.int32()
    if xid == PING_XID:
        return f"pong zxid {format_zxid(zxid)}"
    if xid == NOTIFICATION_XID:
        event, _, path = reader.int32(), reader.int32(), reader.text()
        return f"event {_event(event)} {_path(path)} zxid {format_zxid(zxid)}"
    op = ops.pop(xid, None)
    return f"reply xid {xid} zxid {format_zxid(zxid)} {_code(error)}{'' if error else _result(op, reader)}"


# ---- names and numbers


def op_name(op: int) -> str:
    """Return the operation's name as in ZooKeeper's documentation, such as ``setData`` for SET_DATA."""
    try:
        first, *rest = Op(op).name.lower().split("_")
    except ValueError:
        return f"type {op}"
    return first + "".join(word.capitalize() for word in rest)


def _code(code: int) -> str:
    try:
        return Code(code).name
    except ValueError:
        return f"error {code}"


def _event(event: int) -> str:
    try:
        return Event(event).name
    except ValueError:
        return f"type {event}"


def _path(path: str) -> str:
    shown = path if path.isprintable() else ascii(path)[1:-1]
    return shown if len(shown) <= _PATH_MAX else f"{shown[:_PATH_MAX]}…"


def _data(data: bytes | None) -> str:
    return repr((data or b"")[:_DATA_MAX])[1:]


def _more(items: Sized) -> str:
    return f", … {len(items)} in all" if len(items) > LISTED_MAX else ""
