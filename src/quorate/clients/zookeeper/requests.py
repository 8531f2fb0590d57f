"""A client's requests and their replies (zookeeper.jute, module proto).

Each function builds one :class:`Request`. If the code of its :class:`Reply` is 0, the reply's value is:

    create                       the path, with its sequence number if it is sequential
    create2                      Stat
    get_data                     (data, Stat)
    get_nullable_data            (data or None, Stat)
    set_data                     Stat
    exists                       Stat, or None if the node does not exist
    get_children                 (names, Stat)
    get_acl                      (Acl, Stat)
    multi                        a list with the value of each operation
    delete, check, sync, CLOSE,
    add_watch                    None
"""

from collections.abc import Sequence
from struct import Struct
from typing import Any, Final, NamedTuple

from quorate.common.jute import BOOL, INT, LONG, Reader, pack_buffer, pack_string
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Acl, pack_acl, read_acl
from quorate.servers.zookeeper.protocol.constants import (
    CONFIG_NODE,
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
"""The ReplyHeader: xid, zxid, error."""
_STAT = Struct(">qqqqiiiqiiq")
_PART = Struct(">i?i")
"""The MultiHeader before each operation and each result of a multi: type, done, error."""
_END_OF_PARTS = _PART.pack(-1, True, -1)
_EVENT = Struct(">ii")
"""The first fields of a WatcherEvent: type, state."""
# A lookup in these tables is several times faster than calling the enum.
_EVENTS = {int(kind): kind for kind in Event if Event.CREATED <= kind <= Event.CHILDREN_CHANGED}
_STATES = {int(state): state for state in KeeperState}


class Stat(NamedTuple):
    """The metadata of a znode. Times are in milliseconds since the Unix epoch.

    Attributes:
        czxid: The zxid of its creation.
        mzxid: The zxid of the last change of its data.
        ctime: The time of its creation.
        mtime: The time of the last change of its data.
        version: The number of changes of its data.
        cversion: The number of changes of its list of children.
        aversion: The number of changes of its ACL.
        ephemeral_owner: The id of the session that owns an ephemeral znode, or 0.
        data_length: The size of its data, in bytes.
        num_children: The number of its children.
        pzxid: The zxid of the last change of its list of children.
    """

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
    """A triggered watch, or a change of the session's state.

    Attributes:
        type: The ``Event``. It is Event.NONE for a change of the session's state.
        state: The session's ``KeeperState``.
        path: The znode's path, or "" for a change of the session's state.
    """

    type: int
    state: int
    path: str = ""


class Reply(NamedTuple):
    """The outcome of a request.

    Attributes:
        code: 0 on success, or the error (``Code``) if the request was rejected. Code.CONNECTION_LOSS means
            that the connection broke before the reply, so the request may or may not have been executed.
        zxid: The zxid in the reply's header, or -1 if there was no reply.
        value: The result; see the module docstring. For a failed multi it is the code of each operation, and ``code``
            is that of the operation that failed.
    """

    code: int
    zxid: int = -1
    value: Any = None

    @property
    def unknown(self) -> bool:
        """Whether the outcome is unknown: the request may or may not have been executed."""
        return self.code == Code.CONNECTION_LOSS


class Request:
    """An encoded request.

    Args:
        op: The operation's code.
        path: The znode's path.
        body: The encoded request, without its header.
        watch: If true, it sets a one-time watch, or a persistent one for add_watch.
        recursive: If true, the watch also covers all descendants of the path.
    """

    def __init__(self, op: int, path: str, body: bytes, watch: bool = False, recursive: bool = False) -> None:
        self.op = op
        self.path = path
        self.body = body
        self.watch = watch
        self.recursive = recursive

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


class _NullableRead(Request):
    def reply(self, frame: bytes) -> Reply:
        _, zxid, code = HEADER.unpack_from(frame)
        reader = Reader(frame, HEADER.size)
        return Reply(code, zxid, None if code else (reader.buffer(), _stat(reader)))


def create(
    path: str,
    data: bytes | None = b"",
    acl: Acl = OPEN_ACL,
    *,
    ephemeral: bool = False,
    sequential: bool = False,
    container: bool = False,
    ttl_ms: int = 0,
) -> Request:
    """Create a znode.

    Args:
        path: The node's path, or its prefix if the node is sequential.
        data: The node's data.
        acl: The node's ACL. By default, every client has all permissions.
        ephemeral: Delete the node when the session ends. Ignored for container and TTL nodes.
        sequential: Append a sequence number to the path. Ignored for container nodes.
        container: Delete the node after its last child is deleted. Ignored for TTL nodes.
        ttl_ms: If not 0, delete the node when it has no children and was not modified for this long.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> reply = await zk.send(requests.create("/worker", b"ready", ephemeral=True))
        >>> reply.code
        0
    """
    head = pack_string(path) + pack_buffer(data) + pack_acl(acl)
    if ttl_ms:
        flags = PERSISTENT_SEQUENTIAL_WITH_TTL if sequential else PERSISTENT_WITH_TTL
        return Request(Op.CREATE_TTL, path, head + INT.pack(flags) + LONG.pack(ttl_ms))
    if container:
        return Request(Op.CREATE_CONTAINER, path, head + INT.pack(CONTAINER))
    flags = (EPHEMERAL if ephemeral else 0) | (PERSISTENT_SEQUENTIAL if sequential else 0)
    return Request(Op.CREATE, path, head + INT.pack(flags))


def create2(path: str, data: bytes = b"", acl: Acl = OPEN_ACL) -> Request:
    """Create a persistent znode, and return its Stat. Do not use it in a multi, where ZooKeeper may omit the Stat."""
    return Request(Op.CREATE2, path, create(path, data, acl).body)


def delete(path: str, version: int = -1) -> Request:
    """Delete a znode that has no children, if it has this version. Version -1 matches any version.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> reply = await zk.send(requests.delete("/stock", version=0))
        >>> reply.code
        0
    """
    return Request(Op.DELETE, path, pack_string(path) + INT.pack(version))


def set_data(path: str, data: bytes | None, version: int = -1) -> Request:
    """Replace a znode's data.

    Args:
        path: The znode's path.
        data: The new data.
        version: The version that the znode must have, or -1 for any.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> reply = await zk.send(requests.set_data("/stock", b"9", version=0))
        >>> reply.value.version
        1
    """
    return Request(Op.SET_DATA, path, pack_string(path) + pack_buffer(data) + INT.pack(version))


def reconfig(joining: str | None, leaving: str | None, members: str | None = None, version: int = -1) -> Request:
    """Change the ensemble's members, if its configuration has this version. Version -1 matches any version.

    ``joining`` and ``members`` are ``server.N=…`` lines, and ``leaving`` lists server ids. All three are
    comma-separated. ``members`` replaces the whole list. The reply has the new data and Stat of ``/zookeeper/config``.
    """
    lists = [pack_buffer(None if text is None else text.encode()) for text in (joining, leaving, members)]
    return Request(Op.RECONFIG, CONFIG_NODE, b"".join(lists) + LONG.pack(version))


def check(path: str, version: int = -1) -> Request:
    """Make the enclosing multi fail unless the node exists and has this version. It is valid only in a multi.

    Examples:
        >>> from quorate.clients.zookeeper import Code, requests
        >>> reply = await zk.send(requests.multi([requests.check("/stock", 7), requests.create("/offer")]))
        >>> reply.code == Code.BAD_VERSION
        True
    """
    return Request(Op.CHECK, path, pack_string(path) + INT.pack(version))


def multi(operations: Sequence[Request]) -> Request:
    """Execute these create, delete, set_data and check requests atomically.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> reply = await zk.send(requests.multi([requests.set_data("/stock", b"9"), requests.create("/sold", b"1")]))
        >>> reply.code
        0
    """
    parts = [_PART.pack(operation.op, False, -1) + operation.body for operation in operations]
    return Request(Op.MULTI, "", b"".join(parts) + _END_OF_PARTS)


def get_data(path: str, watch: bool = False) -> Request:
    """Read a znode's data and Stat. With ``watch``, also watch for its next change or its deletion.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> data, stat = (await zk.send(requests.get_data("/stock"))).value
        >>> data, stat.version
        (b'10', 0)
    """
    return Request(Op.GET_DATA, path, pack_string(path) + BOOL.pack(watch), watch)


def get_nullable_data(path: str) -> Request:
    """Like ``get_data``, but null data is returned as None instead of empty bytes."""
    return _NullableRead(Op.GET_DATA, path, get_data(path).body)


def exists(path: str, watch: bool = False) -> Request:
    """Read a znode's Stat, if it exists. With ``watch``, also watch for its creation, next change or deletion.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> reply = await zk.send(requests.exists("/stock"))
        >>> reply.value.version
        0
    """
    return Request(Op.EXISTS, path, pack_string(path) + BOOL.pack(watch), watch)


def get_children(path: str, watch: bool = False) -> Request:
    """List a znode's children. With ``watch``, also watch for the next change of the list, or the node's deletion.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> children, stat = (await zk.send(requests.get_children("/"))).value
        >>> "stock" in children
        True
    """
    return Request(Op.GET_CHILDREN2, path, pack_string(path) + BOOL.pack(watch), watch)


def get_acl(path: str) -> Request:
    """Read a znode's ACL and Stat."""
    return Request(Op.GET_ACL, path, pack_string(path))


def add_watch(path: str, recursive: bool = False) -> Request:
    """Set a persistent watch on a node and its list of children, which lasts until the session ends.

    With ``recursive``, the watch reports every node that is created, changed or deleted at or below the path, but no
    changes of child lists. Changes that happen while the session is disconnected are not reported.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> reply = await zk.send(requests.add_watch("/stock", recursive=True))  # Events go to the client's watcher.
        >>> reply.code
        0
    """
    return Request(Op.ADD_WATCH, path, pack_string(path) + INT.pack(recursive), True, recursive)


def sync(path: str) -> Request:
    """Make later reads see every write that was acknowledged before this request.

    Examples:
        >>> from quorate.clients.zookeeper import requests
        >>> reply = await zk.send(requests.sync("/stock"))
        >>> data, stat = (await zk.send(requests.get_data("/stock"))).value
        >>> data
        b'10'
    """
    return Request(Op.SYNC, path, pack_string(path))


CLOSE: Final = Request(Op.CLOSE_SESSION, "", b"")
"""The request that ends the session and deletes its ephemeral nodes. A running client then starts a new session."""


def read_event(frame: bytes) -> WatchedEvent:
    """Decode a watch event. Raises RemoteProtocolError or struct.error."""
    kind, state = _EVENT.unpack_from(frame, HEADER.size)
    if kind not in _EVENTS:
        raise RemoteProtocolError(f"event of type {kind}, expected 1 to 4")
    path = Reader(frame, HEADER.size + _EVENT.size).text()
    return WatchedEvent(_EVENTS[kind], _STATES.get(state) or KeeperState(state), path)


def unpack_stat(data: bytes, offset: int = 0) -> Stat:
    """Decode the Stat at ``offset``."""
    return Stat._make(_STAT.unpack_from(data, offset))


def _stat(reader: Reader) -> Stat:
    reader.offset += _STAT.size
    return unpack_stat(reader.data, reader.offset - _STAT.size)


def _value(op: int, reader: Reader) -> Any:
    if op in (Op.GET_DATA, Op.RECONFIG):
        return reader.buffer() or b"", _stat(reader)
    if op in (Op.SET_DATA, Op.EXISTS):
        return _stat(reader)
    if op == Op.GET_ACL:
        return read_acl(reader), _stat(reader)
    if op == Op.GET_CHILDREN2:
        return [reader.text() for _ in range(reader.count(4))], _stat(reader)
    if op in (Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL):
        path = reader.text()
        stat = None if op == Op.CREATE else _stat(reader)
        return stat if op == Op.CREATE2 else path
    return None


def _results(reader: Reader) -> tuple[bool, list[Any]]:
    """Decode the results of a multi. Return whether it succeeded, and its values or else its error codes."""
    refused = False
    results: list[Any] = []
    while True:
        op, done, _ = _PART.unpack_from(reader.data, reader.offset)
        reader.offset += _PART.size
        if done:
            return not refused, results
        refused |= op == Op.ERROR
        results.append(reader.int32() if op == Op.ERROR else _value(op, reader))
