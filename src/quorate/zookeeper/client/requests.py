"""A client's requests and what their replies say (zookeeper.jute, module proto).

Each function makes one :class:`Request`. The value of its :class:`Reply`, if the code is 0:

    create                       the path, with its number if it is sequential
    get_data                     (data, Stat)
    set_data                     Stat
    exists                       Stat, or None if there is no such node
    get_children                 (names, Stat)
    multi                        a value for each of its operations
    delete, check, sync, CLOSE,
    add_watch                    None
"""

from collections.abc import Sequence
from struct import Struct
from typing import Any, Final, NamedTuple

from quorate.common.jute import BOOL, INT, LONG, Reader, pack_buffer, pack_string
from quorate.errors import RemoteProtocolError
from quorate.zookeeper.protocol.acl import OPEN_ACL, Acl, pack_acl
from quorate.zookeeper.protocol.constants import (
    CONTAINER,
    EPHEMERAL,
    PERSISTENT_SEQUENTIAL,
    PERSISTENT_SEQUENTIAL_WITH_TTL,
    PERSISTENT_WITH_TTL,
    Code,
    Event,
    KeeperState,
    Op,
)

HEADER: Final = Struct(">iqi")
"""Of a reply: xid, zxid, error."""
_STAT = Struct(">qqqqiiiqiiq")
_PART = Struct(">i?i")
"""Before each operation of a multi and each of its results: type, done, error."""
_END_OF_PARTS = _PART.pack(-1, True, -1)


class Stat(NamedTuple):
    """What the ensemble keeps about a node. Times are milliseconds since the Unix epoch."""

    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    num_children: int
    pzxid: int


class WatchedEvent(NamedTuple):
    """A watch that fired, or a change of the session's state: then ``type`` is Event.NONE and there is no path."""

    type: int
    state: int
    path: str = ""


class Reply(NamedTuple):
    """``code`` is 0 if the request was carried out, and ZooKeeper's error (``constants.Code``) if it was refused.

    Code.CONNECTION_LOSS is neither: the connection broke before the answer came, and the request may have been carried out.
    ``value`` of a multi that was refused: a code for each operation. ``code`` is then that of the operation to blame.
    """

    code: int
    zxid: int = -1
    value: Any = None

    @property
    def unknown(self) -> bool:
        """Whether the request was carried out is not known."""
        return self.code == Code.CONNECTION_LOSS


class Request:
    """``watch``: the session hears of the next change of what this reads, or of every change if it is add_watch."""

    __slots__ = ("body", "op", "path", "recursive", "watch")

    def __init__(self, op: int, path: str, body: bytes, watch: bool = False, recursive: bool = False) -> None:
        self.op = op
        self.path = path
        self.body = body
        self.watch = watch
        self.recursive = recursive
        """It watches everything below its path as well."""

    def reply(self, frame: bytes) -> Reply:
        """Decode the reply in ``frame``. Raises RemoteProtocolError or struct.error."""
        _, zxid, code = HEADER.unpack_from(frame)
        if code:
            return Reply(0 if self.op == Op.EXISTS and code == Code.NO_NODE else code, zxid)
        reader = Reader(frame, HEADER.size)
        if self.op != Op.MULTI:
            return Reply(0, zxid, _value(self.op, reader))
        done, results = _results(reader)
        return Reply(0 if done else next(filter(None, results), Code.RUNTIME_INCONSISTENCY), zxid, results)


def create(
    path: str,
    data: bytes = b"",
    acl: Acl = OPEN_ACL,
    *,
    ephemeral: bool = False,
    sequential: bool = False,
    container: bool = False,
    ttl_ms: int = 0,
) -> Request:
    head = pack_string(path) + pack_buffer(data) + pack_acl(acl)
    if ttl_ms:
        flags = PERSISTENT_SEQUENTIAL_WITH_TTL if sequential else PERSISTENT_WITH_TTL
        return Request(Op.CREATE_TTL, path, head + INT.pack(flags) + LONG.pack(ttl_ms))
    if container:
        return Request(Op.CREATE_CONTAINER, path, head + INT.pack(CONTAINER))
    flags = (EPHEMERAL if ephemeral else 0) | (PERSISTENT_SEQUENTIAL if sequential else 0)
    return Request(Op.CREATE, path, head + INT.pack(flags))


def delete(path: str, version: int = -1) -> Request:
    return Request(Op.DELETE, path, pack_string(path) + INT.pack(version))


def set_data(path: str, data: bytes, version: int = -1) -> Request:
    return Request(Op.SET_DATA, path, pack_string(path) + pack_buffer(data) + INT.pack(version))


def check(path: str, version: int = -1) -> Request:
    """Only in a multi: refuse it unless the node exists and has this version."""
    return Request(Op.CHECK, path, pack_string(path) + INT.pack(version))


def multi(operations: Sequence[Request]) -> Request:
    """Carry out all of these creates, deletes, set_datas and checks, or none."""
    parts = [_PART.pack(operation.op, False, -1) + operation.body for operation in operations]
    return Request(Op.MULTI, "", b"".join(parts) + _END_OF_PARTS)


def get_data(path: str, watch: bool = False) -> Request:
    return Request(Op.GET_DATA, path, pack_string(path) + BOOL.pack(watch), watch)


def exists(path: str, watch: bool = False) -> Request:
    return Request(Op.EXISTS, path, pack_string(path) + BOOL.pack(watch), watch)


def get_children(path: str, watch: bool = False) -> Request:
    return Request(Op.GET_CHILDREN2, path, pack_string(path) + BOOL.pack(watch), watch)


def add_watch(path: str, recursive: bool = False) -> Request:
    """Hear of every change of the node and of its list of children, until the session ends. ``recursive``: of every node that is created, changed or deleted
    at the path or below it, and of no lists of children. Changes while the session has no connection are not told later."""
    return Request(Op.ADD_WATCH, path, pack_string(path) + INT.pack(recursive), True, recursive)


def sync(path: str) -> Request:
    """What is read after it shows every write that was acknowledged before it."""
    return Request(Op.SYNC, path, pack_string(path))


CLOSE: Final = Request(Op.CLOSE_SESSION, "", b"")
"""End the session, and with it its ephemeral nodes. The client begins another one, unless it was stopped."""


def read_event(frame: bytes) -> WatchedEvent:
    """A watch's event. Raises RemoteProtocolError."""
    reader = Reader(frame, HEADER.size)
    kind, state, path = reader.int32(), reader.int32(), reader.text()
    if not Event.CREATED <= kind <= Event.CHILDREN_CHANGED:
        raise RemoteProtocolError(f"event of type {kind}, expected 1 to 4")
    return WatchedEvent(Event(kind), KeeperState(state), path)


def unpack_stat(data: bytes, offset: int = 0) -> Stat:
    return Stat(*_STAT.unpack_from(data, offset))


def _stat(reader: Reader) -> Stat:
    reader.offset += _STAT.size
    return unpack_stat(reader.data, reader.offset - _STAT.size)


def _value(op: int, reader: Reader) -> Any:
    if op == Op.GET_DATA:
        return reader.buffer() or b"", _stat(reader)
    if op in (Op.SET_DATA, Op.EXISTS):
        return _stat(reader)
    if op == Op.GET_CHILDREN2:
        return [reader.text() for _ in range(reader.count(4))], _stat(reader)
    if op in (Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL):
        path = reader.text()
        if op != Op.CREATE:
            _stat(reader)
        return path
    return None


def _results(reader: Reader) -> tuple[bool, list[Any]]:
    """Of a multi: whether it was done, and the values, or else the codes."""
    refused = False
    results: list[Any] = []
    while True:
        op, done, _ = _PART.unpack_from(reader.data, reader.offset)
        reader.offset += _PART.size
        if done:
            return not refused, results
        refused |= op == Op.ERROR
        results.append(reader.int32() if op == Op.ERROR else _value(op, reader))
