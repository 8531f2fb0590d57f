"""The replicated tree, which results from all committed transactions (DataTree, and ZKDatabase's session table).

The leader has validated every transaction, so applying one cannot fail in a way that matters.

Recovery replays transactions over a fuzzy snapshot, which was written while they were first applied. So a transaction
may find that its change is already present, or was undone by a later one:

- A create of an existing node sets the node's ACL, and raises the parent's cversion and pzxid.
- A delete of a missing node still raises the parent's pzxid.
- Any other change of a missing node does nothing.
- cversion and pzxid never decrease.

After all transactions are replayed, the tree is exact again.

Watches fire before :meth:`DataTree.apply` returns; in a multi, they fire after each part.
"""

from collections import deque
from typing import Final

from quorate.common.mypyc import mypyc_attr
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, READ_ACL, Acl
from quorate.servers.zookeeper.protocol.constants import (
    CONFIG_NODE,
    CONTAINER_OWNER,
    MAX_TTL,
    QUOTA_ROOT,
    TTL_OWNER_MASK,
    Code,
    Event,
    Op,
)
from quorate.servers.zookeeper.protocol.txns import (
    Check,
    CloseSession,
    Create,
    CreateSession,
    Delete,
    Error,
    Multi,
    Record,
    SetAcl,
    SetData,
    Txn,
)
from quorate.servers.zookeeper.tree.data_node import DataNode, new_root
from quorate.servers.zookeeper.tree.digest import node_digest
from quorate.servers.zookeeper.tree.quota import (
    covering,
    format_stats,
    limited_by,
    measure,
    measured_by,
    parse_stats,
    stats_path,
)
from quorate.servers.zookeeper.tree.watches import WatchManager

# Plain ints, because looking up an enum member costs more than the comparison.
_NO_NODE: Final = int(Code.NO_NODE)
_NODE_EXISTS: Final = int(Code.NODE_EXISTS)
_RUNTIME_INCONSISTENCY: Final = int(Code.RUNTIME_INCONSISTENCY)
_CREATE: Final = int(Op.CREATE)
_CREATE_CONTAINER: Final = int(Op.CREATE_CONTAINER)
_CREATE_TTL: Final = int(Op.CREATE_TTL)
_CREATED: Final = int(Event.CREATED)
_DELETED: Final = int(Event.DELETED)
_DATA_CHANGED: Final = int(Event.DATA_CHANGED)
_CHILDREN_CHANGED: Final = int(Event.CHILDREN_CHANGED)

_ORIGIN: Final = 1_577_836_800 * SECOND
"""2020-01-01, as the time since 1970. Peers accept epochs up to the seconds since 2007 (``zab.validation``)."""
VERSIONS_SKIPPED: Final = 1 << 24
"""The least amount by which a restore advances versions.

It is meant to exceed the number of writes that the old ensemble made to one node, or to its children, after the backup
was taken.
"""
_VERSIONS_PER_EPOCH: Final = 1 << 12
_VERSIONS_SPREAD: Final = 1 << 26
"""A restore adds up to this much more, depending on its epoch, so that two restores give different versions.

Versions have only 31 bits, so they cannot grow with the time as epochs do. A tree can be restored at least 25 times.
"""

DIGEST_LOG_INTERVAL: Final = 128
DIGEST_LOG_LIMIT: Final = 1024


@mypyc_attr(acyclic=True)
class TxnResult:
    """The result of a transaction, for the reply to its client (ProcessTxnResult).

    Attributes:
        code: A ``zookeeper.protocol.constants.Code``. It is 0 for a failed multi, as in the header of Apache's reply.
        path: The node's path.
        stat: The node's encoded Stat after the change. It is None after CREATE, DELETE and failures, and if no reply is
            needed.
        parts: The results of a multi's parts. If one failed, it has its own code, earlier parts have 0, and later parts
            have RUNTIME_INCONSISTENCY.
    """

    __slots__ = ("code", "parts", "path", "stat")

    def __init__(
        self,
        code: int = 0,
        path: str | None = None,
        stat: bytes | None = None,
        parts: list[TxnResult] | None = None,
    ) -> None:
        self.code = code
        self.path = path
        self.stat = stat
        self.parts = parts


def is_ttl_owner(owner: int) -> bool:
    """Return whether this ephemeralOwner marks a TTL node. Its low 40 bits are then the time to live in ms."""
    return TTL_OWNER_MASK <= owner <= TTL_OWNER_MASK + MAX_TTL


class TtlCounts:
    """The numbers of TTL nodes that transactions have created and deleted."""

    __slots__ = ("created", "deleted")

    def __init__(self) -> None:
        self.created = self.deleted = 0


class DataTree:
    """The znodes and sessions. ``nodes`` is keyed by path, starts with ``/``, and has parents before children."""

    __slots__ = (
        "acls",
        "containers",
        "data_size",
        "digest",
        "digest_log",
        "ephemerals",
        "last_zxid",
        "limited",
        "listings",
        "nodes",
        "sessions",
        "snapshot_digest",
        "ttl_counts",
        "ttl_nodes",
        "watches",
    )

    def __init__(self) -> None:
        """Create a tree with the root and the system nodes."""
        self.nodes: dict[str, DataNode] = {}
        self.sessions: dict[int, int] = {}
        """The timeout of each session, in ms."""
        self.ephemerals: dict[int, set[str]] = {}
        """The ephemeral paths of each session that has any."""
        self.containers: set[str] = set()
        self.ttl_nodes: set[str] = set()
        self.ttl_counts = TtlCounts()
        self.last_zxid = 0
        self.digest = 0
        self.digest_log: deque[tuple[int, int]] = deque(maxlen=DIGEST_LOG_LIMIT)
        """The (zxid, digest) of every 128th zxid, oldest first."""
        self.snapshot_digest: tuple[int, int] | None = None
        """The (zxid, digest) in the snapshot file that this tree came from. The tree has that digest at that zxid."""
        self.watches = WatchManager()
        self.limited: set[str] = set()
        """The paths that have a quota."""
        self.acls: dict[Acl, int] = {}
        """The number of nodes that use each ACL, except the open one."""
        self.listings: dict[DataNode, bytes] = {}
        """The encoded child names of large nodes that a client has listed. A change of the children drops the entry."""
        self.data_size = 0
        """The total length of all paths and data."""
        for path in ("/", "/zookeeper", QUOTA_ROOT):
            self._put(path, new_root())
        self.nodes["/"].children = {"zookeeper"}
        self.nodes["/zookeeper"].children = {"quota"}
        self.add_config()

    def add_config(self) -> DataNode:
        """Add /zookeeper/config, which trees from before 3.5 lack. No transaction creates it."""
        parent, _, name = CONFIG_NODE.rpartition("/")
        above = self.nodes[parent]
        above.children = {*(above.children or ()), name}
        above.packed_stat = None
        self.listings.pop(above, None)
        node = new_root()
        node.acl = READ_ACL
        # Apache's tree has this aversion, because it replaces the open ACL with this one.
        node.aversion = -1
        self.acls[READ_ACL] = self.acls.get(READ_ACL, 0) + 1
        self._put(CONFIG_NODE, node)
        return node

    def publish_config(self, text: bytes, version: int, time: int) -> None:
        """Set /zookeeper/config without a transaction, as each member does before it serves. ``time`` is in ms."""
        if CONFIG_NODE not in self.nodes:
            self.add_config()
        self._set_data(SetData(CONFIG_NODE, text, -1), version, time, False)

    def _put(self, path: str, node: DataNode) -> None:
        self.nodes[path] = node
        node.digest = node_digest(path, node)
        self.digest += node.digest
        self.data_size += len(path) + (0 if node.data is None else len(node.data))

    # ---- applying

    def apply(self, txn: Txn, reply: bool = True) -> TxnResult:
        """Apply a committed transaction, and fire its watches.

        If ``reply`` is False, the result has no Stat, which saves encoding it.
        """
        zxid = txn.zxid
        record = txn.record
        if type(record) is SetData:
            result = self._set_data(record, zxid, txn.time, reply)
        elif type(record) is Create:
            result = self._create(record, txn.session, zxid, txn.time, reply)
        elif type(record) is Delete:
            result = TxnResult(self._delete(record.path, zxid), record.path)
        elif isinstance(record, Multi):
            result = self._multi(record, txn, reply)
        elif isinstance(record, CreateSession):
            self.sessions[txn.session] = record.timeout
            result = TxnResult()
        elif isinstance(record, CloseSession):
            self._close_session(record, txn.session, zxid)
            result = TxnResult()
        else:
            result = self._apply(record, txn.session, zxid, txn.time, reply)
        if zxid > self.last_zxid:
            # Update last_zxid at the end, or a snapshot that starts between the parts of a multi would claim to contain
            # all of them.
            self.last_zxid = zxid
        if not zxid % DIGEST_LOG_INTERVAL:
            self.digest_log.append((zxid, self.digest))
        return result

    def _apply(self, record: Record, session: int, zxid: int, time: int, reply: bool) -> TxnResult:
        if isinstance(record, SetData):
            return self._set_data(record, zxid, time, reply)
        if isinstance(record, Create):
            return self._create(record, session, zxid, time, reply)
        if isinstance(record, Delete):
            return TxnResult(self._delete(record.path, zxid), record.path)
        if isinstance(record, SetAcl):
            return self._set_acl(record, reply)
        if isinstance(record, Check):
            return TxnResult(0, record.path)
        assert isinstance(record, Error), f"transaction {zxid:#x} holds a {type(record).__name__} where none is allowed"
        return TxnResult(record.code)

    def _multi(self, multi: Multi, txn: Txn, reply: bool) -> TxnResult:
        parts = multi.parts
        for part in parts:
            if isinstance(part, Error):
                return TxnResult(parts=_failed_parts(parts))
        session, zxid, time = txn.session, txn.zxid, txn.time
        results: list[TxnResult] = []
        for part in parts:
            result = self._apply(part, session, zxid, time, reply)
            if reply and isinstance(part, Create) and result.stat is None and not result.code:
                # Save the Stat before later parts change it. The client needs it if it used create2, which the
                # transaction does not show.
                result.stat = self.nodes[part.path].stat()
            results.append(result)
        return TxnResult(parts=results)

    def _set_data(self, record: SetData, zxid: int, time: int, reply: bool) -> TxnResult:
        path = record.path
        node = self.nodes.get(path)
        if node is None:
            return TxnResult(_NO_NODE, path)
        old, data = node.data, record.data
        node.data = data
        node.mtime = time
        node.mzxid = zxid
        node.version = record.version
        node.packed_stat = None
        digest = node_digest(path, node)
        self.digest += digest - node.digest
        node.digest = digest
        grown = (0 if data is None else len(data)) - (0 if old is None else len(old))
        self.data_size += grown
        if self.limited:
            self._count_quota(path, grown, 0)
        watches = self.watches
        if path in watches.data_watchers or watches.recursive:
            watches.trigger(path, _DATA_CHANGED, zxid, node.acl)
        return TxnResult(0, path, node.stat() if reply else None)

    def _create(self, record: Create, session: int, zxid: int, time: int, reply: bool) -> TxnResult:
        path = record.path
        nodes = self.nodes
        parent_path, slash, name = path.rpartition("/")
        if not parent_path:
            parent_path = "/"
        parent = nodes.get(parent_path)
        if parent is None or not slash:
            return TxnResult(_NO_NODE, path)
        if path in nodes:
            self._replay_create(record, parent_path, parent, zxid)
            return TxnResult(_NODE_EXISTS, path)
        op = record.op
        if record.ephemeral:
            owner = session
        elif op == _CREATE_CONTAINER:
            owner = CONTAINER_OWNER
        elif op == _CREATE_TTL:
            owner = TTL_OWNER_MASK | record.ttl
            self.ttl_counts.created += 1
        else:
            owner = 0
        acl = record.acl
        data = record.data
        nodes[path] = node = DataNode(data, acl, owner, zxid, time)
        if parent.children is None:
            parent.children = {name}
        else:
            parent.children.add(name)
            if self.listings:
                self.listings.pop(parent, None)
        cversion = record.parent_cversion
        if cversion == -1:
            cversion = parent.cversion + 1
        if parent.cversion < cversion <= 0x7FFFFFFF:
            parent.cversion = cversion
            parent.pzxid = zxid
        parent.packed_stat = None
        node.digest = node_digest(path, node)
        parent_digest = node_digest(parent_path, parent)
        self.digest += parent_digest + node.digest - parent.digest
        parent.digest = parent_digest
        size = 0 if data is None else len(data)
        self.data_size += len(path) + size
        if acl is not OPEN_ACL:
            self.acls[acl] = self.acls.get(acl, 0) + 1
        if owner:
            self.own(path, owner)
        if self.limited or parent_path.startswith("/zookeeper/quota"):
            self._quota_created(path, size)
        watches = self.watches
        recursive = watches.recursive
        if recursive or path in watches.data_watchers:
            watches.trigger(path, _CREATED, zxid, acl)
        if parent_path in watches.child_watchers:
            watches.trigger(parent_path, _CHILDREN_CHANGED, zxid, parent.acl)
        return TxnResult(0, path, node.stat() if reply and op != _CREATE else None)

    def _replay_create(self, record: Create, parent_path: str, parent: DataNode, zxid: int) -> None:
        """Replay a create whose node already exists.

        Apache raises the parent's cversion and pzxid only for the oldest kind of create. A member that did not restart
        has raised them for every kind, so this method does the same.
        """
        self._change_acl(self.nodes[record.path], record.acl)
        cversion = parent.cversion + 1 if record.parent_cversion == -1 else record.parent_cversion
        if parent.cversion < cversion <= 0x7FFFFFFF:
            parent.cversion = cversion
            parent.pzxid = zxid
            self._changed(parent_path, parent)

    def _delete(self, path: str, zxid: int) -> int:
        """Delete a node, and return the result code."""
        parent_path, slash, name = path.rpartition("/")
        if not parent_path:
            parent_path = "/"
        nodes = self.nodes
        parent = nodes.get(parent_path)
        if parent is None or not slash or not name:
            return _NO_NODE
        node = nodes.pop(path, None)
        if node is not None and node.children is not None:
            self._drop_newer_children(path, node, node.children, zxid)
        children = parent.children
        if children is not None:
            children.discard(name)
            if self.listings:
                self.listings.pop(parent, None)
            if not children:
                parent.children = None
        parent.packed_stat = None
        if zxid > parent.pzxid:
            # The parent's digest covers its pzxid but not its list of children. So if a transaction deletes several
            # children, only the first deletion changes that digest.
            parent.pzxid = zxid
            self._changed(parent_path, parent)
        if node is None:
            return _NO_NODE
        self.digest -= node.digest
        acl = node.acl
        if acl is not OPEN_ACL:
            self._release(acl)
        if node.owner:
            self._remove_from_owner(path, node.owner)
        size = 0 if node.data is None else len(node.data)
        self.data_size -= len(path) + size
        if self.limited:
            subject = limited_by(path)
            if subject is not None:
                self.limited.discard(subject)
            self._count_quota(path, -size, -1)
        watches = self.watches
        if path in watches.data_watchers or watches.recursive or path in watches.child_watchers:
            watches.trigger(path, _DELETED, zxid, acl)
        if parent_path in watches.child_watchers:
            watches.trigger(parent_path, _CHILDREN_CHANGED, zxid, parent.acl)
        return 0

    def _drop_newer_children(self, path: str, node: DataNode, names: set[str], zxid: int) -> None:
        """Delete the children that replay finds under a deleted node.

        The node had no children when its deletion was prepared. So these children belong to a later node with the same
        path, which the fuzzy snapshot already contained. Replay creates them again. (Apache keeps them as orphans.)
        """
        self.nodes[path] = node
        for name in sorted(names):
            self._delete(f"{path}/{name}", zxid)
        del self.nodes[path]

    def _set_acl(self, record: SetAcl, reply: bool) -> TxnResult:
        path = record.path
        node = self.nodes.get(path)
        if node is None:
            return TxnResult(_NO_NODE, path)
        self._change_acl(node, record.acl)
        node.aversion = record.version
        self._changed(path, node)
        return TxnResult(0, path, node.stat() if reply else None)

    def _close_session(self, record: CloseSession, session: int, zxid: int) -> None:
        """Delete the paths in the transaction, then the session's other ephemerals. Old logs list no paths."""
        left = self.ephemerals.pop(session, None)
        if record.paths is not None:
            for path in record.paths:
                self._delete(path, zxid)
                if left is not None:
                    left.discard(path)
        if left:
            for path in sorted(left):
                self._delete(path, zxid)
        self.sessions.pop(session, None)

    def renew(self, epoch: int) -> None:
        """Prepare a restored tree for a new ensemble, so that no number that clients have seen is reused.

        All sessions end, and their ephemerals are deleted. Zxids continue in ``epoch``, and versions continue
        far above any that the old ensemble can have reached.
        """
        # Keep the zxid's counter, so that members with different backups do not assume that their trees are equal.
        zxid = epoch << 32 | self.last_zxid & 0xFFFFFFFF
        assert zxid > self.last_zxid
        skipped = VERSIONS_SKIPPED + epoch * _VERSIONS_PER_EPOCH % _VERSIONS_SPREAD
        for session in {**self.sessions, **dict.fromkeys(self.ephemerals)}:
            self._close_session(CloseSession(None), session, zxid)
        for path, node in self.nodes.items():
            if path != "/zookeeper" and not path.startswith("/zookeeper/"):
                node.version = _advanced(node.version, skipped)
                # Keep cversion 0 for a container that never had a child, or it would be removed as empty.
                if node.cversion or path not in self.containers:
                    node.cversion = min(node.cversion + skipped, 0x7FFFFFFF)
                node.aversion = _advanced(node.aversion, skipped)
                self._changed(path, node)
        if CONFIG_NODE in self.nodes:
            # Clear the member list. The new ensemble has its own members, and a list from a reconfig would prevent them
            # from starting.
            self.nodes[CONFIG_NODE].data = b""
            self.nodes[CONFIG_NODE].packed_stat = None
        self.last_zxid = zxid
        self.snapshot_digest = None
        self.digest_log.clear()

    # ---- digests, ACL counts and owners

    def _changed(self, path: str, node: DataNode) -> None:
        """Update the digest and drop the cached Stat after a change of the node."""
        node.packed_stat = None
        digest = node_digest(path, node)
        self.digest += digest - node.digest
        node.digest = digest

    def _change_acl(self, node: DataNode, acl: Acl) -> None:
        if node.acl is not OPEN_ACL:
            self._release(node.acl)
        if acl is not OPEN_ACL:
            self.acls[acl] = self.acls.get(acl, 0) + 1
        node.acl = acl

    def _release(self, acl: Acl) -> None:
        count = self.acls[acl]
        if count == 1:
            del self.acls[acl]
        else:
            self.acls[acl] = count - 1

    def own(self, path: str, owner: int) -> None:
        """Register a node as a container, a TTL node or an ephemeral, depending on its ephemeralOwner."""
        if owner == CONTAINER_OWNER:
            self.containers.add(path)
        elif TTL_OWNER_MASK <= owner <= TTL_OWNER_MASK + MAX_TTL:
            self.ttl_nodes.add(path)
        else:
            paths = self.ephemerals.get(owner)
            if paths is None:
                self.ephemerals[owner] = {path}
            else:
                paths.add(path)

    def _remove_from_owner(self, path: str, owner: int) -> None:
        if owner == CONTAINER_OWNER:
            self.containers.discard(path)
        elif is_ttl_owner(owner):
            self.ttl_nodes.discard(path)
            self.ttl_counts.deleted += 1
        else:
            paths = self.ephemerals.get(owner)
            if paths is not None:
                paths.discard(path)
                if not paths:
                    del self.ephemerals[owner]

    # ---- quotas

    def _quota_created(self, path: str, size: int) -> None:
        subject = limited_by(path)
        if subject is not None:
            self.limited.add(subject)
        subject = measured_by(path)
        if subject is not None:
            self.measure_quota(subject)
        self._count_quota(path, size, 1)

    def measure_quota(self, subject: str) -> None:
        """Recompute the usage of the quota on ``subject``."""
        self._set_quota_stats(stats_path(subject), measure(self.nodes, subject))

    def _count_quota(self, path: str, bytes_diff: int, count_diff: int) -> None:
        subject = covering(self.limited, path)
        if subject is None:
            return
        node = self.nodes.get(stats_path(subject))
        if node is not None:
            stats = parse_stats(node.data)
            stats["count"] = stats.get("count", -1) + count_diff
            stats["bytes"] = stats.get("bytes", -1) + bytes_diff
            self._set_quota_stats(stats_path(subject), stats)

    def _set_quota_stats(self, path: str, stats: dict[str, int]) -> None:
        # This is not a transaction: the zxids, versions and digest do not change, and no watch fires.
        node = self.nodes.get(path)
        if node is not None:
            data = format_stats(stats)
            self.data_size += len(data) - (0 if node.data is None else len(node.data))
            node.data = data
            node.packed_stat = None

    # ---- statistics

    @property
    def node_count(self) -> int:
        """The number of nodes as Apache reports it, which counts the root twice."""
        return len(self.nodes) + 1

    @property
    def ephemeral_count(self) -> int:
        return sum(map(len, self.ephemerals.values()))


def _failed_parts(parts: list[Record]) -> list[TxnResult]:
    """Return the results of a failed multi, which applies no part. In some old logs, not all parts are errors."""
    results: list[TxnResult] = []
    failed = False
    for part in parts:
        if isinstance(part, Error):
            failed = True
            results.append(TxnResult(part.code))
        else:
            results.append(TxnResult(_RUNTIME_INCONSISTENCY if failed else 0))
    return results


def epoch_at(wall_ms: int) -> int:
    """Return the epoch of a restore at this time. It grows faster than an ensemble holds elections."""
    return (wall_ms * MILLISECOND - _ORIGIN) // SECOND


def _advanced(version: int, skipped: int) -> int:
    """Advance a version. It wraps at 32 bits, and skips -1."""
    advanced = (version + skipped + (1 << 31)) % (1 << 32) - (1 << 31)
    return advanced if advanced != -1 else 0
