"""The requests that a member serves from its own tree, and the watches that they set (FinalRequestProcessor.java).

Each function in :data:`READS` takes the tree, the request's body without its header, and the client. It returns the
body of the reply, or None for NO_NODE, which is too frequent for an exception. For other errors it raises RequestError;
as in Apache, a malformed body gives MARSHALLING_ERROR. Bytes after a record are ignored.

Lists of names and paths are sorted, so equal trees give equal replies on every member and in every run. Apache returns
them in hash order, on which clients cannot rely. If ``RequestSettings.safeguards`` is off, Quorate uses hash order too,
so that a test fails if its client does not sort them.
"""

import struct
from collections.abc import Callable
from struct import Struct
from typing import Final, Protocol

from quorate.common.fast_bytes import read_i32_be
from quorate.common.java_hashes import hash_map_order, java_hash
from quorate.common.jute import INT, Reader, pack_string
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Acl, pack_acl
from quorate.servers.zookeeper.protocol.constants import ADMIN, READ, Code, Event, Op, WatcherType
from quorate.servers.zookeeper.protocol.requests import RequestError, read_int, read_multi_read, read_path
from quorate.servers.zookeeper.server.auth import mask_acl, user_name
from quorate.servers.zookeeper.tree.data_node import DataNode
from quorate.servers.zookeeper.tree.data_tree import DataTree
from quorate.servers.zookeeper.tree.permissions import permitted
from quorate.servers.zookeeper.tree.watches import NO_ZXID, Watcher, event_frame, may_watch

_pack_int: Final = INT.pack
_RESULT: Final = Struct(">i?i")
"""The MultiHeader: type, done, error."""
_WATCHER_TYPES = frozenset(WatcherType)
_TRIMMED = "".join(map(chr, range(0x21)))
"""The characters that Java's String.trim removes."""
PERSISTENT_MODE: Final = 0
RECURSIVE_MODE: Final = 1
_CACHED_CHILDREN_MIN: Final = 8
"""The minimum length of a cached list of children. Shorter lists are cheap to encode, and not worth the memory."""
_CHILDREN_CAPACITY: Final = 8
"""The initial capacity of the set in Apache's ``DataNode``."""
_END_OF_RESULTS = _RESULT.pack(-1, True, -1)


class ReadClient(Watcher, Protocol):
    """The client that reads, and that receives the events of its watches."""

    settings: RequestSettings


Read = Callable[[DataTree, bytes, ReadClient], bytes | None]


# ---- decoding and checks


def _path_and_watch(body: bytes) -> tuple[str, bool]:
    """Decode a path and a watch flag. This is the slow path."""
    path, end = read_path(body, 0)
    if end >= len(body):
        raise RequestError(Code.MARSHALLING_ERROR)
    return path, body[end] != 0


def _path(body: bytes) -> str:
    return read_path(body, 0)[0]


def _path_and_number(body: bytes) -> tuple[str, int]:
    path, end = read_path(body, 0)
    return path, read_int(body, end)


def _node(tree: DataTree, path: str) -> DataNode | None:
    # In Apache's tree, the empty path is the root.
    return tree.nodes.get(path or "/")


def _require(acl: Acl, perm: int, client: ReadClient) -> None:
    if not permitted(acl, perm, client.identities) and not client.skip_acl:
        raise RequestError(Code.NO_AUTH)


def _readable(tree: DataTree, path: str, client: ReadClient) -> DataNode | None:
    node = _node(tree, path)
    if node is not None and node.acl is not OPEN_ACL:
        _require(node.acl, READ, client)
    return node


# ---- one node


def _get_data(tree: DataTree, body: bytes, client: ReadClient) -> bytes | None:
    size = len(body) - 5
    if size >= 0 and read_i32_be(body, 0) == size:
        try:
            path = body[4:-1].decode()
        except UnicodeDecodeError:
            return None
        watch = body[-1] != 0
    else:
        path, watch = _path_and_watch(body)
    node = tree.nodes.get(path)
    if node is None:
        if path:
            return None
        node = tree.nodes["/"]
    if node.acl is not OPEN_ACL:
        _require(node.acl, READ, client)
    if watch:
        tree.watches.add_data(path, client)
    data = node.data
    stat = node.packed_stat
    if stat is None:
        stat = node.stat()
    if data is None:
        return b"\xff\xff\xff\xff" + stat
    return b"".join((_pack_int(len(data)), data, stat))


def _exists(tree: DataTree, body: bytes, client: ReadClient) -> bytes | None:
    size = len(body) - 5
    if size >= 0 and read_i32_be(body, 0) == size:
        try:
            path = body[4:-1].decode()
        except UnicodeDecodeError:
            path = body[4:-1].decode("utf-8", "replace")
        watch = body[-1] != 0
    else:
        path, watch = _path_and_watch(body)
    node = tree.nodes.get(path)
    if node is None:
        if path:
            if "\0" in path:
                raise RequestError(Code.BAD_ARGUMENTS)
            if watch:
                tree.watches.add_data(path, client)
            return None
        node = tree.nodes["/"]
    if node.acl is not OPEN_ACL:
        _require(node.acl, READ, client)
    if watch:
        tree.watches.add_data(path, client)
    stat = node.packed_stat
    return node.stat() if stat is None else stat


def _get_acl(tree: DataTree, body: bytes, client: ReadClient) -> bytes | None:
    node = _node(tree, _path(body))
    if node is None:
        return None
    acl = node.acl
    if acl is not OPEN_ACL and not client.skip_acl:
        _require(acl, READ | ADMIN, client)
        if not permitted(acl, ADMIN, client.identities):
            acl = mask_acl(acl)
    return pack_acl(acl) + node.stat()


# ---- children


def _pack_strings(strings: list[str]) -> bytes:
    parts = [_pack_int(len(strings))]
    for string in strings:
        raw = string.encode()
        parts.append(_pack_int(len(raw)))
        parts.append(raw)
    return b"".join(parts)


def _children(tree: DataTree, node: DataNode, client: ReadClient) -> bytes:
    children = node.children
    if not children:
        return b"\0\0\0\0"
    listing = tree.listings.get(node)
    if listing is None:
        names = sorted(children)
        if not client.settings.safeguards:
            names = hash_map_order(names, java_hash, capacity=_CHILDREN_CAPACITY)
        listing = _pack_strings(names)
        if len(children) >= _CACHED_CHILDREN_MIN:
            tree.listings[node] = listing
    return listing


def _listed(tree: DataTree, body: bytes, client: ReadClient) -> DataNode | None:
    path, watch = _path_and_watch(body)
    node = _readable(tree, path, client)
    if watch and node is not None:
        tree.watches.add_child(path, client)
    return node


def _get_children(tree: DataTree, body: bytes, client: ReadClient) -> bytes | None:
    node = _listed(tree, body, client)
    return None if node is None else _children(tree, node, client)


def _get_children2(tree: DataTree, body: bytes, client: ReadClient) -> bytes | None:
    node = _listed(tree, body, client)
    return None if node is None else _children(tree, node, client) + node.stat()


def _get_all_children_number(tree: DataTree, body: bytes, client: ReadClient) -> bytes | None:
    path = _path(body)
    node = _readable(tree, path, client)
    if node is None:
        return None
    nodes = tree.nodes
    if node is nodes["/"]:
        # For the empty path, Apache also counts the root.
        return _pack_int(len(nodes) - (1 if path else 0))
    count = 0
    inner: list[tuple[str, DataNode]] = [(path, node)]
    while inner:
        path, node = inner.pop()
        if node.children:
            count += len(node.children)
            for name in node.children:
                below = f"{path}/{name}"
                child = nodes[below]
                if child.children:
                    inner.append((below, child))
    return _pack_int(count)


def _get_ephemerals(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    try:
        prefix = Reader(body).string() or ""
    except RemoteProtocolError:
        raise RequestError(Code.MARSHALLING_ERROR) from None
    paths = sorted(tree.ephemerals.get(client.session, ()))
    if not client.settings.safeguards:
        paths = hash_map_order(paths, java_hash, copied=True)
    if prefix.strip(_TRIMMED) in ("", "/"):
        return _pack_strings(paths)
    return _pack_strings([path for path in paths if path.startswith(prefix)])


# ---- watches


def _add_watch(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    path, mode = _path_and_number(body)
    if mode == PERSISTENT_MODE:
        tree.watches.add_persistent(path, client)
    elif mode == RECURSIVE_MODE:
        tree.watches.add_recursive(path, client)
    else:
        raise RequestError(Code.MARSHALLING_ERROR)
    return b"\0\0\0\0"


def _check_watches(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    path, kind = _path_and_number(body)
    if kind not in _WATCHER_TYPES:
        raise RequestError(Code.MARSHALLING_ERROR)
    if not tree.watches.contains(path, kind, client):
        raise RequestError(Code.NO_WATCHER)
    return b""


def _remove_watches(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    path, kind = _path_and_number(body)
    if kind not in _WATCHER_TYPES:
        raise RequestError(Code.MARSHALLING_ERROR)
    if not tree.watches.remove(path, kind, client):
        raise RequestError(Code.NO_WATCHER)
    return b""


def _path_list(reader: Reader) -> list[str]:
    """Decode a ``vector<ustring>``. Neither the vector nor its strings may be null."""
    if reader.remaining() >= 4 and read_int(reader.data, reader.offset) == -1:
        raise RequestError(Code.MARSHALLING_ERROR)
    paths: list[str] = []
    for _ in range(reader.count(4)):
        path = reader.string()
        if path is None:
            raise RequestError(Code.MARSHALLING_ERROR)
        paths.append(path)
    return paths


def _report_missed(node: DataNode, path: str, event: int, client: ReadClient) -> None:
    if may_watch(node.acl, client):
        client.notify(event_frame(path, event, NO_ZXID))


def _restore_watches(tree: DataTree, body: bytes, client: ReadClient, kinds: int) -> bytes:
    """Restore a reconnecting client's watches, and trigger those that it missed since its last zxid."""
    try:
        reader = Reader(body)
        seen = reader.int64()
        lists = [_path_list(reader) for _ in range(kinds)]
    except RemoteProtocolError:
        raise RequestError(Code.MARSHALLING_ERROR) from None
    watches = tree.watches
    nodes = tree.nodes
    for path in lists[0]:
        node = nodes.get(path)
        if node is None:
            client.notify(event_frame(path, Event.DELETED, NO_ZXID))
        elif node.mzxid > seen:
            _report_missed(node, path, Event.DATA_CHANGED, client)
        else:
            watches.add_data(path, client)
    for path in lists[1]:
        if path in nodes:
            _report_missed(nodes[path], path, Event.CREATED, client)
        else:
            watches.add_data(path, client)
    for path in lists[2]:
        node = nodes.get(path)
        if node is None:
            client.notify(event_frame(path, Event.DELETED, NO_ZXID))
        elif node.pzxid > seen:
            _report_missed(node, path, Event.CHILDREN_CHANGED, client)
        else:
            watches.add_child(path, client)
    if kinds == 5:
        for path in lists[3]:
            watches.add_persistent(path, client)
        for path in lists[4]:
            watches.add_recursive(path, client)
    return b""


def _set_watches(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    return _restore_watches(tree, body, client, 3)


def _set_watches2(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    return _restore_watches(tree, body, client, 5)


# ---- other reads


def _who_am_i(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    parts = [_pack_int(len(client.identities))]
    for identity in client.identities:
        parts += (pack_string(identity.scheme), pack_string(user_name(identity)))
    return b"".join(parts)


def _multi_read(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    """Execute a multiRead. Each read succeeds or fails independently, and none sets a watch."""
    try:
        reads = read_multi_read(body)
    except struct.error:
        raise RequestError(Code.MARSHALLING_ERROR) from None
    settings = client.settings
    if 0 < settings.multi_read_max_ops < len(reads):
        raise RequestError(Code.BAD_ARGUMENTS)
    parts: list[bytes] = []
    size = 0
    for op, path in reads:
        try:
            node = _readable(tree, path, client)
            code: int = Code.NO_NODE
        except RequestError as error:
            node, code = None, error.code
        if node is None:
            parts.append(_RESULT.pack(Op.ERROR, False, code) + _pack_int(code))
            continue
        parts.append(_RESULT.pack(op, False, 0))
        if op == Op.GET_CHILDREN:
            children = _children(tree, node, client)
            size += len(children) - INT.size
            parts.append(children)
        else:
            data = node.data
            if data is None:
                parts.append(b"\xff\xff\xff\xff")
            else:
                size += len(data)
                parts += (_pack_int(len(data)), data)
            parts.append(node.stat())
        if 0 < settings.multi_read_max_bytes < size:
            raise RequestError(Code.BAD_ARGUMENTS)
    parts.append(_END_OF_RESULTS)
    return b"".join(parts)


READS: Final[dict[int, Read]] = {
    int(Op.EXISTS): _exists,
    int(Op.GET_DATA): _get_data,
    int(Op.GET_ACL): _get_acl,
    int(Op.GET_CHILDREN): _get_children,
    int(Op.GET_CHILDREN2): _get_children2,
    int(Op.CHECK_WATCHES): _check_watches,
    int(Op.REMOVE_WATCHES): _remove_watches,
    int(Op.SET_WATCHES): _set_watches,
    int(Op.SET_WATCHES2): _set_watches2,
    int(Op.GET_EPHEMERALS): _get_ephemerals,
    int(Op.GET_ALL_CHILDREN_NUMBER): _get_all_children_number,
    int(Op.ADD_WATCH): _add_watch,
    int(Op.WHO_AM_I): _who_am_i,
    int(Op.MULTI_READ): _multi_read,
}
SCANS: Final = frozenset((int(Op.GET_ALL_CHILDREN_NUMBER), int(Op.GET_EPHEMERALS), int(Op.MULTI_READ)))
"""The reads that can take long although their replies are short."""
QUICK: Final = {op: read for op, read in READS.items() if op not in SCANS}
LISTS: Final = frozenset((*SCANS, int(Op.GET_CHILDREN), int(Op.GET_CHILDREN2)))
_LONG_LIST: Final = 1000


def may_take_long(tree: DataTree, op: int, body: bytes) -> bool:
    """Return whether a request in ``LISTS`` may be expensive."""
    if op in SCANS:
        return True
    size = read_int(body, 0) if len(body) >= 4 else 0
    node = _node(tree, body[4 : 4 + max(size, 0)].decode("utf-8", "replace"))
    return node is not None and len(node.children or ()) > _LONG_LIST
