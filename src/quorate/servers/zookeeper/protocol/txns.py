"""Transactions, as they are proposed, logged and applied (zookeeper.jute, module txn).

A transaction has a 32-byte header, a body that depends on its type, and the digest of the resulting tree, which old
logs lack. The body of a multi holds the type and body of each part.
"""

from struct import Struct
from typing import Final

from quorate.common.fast_bytes import BytesWriter, read_i32_be, read_i64_be, write_i32_be, write_i64_be
from quorate.common.jute import Reader
from quorate.common.mypyc import mypyc_attr
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, PACKED_OPEN_ACL, Acl, pack_acl, read_acl
from quorate.servers.zookeeper.protocol.constants import Op
from quorate.servers.zookeeper.protocol.paths import valid_path

HEADER: Final = Struct(">qiqqi")
"""The TxnHeader: clientId, cxid, zxid, time (ms), type."""
_HEADER_SIZE: Final = 32
_TIME_AT: Final = 20
_DIGEST_SIZE: Final = 12
"""The size of a TxnDigest: i32 digest version, u64 tree digest."""
_DIGESTS: Final = 1 << 64
DIGEST_VERSION: Final = 2

# Plain ints, because looking up an enum member costs more than the comparison.
_CREATE_CONTAINER: Final = int(Op.CREATE_CONTAINER)
_CREATE_TTL: Final = int(Op.CREATE_TTL)
_DELETE: Final = int(Op.DELETE)
_SET_DATA: Final = int(Op.SET_DATA)
_USUAL: Final = frozenset(map(int, (Op.CREATE, Op.CREATE2, Op.DELETE, Op.SET_DATA)))
_FIRST_FIELD: Final = _HEADER_SIZE + 4
"""The offset of the path, after its length."""
_OPEN_CREATE_END: Final = len(PACKED_OPEN_ACL) + 5
"""The bytes after the data of a create with the open ACL: the ACL, the ephemeral flag and the parent's cversion."""


@mypyc_attr(acyclic=True)
class Create:
    """The creation of a node. ``op`` is CREATE, CREATE2, CREATE_CONTAINER or CREATE_TTL."""

    __slots__ = ("acl", "data", "ephemeral", "op", "parent_cversion", "path", "ttl")

    def __init__(
        self, op: int, path: str, data: bytes | None, acl: Acl, ephemeral: bool, parent_cversion: int, ttl: int = 0
    ) -> None:
        self.op = op
        self.path = path
        self.data = data
        self.acl = acl
        self.ephemeral = ephemeral
        self.parent_cversion = parent_cversion
        self.ttl = ttl

    def write(self, out: BytesWriter) -> None:
        write_buffer(out, self.path.encode())
        write_buffer(out, self.data)
        out.write(pack_acl(self.acl))
        if self.op != _CREATE_TTL and self.op != _CREATE_CONTAINER:
            out.append(1 if self.ephemeral else 0)
        write_i32_be(out, self.parent_cversion)
        if self.op == _CREATE_TTL:
            write_i64_be(out, self.ttl)


@mypyc_attr(acyclic=True)
class Delete:
    """The deletion of a node. ``op`` is DELETE or DELETE_CONTAINER."""

    __slots__ = ("op", "path")

    def __init__(self, op: int, path: str) -> None:
        self.op = op
        self.path = path

    def write(self, out: BytesWriter) -> None:
        write_buffer(out, self.path.encode())


@mypyc_attr(acyclic=True)
class SetData:
    """A change of a node's data, with the new ``version``. ``op`` is SET_DATA, or RECONFIG for the config node."""

    __slots__ = ("data", "op", "path", "version")

    def __init__(self, path: str, data: bytes | None, version: int, op: int = _SET_DATA) -> None:
        self.op = op
        self.path = path
        self.data = data
        self.version = version

    def write(self, out: BytesWriter) -> None:
        write_buffer(out, self.path.encode())
        write_buffer(out, self.data)
        write_i32_be(out, self.version)


class SetAcl:
    """A change of a node's ACL. ``version`` is the new aversion."""

    __slots__ = ("acl", "path", "version")
    op = Op.SET_ACL

    def __init__(self, path: str, acl: Acl, version: int) -> None:
        self.path = path
        self.acl = acl
        self.version = version

    def write(self, out: BytesWriter) -> None:
        write_buffer(out, self.path.encode())
        out.write(pack_acl(self.acl))
        write_i32_be(out, self.version)


class Check:
    """A version check in a multi, which changes nothing."""

    __slots__ = ("path", "version")
    op = Op.CHECK

    def __init__(self, path: str, version: int) -> None:
        self.path = path
        self.version = version

    def write(self, out: BytesWriter) -> None:
        write_buffer(out, self.path.encode())
        write_i32_be(out, self.version)


class CreateSession:
    """The creation of a session. ``timeout`` is in milliseconds."""

    __slots__ = ("timeout",)
    op = Op.CREATE_SESSION

    def __init__(self, timeout: int) -> None:
        self.timeout = timeout

    def write(self, out: BytesWriter) -> None:
        write_i32_be(out, self.timeout)


class CloseSession:
    """The end of a session. ``paths`` are its ephemeral nodes, or None in logs from before 3.6."""

    __slots__ = ("paths",)
    op = Op.CLOSE_SESSION

    def __init__(self, paths: list[str] | None) -> None:
        self.paths = paths

    def write(self, out: BytesWriter) -> None:
        if self.paths is not None:
            write_i32_be(out, len(self.paths))
            for path in self.paths:
                write_buffer(out, path.encode())


class Error:
    """A request that failed with ``code``. A failure also consumes a zxid."""

    __slots__ = ("code",)
    op = Op.ERROR

    def __init__(self, code: int) -> None:
        self.code = code

    def write(self, out: BytesWriter) -> None:
        write_i32_be(out, self.code)


class Multi:
    """An atomic group of operations. In a failed multi, every part is an Error."""

    __slots__ = ("parts",)
    op = Op.MULTI

    def __init__(self, parts: list[Record]) -> None:
        self.parts = parts

    def write(self, out: BytesWriter) -> None:
        write_i32_be(out, len(self.parts))
        for part in self.parts:
            write_i32_be(out, part.op)
            write_buffer(out, pack_record(part))


Record = Create | Delete | SetData | SetAcl | Check | CreateSession | CloseSession | Error | Multi


def pack_record(record: Record) -> bytes:
    """Encode the body of a transaction or of a part of a multi."""
    out = BytesWriter()
    record.write(out)
    return out.getvalue()


@mypyc_attr(acyclic=True)
class Txn:
    """One transaction. ``digest`` is the digest of the resulting tree, or None if the transaction has none."""

    __slots__ = ("cxid", "digest", "record", "session", "time", "zxid")

    def __init__(
        self, session: int, cxid: int, zxid: int, time: int, record: Record, digest: int | None = None
    ) -> None:
        self.session = session
        self.cxid = cxid
        self.zxid = zxid
        self.time = time
        self.record = record
        self.digest = digest

    def pack(self) -> bytes:
        record, digest = self.record, self.digest
        out = BytesWriter()
        write_i64_be(out, self.session)
        write_i32_be(out, self.cxid)
        write_i64_be(out, self.zxid)
        write_i64_be(out, self.time)
        write_i32_be(out, record.op)
        record.write(out)
        if digest is not None:
            write_i32_be(out, DIGEST_VERSION)
            write_i64_be(out, digest - _DIGESTS if digest >> 63 else digest)
        return out.getvalue()


def created_ms(data: bytes) -> int:
    """Return the leader's wall-clock time in ms at which it created the transaction, or 0 if ``data`` is too short."""
    return read_i64_be(data, _TIME_AT) if len(data) >= _HEADER_SIZE else 0


def reconfig_data(data: bytes) -> bytes | None:
    """Return the new member list if ``data`` is a reconfig transaction, else None. Raises RemoteProtocolError."""
    if len(data) < _HEADER_SIZE or read_i32_be(data, 28) != Op.RECONFIG:
        return None
    record = unpack_txn(data).record
    assert isinstance(record, SetData)
    return record.data or b""


def unpack_txn(data: bytes) -> Txn:
    """Decode a transaction. Raises RemoteProtocolError if it is malformed."""
    if len(data) < _HEADER_SIZE:
        raise RemoteProtocolError(f"transaction of {len(data)} bytes is shorter than its header")
    session: int = read_i64_be(data, 0)
    cxid: int = read_i32_be(data, 8)
    zxid: int = read_i64_be(data, 12)
    time: int = read_i64_be(data, _TIME_AT)
    op: int = read_i32_be(data, 28)
    if op in _USUAL:
        usual = _unpack_usual(data, op)
        if usual is not None:
            return Txn(session, cxid, zxid, time, usual[0], usual[1])
    reader = Reader(data, _HEADER_SIZE)
    record = _read_record(op, reader)
    digest: int | None = None
    if reader.remaining() >= _DIGEST_SIZE and reader.int32() == DIGEST_VERSION:
        digest = _read_digest(data, reader.offset)
    return Txn(session, cxid, zxid, time, record, digest)


def unpack_proposed(data: bytes) -> Txn:
    """Decode a leader's proposal. Raises RemoteProtocolError if it is malformed or no valid request could cause it."""
    txn = unpack_txn(data)
    record = txn.record
    if type(record) is Create:
        _check_path(record.path)
    elif type(record) is Multi:
        for part in record.parts:
            if type(part) is Create:
                _check_path(part.path)
            elif type(part) is CreateSession or type(part) is CloseSession:
                raise RemoteProtocolError("a multi opens or closes a session, expected operations on nodes")
            elif part.op == Op.RECONFIG:
                raise RemoteProtocolError("a multi holds a reconfig, expected operations on nodes")
    return txn


def _read_digest(data: bytes, offset: int) -> int:
    digest: int = read_i64_be(data, offset)
    return digest + _DIGESTS if digest < 0 else digest


def _check_path(path: str) -> None:
    if not valid_path(path):
        raise RemoteProtocolError(f"a node is created at {path[:100]!r}, expected a valid path")


def _unpack_usual(data: bytes, op: int) -> tuple[Record, int] | None:
    """Decode the record and digest of the most common transactions without a Reader. Return None for others."""
    record_end = len(data) - _DIGEST_SIZE
    if record_end < _FIRST_FIELD:
        return None
    path_size: int = read_i32_be(data, _HEADER_SIZE)
    path_end = _FIRST_FIELD + path_size
    digest = _read_digest(data, record_end + 4)
    if read_i32_be(data, record_end) != DIGEST_VERSION or not _FIRST_FIELD <= path_end <= record_end:
        return None
    try:
        path = data[_FIRST_FIELD:path_end].decode()
    except UnicodeDecodeError:
        return None
    if op == _DELETE:
        return (Delete(op, path), digest) if path_end == record_end else None
    start = path_end + 4
    data_size: int = read_i32_be(data, path_end)
    end = start + data_size
    if data_size < 0:
        return None
    if op == _SET_DATA:
        if end + 4 != record_end:
            return None
        return SetData(path, data[start:end], read_i32_be(data, end)), digest
    if end + _OPEN_CREATE_END != record_end or data[end : record_end - 5] != PACKED_OPEN_ACL:
        return None
    ephemeral, cversion = data[record_end - 5] != 0, read_i32_be(data, record_end - 4)
    return Create(op, path, data[start:end], OPEN_ACL, ephemeral, cversion), digest


def _read_record(op: int, reader: Reader) -> Record:
    if op == Op.SET_DATA or op == Op.RECONFIG:
        return SetData(reader.text(), reader.buffer(), reader.int32(), op)
    if op == Op.CREATE or op == Op.CREATE2:
        path, data, acl, ephemeral = reader.text(), reader.buffer(), read_acl(reader), reader.boolean()
        # The CreateTxnV0 of old logs ends here. With -1, the tree computes the cversion itself.
        parent_cversion = reader.int32() if reader.remaining() >= 4 else -1
        return Create(op, path, data, acl, ephemeral, parent_cversion)
    if op == Op.CREATE_CONTAINER:
        return Create(op, reader.text(), reader.buffer(), read_acl(reader), False, reader.int32())
    if op == Op.CREATE_TTL:
        return Create(op, reader.text(), reader.buffer(), read_acl(reader), False, reader.int32(), reader.int64())
    if op == Op.DELETE or op == Op.DELETE_CONTAINER:
        return Delete(op, reader.text())
    if op == Op.SET_ACL:
        return SetAcl(reader.text(), read_acl(reader), reader.int32())
    if op == Op.CHECK:
        return Check(reader.text(), reader.int32())
    if op == Op.CREATE_SESSION:
        return CreateSession(reader.int32())
    if op == Op.CLOSE_SESSION:
        if reader.remaining() < 4:
            return CloseSession(None)
        return CloseSession([reader.text() for _ in range(reader.count(4))])
    if op == Op.ERROR:
        return Error(reader.int32())
    if op == Op.MULTI:
        return Multi([_read_part(reader) for _ in range(reader.count(8))])
    raise RemoteProtocolError(f"transaction type {op} is unknown")


def _read_part(reader: Reader) -> Record:
    op = reader.int32()
    body = Reader(reader.buffer() or b"")
    if op == Op.MULTI:
        raise RemoteProtocolError("a multi inside a multi")
    return _read_record(op, body)


def write_buffer(out: BytesWriter, data: bytes | None) -> None:
    """Append a Jute buffer. This is not in ``common.jute``, because the client imports that module without librt."""
    if data is None:
        write_i32_be(out, -1)
    else:
        write_i32_be(out, len(data))
        out.write(data)
