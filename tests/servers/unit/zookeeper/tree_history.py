"""Builds data trees from fixed or random transactions, and checks their consistency."""

from random import Random

from tests.support.fields import fields_of

from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, READ_ACL, Acl, AclEntry, intern_acl
from quorate.servers.zookeeper.protocol.constants import CONTAINER_OWNER, Code, Op
from quorate.servers.zookeeper.protocol.txns import (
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
from quorate.servers.zookeeper.tree.data_node import DataNode
from quorate.servers.zookeeper.tree.data_tree import DataTree, TxnResult
from quorate.servers.zookeeper.tree.digest import node_digest
from quorate.servers.zookeeper.tree.quota import limits_path, stats_path

SESSION = 0x100000000000001
OTHER = 0x100000000000002
USER_ACL: Acl = intern_acl((AclEntry(31, "digest", "user:hash"),))
IP_ACL: Acl = intern_acl((AclEntry(31, "ip", "10.0.0.1"), AclEntry(1, "world", "anyone")))


class History:
    """A tree and the transactions that built it. Times are derived from zxids for readability."""

    def __init__(self) -> None:
        self.tree = DataTree()
        self.txns: list[Txn] = []

    def apply(self, record: Record, session: int = SESSION) -> TxnResult:
        zxid = self.tree.last_zxid + 1
        txn = Txn(session, 7, zxid, 1000 + zxid, record)
        self.txns.append(txn)
        result = self.tree.apply(txn)
        assert self.tree.last_zxid == zxid
        return result

    def create(
        self, path: str, data: bytes | None = b"", op: int = Op.CREATE, ttl: int = 0, acl: Acl = OPEN_ACL
    ) -> TxnResult:
        return self.apply(self.creation(path, data, False, op, ttl, acl))

    def ephemeral(self, path: str, session: int = SESSION) -> TxnResult:
        return self.apply(self.creation(path, b"", True), session)

    def creation(
        self, path: str, data: bytes | None, ephemeral: bool, op: int = Op.CREATE, ttl: int = 0, acl: Acl = OPEN_ACL
    ) -> Create:
        parent = self.tree.nodes[path[: path.rindex("/")] or "/"]
        return Create(op, path, data, acl, ephemeral, parent.cversion + 1, ttl)

    def __getitem__(self, path: str) -> DataNode:
        return self.tree.nodes[path]


def check(tree: DataTree) -> None:
    """Assert that the tree's indexes and counters are consistent with its nodes."""
    ephemerals: dict[int, set[str]] = {}
    containers, ttl_nodes, seen = set(), set(), set()
    children: dict[str, set[str]] = {}
    acls: dict[Acl, int] = {}
    digest = size = 0
    for path, node in tree.nodes.items():
        parent, _, name = path.rpartition("/")
        assert path == "/" or (parent or "/") in seen, "parents come first"
        seen.add(path)
        if name:
            children.setdefault(parent or "/", set()).add(name)
        digest += node_digest(path, node)
        assert node.digest == node_digest(path, node)
        size += len(path) + len(node.data or b"")
        if node.acl is not OPEN_ACL:
            acls[node.acl] = acls.get(node.acl, 0) + 1
        packed = node.packed_stat
        node.packed_stat = None
        assert packed is None or packed == node.stat(), f"the packed stat of {path} is stale"
        if path == "/":
            # The root has no owner, even if a snapshot says otherwise.
            continue
        if node.owner == CONTAINER_OWNER:
            containers.add(path)
        elif node.owner and node.owner >> 40 == -0x10000:
            ttl_nodes.add(path)
        elif node.owner:
            ephemerals.setdefault(node.owner, set()).add(path)
    assert {path: node.children for path, node in tree.nodes.items() if node.children is not None} == children
    assert tree.digest == digest % (1 << 64)
    assert tree.data_size == size
    assert tree.ephemerals == ephemerals
    assert tree.ephemeral_count == sum(map(len, ephemerals.values()))
    assert tree.containers == containers
    assert tree.ttl_nodes == ttl_nodes
    assert tree.acls == acls
    assert tree.limited == {path[16:-17] for path in tree.nodes if path.endswith("/zookeeper_limits")}


def everything(tree: DataTree) -> tuple[object, ...]:
    """Return all state on which replicas of a tree must agree."""
    fields = [name for name in fields_of(DataNode) if name not in ("packed_stat", "children")]
    nodes = {
        path: (sorted(node.children or ()), [getattr(node, name) for name in fields])
        for path, node in tree.nodes.items()
    }
    return (
        nodes,
        dict(tree.sessions),
        {session: sorted(paths) for session, paths in tree.ephemerals.items()},
        set(tree.containers),
        set(tree.ttl_nodes),
        dict(tree.acls),
        tree.digest,
        tree.last_zxid,
    )


DATA = [b"", None, b"x", b"some data", b"z" * 300]
ACLS = [OPEN_ACL, OPEN_ACL, USER_ACL, IP_ACL, READ_ACL]
SESSIONS = [SESSION, OTHER, SESSION + 7, -5]


def random_record(history: History, random: Random, session: int) -> Record:
    """Return a random record that a leader could propose for the current tree."""
    tree = history.tree
    own = [path for path in tree.nodes if not path.startswith("/zookeeper") and path != "/"]
    pick = random.choice(own) if own else "/"
    kind = random.randrange(12)
    if kind < 5:
        parents = [path for path in [*own, "/"] if tree.nodes[path].owner in (0, CONTAINER_OWNER)]
        parent = random.choice(parents)
        # Few names are used, so that deleted nodes are often recreated.
        path = parent.rstrip("/") + "/" + random.choice(["a", "b", "ü", "name"])
        if path not in tree.nodes and path.count("/") < 5:
            op = random.choice([Op.CREATE, Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL])
            ephemeral = op in (Op.CREATE, Op.CREATE2) and random.random() < 0.4
            return history.creation(
                path, random.choice(DATA), ephemeral, op, random.randrange(1, 1 << 40), random.choice(ACLS)
            )
    if kind < 7:
        return SetData(pick, random.choice(DATA), (tree.nodes[pick].version + 1))
    if kind == 7:
        return SetAcl(pick, random.choice(ACLS), tree.nodes[pick].aversion + 1)
    if kind == 8:
        return CreateSession(random.randrange(4000, 40000))
    if kind == 9 and session in tree.ephemerals:
        return CloseSession(sorted(tree.ephemerals[session]))
    leaves = [path for path in own if not tree.nodes[path].children]
    if leaves:
        return Delete(Op.DELETE, random.choice(leaves))
    return Error(Code.NO_NODE)


def random_step(history: History, random: Random) -> None:
    session = random.choice(SESSIONS)
    if random.random() < 0.1:
        # Each operation of a multi sees the previous ones. A scratch history models the leader's outstanding changes.
        scratch = History()
        for txn in history.txns:
            scratch.tree.apply(txn)
        parts: list[Record] = []
        for _ in range(random.randrange(4)):
            record = random_record(scratch, random, session)
            if not isinstance(record, CreateSession | CloseSession | Error):
                parts.append(record)
                scratch.apply(record, session)
        history.apply(Multi(parts), session)
    else:
        history.apply(random_record(history, random, session), session)


def add_quota(history: History, path: str) -> None:
    history.create("/zookeeper/quota" + path)
    history.create(limits_path(path), b"count=100,bytes=1000")
    history.create(stats_path(path), b"count=0,bytes=0")
