"""Decodes the records of requests (zookeeper.jute module proto, MultiOperationRecord).

A multi holds these records in sequence, so the functions take a body and an offset, and return the fields and the end
offset. As in Java, bytes after a record are ignored. A path that is not UTF-8 decodes to one that no node can have.

Malformed bytes raise ``struct.error``, RemoteProtocolError, or RequestError with Apache's code. That is
MARSHALLING_ERROR, or BAD_ARGUMENTS for a null path in requests where Apache checks the path first.
"""

from struct import Struct
from typing import Final, NamedTuple

from quorate.common.fast_bytes import read_i32_be
from quorate.common.jute import LONG, Reader
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, PACKED_OPEN_ACL, Acl, AclEntry
from quorate.servers.zookeeper.protocol.constants import (
    CONTAINER,
    PERSISTENT_SEQUENTIAL_WITH_TTL,
    PERSISTENT_WITH_TTL,
    Code,
    Op,
)

NO_TTL: Final = -1

_MULTI_HEADER: Final = Struct(">i?i")
"""The MultiHeader: type, done, error."""
_BAD_ARGUMENTS: Final = int(Code.BAD_ARGUMENTS)
_MARSHALLING_ERROR: Final = int(Code.MARSHALLING_ERROR)
_OPEN_ACL_SIZE: Final = len(PACKED_OPEN_ACL)


class RequestError(Exception):
    """A request failed. ``code`` is the ``constants.Code`` for its reply."""

    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code


class MultiOp:
    """One operation of a multi: any kind of create, delete, setData or check.

    Fields that do not apply to ``op`` are unused.
    """

    __slots__ = ("acl", "data", "flags", "op", "path", "returns_stat", "ttl", "version")

    def __init__(
        self,
        op: int,
        path: str,
        version: int = -1,
        data: bytes | None = None,
        acl: Acl = OPEN_ACL,
        flags: int = 0,
        ttl: int = NO_TTL,
        returns_stat: bool = False,
    ) -> None:
        self.op = op
        self.returns_stat = returns_stat
        """True for a plain create whose result includes the node's Stat (create2)."""
        self.path = path
        self.version = version
        self.data = data
        self.acl = acl
        self.flags = flags
        self.ttl = ttl


def read_int(body: bytes, offset: int) -> int:
    try:
        return read_i32_be(body, offset)
    except IndexError:
        raise RequestError(Code.MARSHALLING_ERROR) from None


def read_path(body: bytes, offset: int, code_of_null: int = _MARSHALLING_ERROR) -> tuple[str, int]:
    """Return a path and the offset after it. Raises only RequestError."""
    size = read_int(body, offset)
    start = offset + 4
    if size < 0:
        raise RequestError(code_of_null if size == -1 else Code.MARSHALLING_ERROR)
    end = start + size
    if end > len(body):
        raise RequestError(Code.MARSHALLING_ERROR)
    raw = body[start:end]
    try:
        return raw.decode(), end
    except UnicodeDecodeError:
        return raw.decode("utf-8", "replace"), end


def read_data(body: bytes, offset: int) -> tuple[bytes | None, int]:
    """Return a node's data and the offset after it. The caller's next read checks that offset."""
    size = read_int(body, offset)
    start = offset + 4
    if size < 0:
        if size == -1:
            return None, start
        raise RequestError(Code.MARSHALLING_ERROR)
    end = start + size
    return body[start:end], end


def read_entries(body: bytes, offset: int) -> tuple[Acl, int]:
    """Decode a request's ``vector<ACL>``. It is not interned yet, so that most rejected ACLs retain no memory."""
    if body[offset : offset + _OPEN_ACL_SIZE] == PACKED_OPEN_ACL:
        return OPEN_ACL, offset + _OPEN_ACL_SIZE
    reader = Reader(body, offset)
    count = reader.count(12)
    entries: list[AclEntry] = []
    for _ in range(count):
        perms, scheme, id_ = reader.int32(), reader.string(), reader.string()
        if scheme == "world" and id_ is None:
            raise RequestError(Code.MARSHALLING_ERROR)
        # A null scheme or id becomes empty, which no scheme accepts.
        entries.append(AclEntry(perms, scheme or "", id_ or ""))
    return tuple(entries), reader.offset


def read_create(body: bytes, offset: int) -> tuple[str, bytes | None, Acl, int, int]:
    """Decode a CreateRequest: path, data, acl, flags, and the end offset."""
    path, offset = read_path(body, offset)
    data, offset = read_data(body, offset)
    acl, offset = read_entries(body, offset)
    return path, data, acl, read_int(body, offset), offset + 4


def read_delete(body: bytes, offset: int) -> tuple[str, int, int]:
    """Decode a DeleteRequest: path, version, and the end offset."""
    path, offset = read_path(body, offset)
    return path, read_int(body, offset), offset + 4


def read_set_data(body: bytes, offset: int) -> tuple[str, bytes | None, int, int]:
    """Decode a SetDataRequest: path, data, version, and the end offset."""
    path, offset = read_path(body, offset, _BAD_ARGUMENTS)
    data, offset = read_data(body, offset)
    return path, data, read_int(body, offset), offset + 4


def read_set_acl(body: bytes) -> tuple[str, Acl, int]:
    """Decode a SetACLRequest: path, acl, version."""
    path, offset = read_path(body, 0, Code.BAD_ARGUMENTS)
    acl, offset = read_entries(body, offset)
    return path, acl, read_int(body, offset)


def read_check(body: bytes, offset: int) -> tuple[str, int, int]:
    """Decode a CheckVersionRequest: path, version, and the end offset."""
    path, offset = read_path(body, offset, Code.BAD_ARGUMENTS)
    return path, read_int(body, offset), offset + 4


def read_ttl(body: bytes, offset: int) -> int:
    ttl: int = LONG.unpack_from(body, offset)[0]
    return ttl


class ReconfigRequest(NamedTuple):
    """The comma-separated lists of a reconfig, each None if absent, and the expected version, which is -1 for any."""

    joining: str | None
    leaving: str | None
    members: str | None
    version: int


def read_reconfig(body: bytes) -> ReconfigRequest:
    """Decode a ReconfigRequest. Raises RemoteProtocolError."""
    reader = Reader(body)
    lists = [reader.buffer() for _ in range(3)]
    joining, leaving, members = [None if data is None else data.decode(errors="replace") for data in lists]
    return ReconfigRequest(joining, leaving, members, reader.int64())


def read_multi(body: bytes) -> list[MultiOp]:
    """Decode a MultiOperationRecord of writes.

    As in Apache 3.8, the flags and not the type determine the kind of create: the container flag gives a container, and
    other flags give a plain create. TTL flags require the record that has a TTL.
    """
    parts: list[MultiOp] = []
    offset = 0
    while True:
        op, done, _ = _MULTI_HEADER.unpack_from(body, offset)
        if done:
            return parts
        offset += _MULTI_HEADER.size
        if op == Op.SET_DATA:
            path, data, version, offset = read_set_data(body, offset)
            parts.append(MultiOp(Op.SET_DATA, path, version, data))
        elif op == Op.CREATE or op == Op.CREATE2 or op == Op.CREATE_CONTAINER or op == Op.CREATE_TTL:
            path, data, acl, flags, offset = read_create(body, offset)
            ttl = NO_TTL
            if op == Op.CREATE_TTL:
                ttl = read_ttl(body, offset)
                offset += 8
            if flags == PERSISTENT_WITH_TTL or flags == PERSISTENT_SEQUENTIAL_WITH_TTL:
                if op != Op.CREATE_TTL:
                    raise RequestError(Code.MARSHALLING_ERROR)
                kind = Op.CREATE_TTL
            else:
                kind = Op.CREATE_CONTAINER if flags == CONTAINER else Op.CREATE
                ttl = NO_TTL
            parts.append(MultiOp(kind, path, -1, data, acl, flags, ttl, kind == Op.CREATE and op == Op.CREATE2))
        elif op == Op.CHECK:
            path, version, offset = read_check(body, offset)
            parts.append(MultiOp(Op.CHECK, path, version))
        elif op == Op.DELETE:
            path, version, offset = read_delete(body, offset)
            parts.append(MultiOp(Op.DELETE, path, version))
        else:
            raise RequestError(Code.MARSHALLING_ERROR)


def read_multi_read(body: bytes) -> list[tuple[int, str]]:
    """Decode a MultiOperationRecord of reads into (GET_DATA or GET_CHILDREN, path). Watch flags are ignored."""
    parts: list[tuple[int, str]] = []
    offset = 0
    while True:
        op, done, _ = _MULTI_HEADER.unpack_from(body, offset)
        if done:
            return parts
        if op != Op.GET_DATA and op != Op.GET_CHILDREN:
            raise RequestError(Code.MARSHALLING_ERROR)
        path, offset = read_path(body, offset + _MULTI_HEADER.size)
        if offset >= len(body):
            raise RequestError(Code.MARSHALLING_ERROR)
        offset += 1
        parts.append((op, path))
