"""Apache ZooKeeper's snapshot format: the stream after a SNAP packet, and the file ``snapshot.<zxid>``.

The stream holds the sessions, the numbered ACLs, and the nodes, and ends with the path ``/``. Each parent precedes its
children. (Apache writes depth-first, but no reader requires that.)

The file has a header, the stream, and a seal: the Adler-32 of all preceding bytes, and ``/``. Next come a zxid, a
digest and a second seal. Since 3.9, the last applied zxid and a third seal follow. Apache 3.8 also reads the newer
form, because it ignores the extra bytes.

Snapshots are fuzzy: transactions are applied while one is written. Replaying them from the snapshot's zxid makes the
tree exact again (see tree/data_tree.py).

Sources: SerializeUtils, DataTree.serialize, ReferenceCountedACLCache, FileSnap, SnapStream.
"""

import re
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final
from zlib import adler32, crc32

from quorate.common.jute import INT, LONG
from quorate.errors import CorruptionError, RemoteProtocolError
from quorate.servers.zookeeper.persistence.compression import GZIP, PLAIN, SNAPPY, decompress, has_magic
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Acl, AclEntry, intern_acl, pack_acl
from quorate.servers.zookeeper.tree.data_node import DataNode
from quorate.servers.zookeeper.tree.data_tree import DataTree
from quorate.servers.zookeeper.tree.digest import DIGEST_VERSION
from quorate.servers.zookeeper.tree.quota import limited_by

CHUNK_BYTES: Final = 64 * 1024
MAX_RECORD: Final = 64 << 20
"""The maximum size of a node's path or data, or of a string in an ACL, when reading."""

_SESSION: Final = Struct(">qi")
_NODE: Final = Struct(">qqqqqiiiqq")
"""The ACL's number and the StatPersisted: czxid mzxid ctime mtime version cversion aversion ephemeralOwner pzxid."""
_HEADER: Final = Struct(">4siq")
_MAGIC: Final = b"ZKSN"
_VERSION: Final = 2
_DATABASE: Final = -1
_SEAL: Final = Struct(">qi1s")
_DIGEST: Final = Struct(">qiQ")
_END: Final = INT.pack(1) + b"/"
SEAL_END: Final = _END
"""The last bytes of every complete file."""

_OPEN_KEY: Final = -1
"""The number that stands for the open ACL without a table entry."""
_DENY_ALL_ACL: Final[Acl] = intern_acl((AclEntry(0, "world", "anyone"),))
"""The ACL that denies everything.

It stands in for a node's ACL that is missing from the snapshot, until replay sets the real one.
"""

FUZZY: Final = (
    "the snapshot does not match its own digest, because the tree changed while it was written: writes from that time "
    "may be missing or incomplete"
)
"""The warning about a snapshot that is restored without the log that would make it exact."""

_NAME = re.compile(r"(?:.*/)?(?:installed\.[0-9a-f]+\.)?snapshot\.([0-9a-fA-F]{1,16})(\.gz|\.snappy)?\Z")


# ---- writing


def snapshot_stream(tree: DataTree, chunk_bytes: int = CHUNK_BYTES) -> Iterator[bytes]:
    """Return the stream in pieces of about ``chunk_bytes``. Transactions may be applied between pieces.

    The snapshot is as of ``tree.last_zxid`` at this call, not at the first piece. The ACLs precede the nodes, so an ACL
    that comes into use later has no number. Nodes that are created later are therefore omitted, and replay creates them
    again. If an existing node gets an ACL that has no number, the node is written with a deny-all ACL. Replay then sets
    its real ACL.
    """
    keys: dict[Acl, int] = {acl: number for number, acl in enumerate(tree.acls, 1)}
    sealed = keys.setdefault(_DENY_ALL_ACL, len(keys) + 1)
    head = [INT.pack(len(tree.sessions))]
    head += [_SESSION.pack(session, timeout) for session, timeout in sorted(tree.sessions.items())]
    head.append(INT.pack(len(keys)))
    for acl, number in keys.items():
        head += (LONG.pack(number), pack_acl(acl))
    return _stream(tree.nodes, list(tree.nodes), keys, sealed, b"".join(head), tree.last_zxid, chunk_bytes)


def _stream(
    nodes: dict[str, DataNode],
    paths: list[str],
    keys: dict[Acl, int],
    sealed: int,
    head: bytes,
    zxid: int,
    chunk_bytes: int,
) -> Iterator[bytes]:
    out = [head]
    size = len(head)
    pack_int = INT.pack
    pack = _NODE.pack
    for path in paths:
        node = nodes.get(path)
        if node is None or node.czxid > zxid:
            continue
        # The format stores the root's path as empty.
        raw = path.encode() if path != "/" else b""
        data = node.data
        acl = node.acl
        stat = pack(
            _OPEN_KEY if acl is OPEN_ACL else keys.get(acl, sealed),
            node.czxid,
            node.mzxid,
            node.ctime,
            node.mtime,
            node.version,
            node.cversion,
            node.aversion,
            node.owner,
            node.pzxid,
        )
        if data is None:
            out += (pack_int(len(raw)), raw, b"\xff\xff\xff\xff", stat)
            size += 76 + len(raw)
        else:
            out += (pack_int(len(raw)), raw, pack_int(len(data)), data, stat)
            size += 76 + len(raw) + len(data)
        if size >= chunk_bytes:
            yield b"".join(out)
            out = []
            size = 0
    out.append(_END)
    yield b"".join(out)


def size_of(tree: DataTree) -> int:
    """Return the approximate size of the tree's snapshot in bytes, without sessions and ACLs."""
    return tree.data_size + len(tree.nodes) * (_NODE.size + 2 * INT.size)


def snapshot_file(tree: DataTree, chunk_bytes: int = CHUNK_BYTES) -> Iterator[bytes]:
    """Return the file in pieces, as :func:`snapshot_stream` does. Name it after ``tree.last_zxid`` at this call."""
    return _file(tree, snapshot_stream(tree, chunk_bytes))


def _file(tree: DataTree, stream: Iterator[bytes]) -> Iterator[bytes]:
    piece = _HEADER.pack(_MAGIC, _VERSION, _DATABASE)
    check = adler32(piece)
    yield piece
    for piece in stream:
        check = adler32(piece, check)
        yield piece
    tail = _SEAL.pack(check, 1, b"/")
    # Record the digest of the tree as it is at the end of the write. Replay up to this zxid makes the fuzzy snapshot
    # exact, so the tree then has this digest.
    tail += _DIGEST.pack(tree.last_zxid, DIGEST_VERSION, tree.digest)
    tail += _SEAL.pack(adler32(tail, check), 1, b"/")
    tail += LONG.pack(tree.last_zxid)
    tail += _SEAL.pack(adler32(tail, check), 1, b"/")
    yield tail


# ---- reading


class MalformedSnapshotError(RemoteProtocolError):
    """The snapshot stream is invalid at ``offset``, counted from its start."""

    def __init__(self, offset: int, reason: str) -> None:
        super().__init__(f"snapshot stream: byte {offset}: {reason}")
        self.offset = offset
        self.reason = reason


# Parser states: the element that is expected next.
_SESSION_COUNT, _SESSIONS, _ACL_COUNT, _ACL_HEAD, _ACL_ENTRIES, _NODES = range(6)


class SnapshotParser:
    """Builds a tree from a stream that arrives in pieces of any size.

    Call ``feed`` until ``done``. ``leftover`` then holds the bytes after the stream, and ``tree`` is complete. Its
    ``last_zxid`` is 0, because the stream does not contain it. After a MalformedSnapshotError, the parser is unusable.
    Besides the tree, it buffers at most one incomplete record of at most ``max_record`` bytes.
    """

    __slots__ = (
        "_acl_key",
        "_acl_left",
        "_acls",
        "_buffered",
        "_consumed",
        "_entries",
        "_expected",
        "_left",
        "_limited",
        "_max",
        "_need",
        "_pieces",
        "_state",
        "done",
        "leftover",
        "tree",
    )

    def __init__(self, max_record: int = MAX_RECORD) -> None:
        self.done = False
        self.leftover = b""
        tree = self.tree = DataTree()
        tree.nodes.clear()
        tree.acls.clear()
        tree.digest = tree.data_size = 0
        self._max = max_record
        self._state = _SESSION_COUNT
        self._left = 0
        self._pieces: list[bytes] = []
        self._buffered = 0
        self._need = 4
        """The bytes needed for progress.

        Until they arrive, pieces are not joined, to avoid copying a long record often.
        """
        self._consumed = 0
        self._acls: dict[int, Acl] = {_OPEN_KEY: OPEN_ACL}
        self._acl_key = 0
        self._acl_left = 0
        self._entries: list[AclEntry] = []
        self._limited: list[str] = []

    def feed(self, data: bytes) -> None:
        """Parse the next piece. Raises MalformedSnapshotError."""
        if self.done:
            self.leftover += data
        else:
            self._advance(data)

    def _advance(self, data: bytes) -> None:
        self._pieces.append(data)
        self._buffered += len(data)
        if self._buffered < self._need:
            return
        buffer = data if len(self._pieces) == 1 else b"".join(self._pieces)
        position = 0 if self._state == _NODES else self._head(buffer)
        if self._state == _NODES:
            position = self._read_nodes(buffer, position)
        rest = buffer[position:]
        self._consumed += position
        if self.done:
            self.leftover = rest
            self._pieces = []
            self._finish()
        else:
            self._pieces = [rest] if rest else []
            self._buffered = len(rest)

    @property
    def position(self) -> int:
        """The number of bytes of the stream that have been consumed."""
        return self._consumed

    def _malformed(self, position: int, reason: str) -> MalformedSnapshotError:
        return MalformedSnapshotError(self._consumed + position, reason)

    def _head(self, buffer: bytes) -> int:
        """Read the sessions and ACLs that are complete in ``buffer``. Return the position after them."""
        end = len(buffer)
        position = 0
        while True:
            state = self._state
            size = 12 if state == _SESSIONS or state == _ACL_HEAD else 4
            self._need = size
            if end - position < size:
                return position
            if state == _SESSION_COUNT:
                self._left = self._count(buffer, position, "sessions")
                self._state = _SESSIONS if self._left else _ACL_COUNT
            elif state == _SESSIONS:
                session, timeout = _SESSION.unpack_from(buffer, position)
                self.tree.sessions[session] = timeout
                self._left -= 1
                if not self._left:
                    self._state = _ACL_COUNT
            elif state == _ACL_COUNT:
                self._left = self._count(buffer, position, "ACLs")
                self._state = _ACL_HEAD if self._left else _NODES
            elif state == _ACL_HEAD:
                self._acl_key = LONG.unpack_from(buffer, position)[0]
                self._acl_left = self._count(buffer, position + 8, "entries of an ACL")
                self._state = _ACL_ENTRIES
                self._end_of_acl()
            elif state == _ACL_ENTRIES:
                entry_end = self._acl_entry(buffer, position)
                if entry_end < 0:
                    self._need = -entry_end
                    return position
                self._acl_left -= 1
                self._end_of_acl()
                position = entry_end
                continue
            else:
                return position
            position += size

    def _count(self, buffer: bytes, position: int, what: str) -> int:
        count: int = INT.unpack_from(buffer, position)[0]
        if count < 0:
            raise self._malformed(position, f"{count} {what}")
        return count

    def _end_of_acl(self) -> None:
        if not self._acl_left:
            self._acls[self._acl_key] = intern_acl(tuple(self._entries))
            self._entries.clear()
            self._left -= 1
            self._state = _ACL_HEAD if self._left else _NODES

    def _acl_entry(self, buffer: bytes, position: int) -> int:
        """Read one ACL entry, and return its end offset.

        If the entry is incomplete, return ``-n``, where ``n`` is the number of bytes needed, counted from ``position``.
        """
        fields: list[str] = []
        at = position + 4
        for _ in range(2):
            if len(buffer) < at + 4:
                return position - at - 4
            size: int = INT.unpack_from(buffer, at)[0]
            if not -1 <= size <= self._max:
                raise self._malformed(at, f"a string of {size} bytes, expected at most {self._max}")
            start = at + 4
            at = start + max(size, 0)
            if len(buffer) < at:
                return position - at
            try:
                fields.append(buffer[start:at].decode())
            except UnicodeDecodeError:
                raise self._malformed(start, "a string that is not UTF-8") from None
        self._entries.append(AclEntry(INT.unpack_from(buffer, position)[0], *fields))
        return at

    def _read_nodes(self, buffer: bytes, position: int) -> int:
        """Read the complete nodes. Return the start of the first incomplete one, or the end of the stream."""
        tree = self.tree
        nodes = tree.nodes
        acls = self._acls
        acl_counts = tree.acls
        limit = self._max
        end = len(buffer)
        unpack_int = INT.unpack_from
        unpack = _NODE.unpack_from
        new = DataNode.__new__
        digest = tree.digest
        data_size = tree.data_size
        last_prefix = ""
        siblings: set[str] | None = None
        while True:
            if end - position < 5:
                self._need = 5
                break
            size: int = unpack_int(buffer, position)[0]
            if not 0 <= size <= limit:
                raise self._malformed(position, f"a path of {size} bytes, expected at most {limit}")
            start = position + 4
            data_at = start + size
            if size == 1 and buffer[start] == 0x2F:
                if not nodes:
                    raise self._malformed(position, "the stream ends before the root")
                self.done = True
                position = data_at
                break
            if end - data_at < 4:
                self._need = size + 8
                break
            data_length: int = unpack_int(buffer, data_at)[0]
            data_start = data_at + 4
            if data_length >= 0:
                stat_at = data_start + data_length
                if data_length > limit:
                    raise self._malformed(data_at, f"data of {data_length} bytes, expected at most {limit}")
            elif data_length == -1:
                stat_at = data_start
            else:
                raise self._malformed(data_at, f"data of {data_length} bytes")
            next_position = stat_at + 68
            if next_position > end:
                self._need = next_position - position
                break
            raw = buffer[start:data_at]
            try:
                path = raw.decode()
            except UnicodeDecodeError:
                raise self._malformed(start, "a path that is not UTF-8") from None
            (key, czxid, mzxid, ctime, mtime, version, cversion, aversion, owner, pzxid) = unpack(buffer, stat_at)
            data = buffer[data_start:stat_at] if data_length >= 0 else None
            node = new(DataNode)
            node.data = data
            node.owner = owner
            node.czxid = czxid
            # Equal numbers share one object to save memory: in a large tree, few nodes have ever changed.
            node.mzxid = czxid if mzxid == czxid else mzxid
            node.pzxid = czxid if pzxid == czxid else pzxid
            node.ctime = ctime
            node.mtime = ctime if mtime == ctime else mtime
            node.version = version
            node.cversion = cversion
            node.aversion = aversion
            node.children = None
            node.packed_stat = None
            acl = acls.get(key)
            if acl is None:
                # Apache's fuzzy snapshots have such nodes. Replay sets their ACL.
                acl = _DENY_ALL_ACL
            node.acl = acl
            if acl is not OPEN_ACL:
                acl_counts[acl] = acl_counts.get(acl, 0) + 1
            if size:
                prefix, slash, name = path.rpartition("/")
                if prefix != last_prefix or siblings is None:
                    parent = nodes.get(prefix or "/")
                    if parent is None or not slash:
                        raise self._malformed(start, f"node {path!r} comes before its parent")
                    if parent.children is None:
                        parent.children = set()
                    siblings = parent.children
                    last_prefix = prefix
                if not name or path in nodes:
                    raise self._malformed(start, f"node {path!r} is a duplicate or has no name")
                siblings.add(name)
                if owner:
                    tree.own(path, owner)
            elif nodes:
                raise self._malformed(start, "a second root")
            else:
                path = "/"
            nodes[path] = node
            data_size += len(path) + stat_at - data_start
            if path.startswith("/zookeeper/"):
                node.digest = 0
                if limited_by(path) is not None:
                    self._limited.append(path)
            else:
                # This is the order of digest.py: pzxid is third, and the ACL's number is omitted.
                node.digest = share = crc32(
                    b"".join(
                        (
                            raw,
                            data or b"",
                            buffer[stat_at + 8 : stat_at + 24],
                            buffer[stat_at + 60 : next_position],
                            buffer[stat_at + 24 : stat_at + 60],
                        )
                    )
                )
                digest += share
            position = next_position
        tree.digest = digest
        tree.data_size = data_size
        return position

    def _finish(self) -> None:
        tree = self.tree
        for path in self._limited:
            subject = limited_by(path)
            assert subject is not None, "only quota limit nodes are recorded"
            tree.limited.add(subject)
            tree.measure_quota(subject)


class IncompleteSnapshotError(CorruptionError):
    """The file was not written completely: it is empty, or ends within the tree without a seal.

    Apache's servers write under the final name, so a killed server leaves such a file. A flipped bit cannot cause this
    error.
    """


def load_snapshot_file(data: bytes | Iterable[bytes], name: str) -> DataTree:
    """Load a snapshot file, given as bytes or in pieces. Its ``name`` gives the zxid and the compression.

    The result's ``snapshot_digest`` is the digest recorded in the file. Raises IncompleteSnapshotError for an
    unfinished file, and CorruptionError, with the offset in the decompressed contents, for any other damage.
    """
    match = _NAME.match(name)
    if match is None:
        raise CorruptionError(name, 0, "the name of a snapshot is snapshot.<zxid>, with .gz or .snappy if compressed")
    pieces = decompress(iter((data,)) if isinstance(data, bytes) else iter(data), match[2] or PLAIN, name)
    return _load(pieces, name, int(match[1], 16))[0]


def load_unnamed_snapshot(data: bytes, shown: str) -> DataTree:
    """Load a snapshot file that has no name, such as a download from the admin server.

    The zxid and the compression are derived from the contents. ``shown`` names the file in messages. Raises
    CorruptionError.
    """
    compression = next((extension for extension in (GZIP, SNAPPY) if has_magic(data, extension)), PLAIN)
    pieces = (data[at : at + CHUNK_BYTES] for at in range(0, len(data), CHUNK_BYTES))
    tree, recorded = _load(decompress(pieces, compression, shown), shown, 0)
    # Releases before 3.9 do not record the zxid.
    tree.last_zxid = max(recorded, max(max(node.mzxid, node.pzxid) for node in tree.nodes.values()))
    return tree


def is_fuzzy(tree: DataTree) -> bool:
    """Return whether a tree that was just loaded differs from the digest in its file, if the file has one."""
    zxid, digest = tree.snapshot_digest or (0, 0)
    return zxid > 0 and digest != tree.digest


def _load(pieces: Iterator[bytes], name: str, zxid: int) -> tuple[DataTree, int]:
    """Return the tree as of ``zxid`` from a file's decompressed contents, and the zxid recorded there, or 0."""
    parser = SnapshotParser()
    check = 1
    header = end = b""
    for piece in pieces:
        end = piece[-len(SEAL_END) :] if len(piece) >= len(SEAL_END) else (end + piece)[-len(SEAL_END) :]
        if len(header) < _HEADER.size:
            header += piece
            if len(header) < _HEADER.size:
                continue
            piece = header[_HEADER.size :]
            header = header[: _HEADER.size]
            magic, version, _ = _HEADER.unpack(header)
            if not magic.strip(b"\0"):
                raise IncompleteSnapshotError(name, 0, "the header contains only zeros")
            if magic != _MAGIC or version != _VERSION:
                raise CorruptionError(
                    name, 0, f"header {magic!r} version {version}, expected {_MAGIC!r} version {_VERSION}"
                )
            check = adler32(header)
        try:
            parser.feed(piece)
        except MalformedSnapshotError as malformed:
            raise CorruptionError(name, _HEADER.size + malformed.offset, malformed.reason) from None
        if parser.done:
            check = adler32(piece[: len(piece) - len(parser.leftover)], check)
            break
        check = adler32(piece, check)
    if not parser.done:
        damage = CorruptionError if end == SEAL_END else IncompleteSnapshotError
        raise damage(name, len(header) + parser.position, "the file ends within the tree")
    tree = parser.tree
    tree.last_zxid = zxid
    return tree, _read_tail(tree, parser.leftover, pieces, check, name, _HEADER.size + parser.position)


def _read_tail(tree: DataTree, tail: bytes, pieces: Iterator[bytes], check: int, name: str, offset: int) -> int:
    """Verify the data after the stream, at ``offset`` in the file, and return the last zxid that it records, or 0.

    ``check`` is the checksum of all earlier bytes.
    """
    seal, longest = _SEAL.size, 3 * _SEAL.size + _DIGEST.size + LONG.size
    while len(tail) <= longest:
        piece = next(pieces, None)
        if piece is None:
            break
        tail += piece
    with_digest = len(tail) in (2 * seal + _DIGEST.size, longest)
    ends = [seal]
    if with_digest:
        ends.append(ends[-1] + _DIGEST.size + seal)
    with_zxid = len(tail) in (2 * seal + LONG.size, longest)
    if with_zxid:
        ends.append(ends[-1] + LONG.size + seal)
    if len(tail) != ends[-1]:
        raise CorruptionError(name, offset, f"{min(len(tail), longest + 1)} bytes after the tree are not valid seals")
    for end in ends:
        value, size, slash = _SEAL.unpack_from(tail, end - seal)
        expected = adler32(tail[: end - seal], check)
        if value != expected or size != 1 or slash != b"/":
            raise CorruptionError(
                name,
                offset + end - seal,
                f"the stored checksum is {value:#x}, but the computed checksum is {expected:#x}",
            )
    last = 0
    if with_zxid:
        at = len(tail) - seal - LONG.size
        last = LONG.unpack_from(tail, at)[0]
        if last < tree.last_zxid:
            raise CorruptionError(
                name, offset + at, f"it holds the state as of zxid {last:#x}, but its name says {tree.last_zxid:#x}"
            )
    if with_digest:
        zxid, version, digest = _DIGEST.unpack_from(tail, seal)
        if version == DIGEST_VERSION and zxid >= tree.last_zxid:
            # A digest from before the snapshot's zxid is ignored, because replay never passes the zxid of that digest.
            tree.snapshot_digest = (zxid, digest)
    return last
