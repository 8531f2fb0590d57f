"""The data tree: the effect of each transaction, idempotent replay, and the consistency of derived state."""

import pytest
from tests.servers.unit.zookeeper.tree_history import (
    IP_ACL,
    OTHER,
    SESSION,
    USER_ACL,
    History,
    check,
    everything,
)
from tests.support.zookeeper_trees import STAT

from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, READ_ACL, Id
from quorate.servers.zookeeper.protocol.constants import CONTAINER_OWNER, Code, Event, Op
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
from quorate.servers.zookeeper.tree.data_node import DataNode
from quorate.servers.zookeeper.tree.data_tree import DataTree


class Events:
    """A watcher that records its events."""

    def __init__(self) -> None:
        self.session = 1
        self.skip_acl = False
        self.identities: tuple[Id, ...] = ()
        self.received: list[tuple[int, str]] = []
        self.zxids: list[int] = []

    def notify(self, frame: bytes) -> None:
        self.zxids.append(int.from_bytes(frame[8:16], "big", signed=True))
        self.received.append((int.from_bytes(frame[20:24], "big"), frame[32:].decode()))


# ---- Single transactions


def test_fresh_tree_matches_apache() -> None:
    tree = DataTree()
    assert list(tree.nodes) == ["/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"]
    for path, node in tree.nodes.items():
        assert node.data == b""
        assert (node.czxid, node.mzxid, node.pzxid, node.ctime, node.mtime, node.version, node.cversion) == (0,) * 7
        assert node.acl is (READ_ACL if path == "/zookeeper/config" else OPEN_ACL)
        assert node.aversion == (-1 if path == "/zookeeper/config" else 0)
    assert (tree.node_count, tree.data_size, tree.last_zxid) == (5, 44, 0)
    check(tree)


def test_create() -> None:
    history = History()
    result = history.create("/a", b"data")
    node, root = history["/a"], history["/"]
    assert (result.code, result.path, result.stat, result.parts) == (0, "/a", None, None)
    assert (node.data, node.acl, node.owner, node.version, node.cversion, node.aversion) == (
        b"data",
        OPEN_ACL,
        0,
        0,
        0,
        0,
    )
    assert (node.czxid, node.mzxid, node.pzxid, node.ctime, node.mtime) == (1, 1, 1, 1001, 1001)
    assert (root.cversion, root.pzxid, root.mzxid, root.mtime) == (1, 1, 0, 0)
    assert root.children == {"zookeeper", "a"}
    check(history.tree)


@pytest.mark.parametrize("op", [Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL])
def test_newer_create_types_return_stat(op: Op) -> None:
    history = History()
    result = history.create("/a", b"data", op, ttl=5000)
    assert result.stat == history["/a"].stat()
    assert result.path == "/a"
    check(history.tree)


def test_owners() -> None:
    history = History()
    history.create("/container", op=Op.CREATE_CONTAINER)
    history.create("/ttl", op=Op.CREATE_TTL, ttl=5000)
    history.ephemeral("/ephemeral")
    # A session id of server 255 has the same first byte as the owner of a TTL node.
    strange = -(1 << 56) | 0x18000000000 << 16
    history.ephemeral("/strange", strange)
    assert history["/container"].owner == CONTAINER_OWNER
    assert history["/ttl"].owner & ((1 << 64) - 1) == 0xFF00000000001388
    assert history["/ephemeral"].owner == SESSION
    tree = history.tree
    assert (tree.containers, tree.ttl_nodes) == ({"/container"}, {"/ttl"})
    assert tree.ephemerals == {SESSION: {"/ephemeral"}, strange: {"/strange"}}
    check(tree)
    for path in ("/container", "/ttl", "/ephemeral", "/strange"):
        history.apply(Delete(Op.DELETE, path))
    assert (tree.containers, tree.ttl_nodes, tree.ephemerals) == (set(), set(), {})
    check(tree)


def test_set_data() -> None:
    history = History()
    history.create("/a", b"old")
    stat = history["/a"].stat()
    result = history.apply(SetData("/a", b"newer", 1))
    node = history["/a"]
    assert (node.data, node.version, node.mzxid, node.mtime, node.czxid, node.ctime) == (b"newer", 1, 2, 1002, 1, 1001)
    assert (result.code, result.path) == (0, "/a")
    assert result.stat == node.stat() != stat
    assert result.stat is not None
    assert STAT.unpack(result.stat)[8] == 5
    check(history.tree)
    history.apply(SetData("/a", None, 2))
    assert history["/a"].data is None
    check(history.tree)


def test_stat_is_packed_only_for_replies() -> None:
    tree = DataTree()
    txns = [
        Txn(1, 1, 1, 1, Create(Op.CREATE2, "/a", b"", OPEN_ACL, False, 1)),
        Txn(1, 1, 2, 2, SetData("/a", b"x", 1)),
        Txn(1, 1, 3, 3, SetAcl("/a", USER_ACL, 1)),
        Txn(1, 1, 4, 4, Multi([SetData("/a", b"y", 2)])),
    ]
    for txn in txns:
        result = tree.apply(txn, reply=False)
        assert result.code == 0
        assert result.stat is None
        assert tree.nodes["/a"].packed_stat is None
    assert tree.nodes["/a"].version == 2


def test_set_data_of_the_root() -> None:
    history = History()
    history.apply(SetData("/", b"x", 1))
    assert history["/"].data == b"x"
    check(history.tree)


def test_set_acl() -> None:
    history = History()
    history.create("/a", acl=USER_ACL)
    result = history.apply(SetAcl("/a", IP_ACL, 1))
    node = history["/a"]
    assert (node.acl, node.aversion, node.version, node.mzxid) == (IP_ACL, 1, 0, 1)
    assert result.stat == node.stat()
    assert history.tree.acls == {READ_ACL: 1, IP_ACL: 1}
    history.apply(SetAcl("/a", OPEN_ACL, 2))
    assert history.tree.acls == {READ_ACL: 1}
    check(history.tree)


def test_delete() -> None:
    history = History()
    history.create("/a")
    history.create("/a/b", acl=USER_ACL)
    before = history["/a"].stat()
    result = history.apply(Delete(Op.DELETE, "/a/b"))
    assert (result.code, result.path, result.stat) == (0, "/a/b", None)
    parent = history["/a"]
    assert "/a/b" not in history.tree.nodes
    assert (parent.children, parent.pzxid, parent.cversion, parent.mzxid) == (None, 3, 1, 1)
    assert parent.stat() != before
    check(history.tree)


@pytest.mark.parametrize("record", [SetData("/x", b"", 1), SetAcl("/x", OPEN_ACL, 1), Delete(Op.DELETE, "/x/y")])
def test_changes_to_missing_nodes(record: Record) -> None:
    history = History()
    before = everything(history.tree)[0]
    result = history.apply(record)
    assert result.code == Code.NO_NODE
    assert everything(history.tree)[0] == before
    assert history.tree.apply(Txn(1, 1, 2, 2, Create(Op.CREATE, "/x/y", b"", OPEN_ACL, False, 1))).code == Code.NO_NODE
    check(history.tree)


@pytest.mark.parametrize("path", ["", "x", "zookeeper"])
def test_invalid_paths(path: str) -> None:
    history = History()
    for record in (
        Create(Op.CREATE, path, b"", OPEN_ACL, False, 1),
        Delete(Op.DELETE, path),
        SetData(path, b"", 1),
        SetAcl(path, OPEN_ACL, 1),
    ):
        assert history.apply(record).code == Code.NO_NODE
    assert history.apply(Delete(Op.DELETE, "/")).code == Code.NO_NODE
    assert history.apply(Create(Op.CREATE, "/", b"", OPEN_ACL, False, 0)).code == Code.NODE_EXISTS
    check(history.tree)


def test_error_and_check_change_nothing() -> None:
    history = History()
    before = everything(history.tree)[0]
    assert history.apply(Error(Code.BAD_VERSION)).code == Code.BAD_VERSION
    result = history.apply(Check("/", 0))
    assert (result.code, result.path) == (0, "/")
    assert everything(history.tree)[0] == before
    assert history.tree.last_zxid == 2


@pytest.mark.parametrize(("stored", "shown"), [(0x7FFFFFFF, -2), (-0x80000000 + 5, 10), (-0x40000000, -0x80000000)])
def test_reported_cversion_wraps_around(stored: int, shown: int) -> None:
    """A snapshot from another implementation may contain any number."""
    node = DataNode(b"", OPEN_ACL, 0, 1, 1)
    node.cversion = stored
    assert STAT.unpack(node.stat())[5] == shown


def test_parent_version_stays_a_java_int() -> None:
    history = History()
    history.create("/a")
    history["/a"].cversion = 0x7FFFFFFF
    # The leader's next cversion has wrapped around, so it does not advance the stored one.
    history.apply(Create(Op.CREATE, "/a/b", b"", OPEN_ACL, False, -0x80000000))
    history.apply(Create(Op.CREATE, "/a/c", b"", OPEN_ACL, False, -1))
    assert history["/a"].cversion == 0x7FFFFFFF
    assert history["/a"].children == {"b", "c"}
    history.apply(SetData("/a", b"", -0x80000000))
    assert history["/a"].version == -0x80000000
    history["/a"].stat()


# ---- Sessions


def test_sessions() -> None:
    history = History()
    history.apply(CreateSession(30000))
    history.apply(CreateSession(4000), OTHER)
    assert history.tree.sessions == {SESSION: 30000, OTHER: 4000}
    history.ephemeral("/mine")
    history.ephemeral("/theirs", OTHER)
    result = history.apply(CloseSession(["/mine"]))
    assert result.code == 0
    assert history.tree.sessions == {OTHER: 4000}
    assert set(history.tree.nodes) == {"/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config", "/theirs"}
    check(history.tree)


@pytest.mark.parametrize("paths", [None, [], ["/b"], ["/b", "/missing", "/c", "/a"]])
def test_close_session_leaves_no_ephemeral(paths: list[str] | None) -> None:
    """The paths in the transaction are deleted first, in its order. The rest follow in path order."""
    history, events = History(), Events()
    for path in ("/c", "/a", "/b"):
        history.ephemeral(path)
    history.tree.watches.add_recursive("/", events)
    history.apply(CloseSession(paths))
    assert history.tree.ephemerals == {}
    named = [path for path in paths or [] if path != "/missing"]
    rest = [path for path in ("/a", "/b", "/c") if path not in named]
    assert events.received == [(Event.DELETED, path) for path in named + rest]
    assert set(events.zxids) == {4}
    check(history.tree)


def test_close_of_an_unknown_session_is_harmless() -> None:
    history = History()
    history.ephemeral("/a", OTHER)
    before = everything(history.tree)[:7]
    history.apply(CloseSession(None))
    history.apply(CloseSession([]))
    assert everything(history.tree)[:7] == before


# ---- Multi


def test_multi() -> None:
    history = History()
    history.create("/a")
    result = history.apply(
        Multi(
            [
                Check("/a", 0),
                SetData("/a", b"1", 1),
                SetData("/a", b"12", 2),
                Create(Op.CREATE, "/a/b", b"", OPEN_ACL, True, 1),
                Create(Op.CREATE2, "/a/c", b"", OPEN_ACL, False, 2),
                Delete(Op.DELETE, "/a/b"),
            ]
        )
    )
    assert result.code == 0
    assert result.parts is not None
    assert [part.code for part in result.parts] == [0] * 6
    assert [part.path for part in result.parts] == ["/a", "/a", "/a", "/a/b", "/a/c", "/a/b"]
    lengths = [part.stat and STAT.unpack(part.stat)[8] for part in result.parts]
    assert lengths == [None, 1, 2, 0, 0, None]
    assert set(history.tree.nodes) - set(DataTree().nodes) == {"/a", "/a/c"}
    assert history["/a"].mzxid == history["/a/c"].czxid == 2
    assert history.tree.ephemerals == {}
    check(history.tree)


def test_failed_multi_changes_nothing_and_has_code_0() -> None:
    history = History()
    before = everything(history.tree)[0]
    result = history.apply(Multi([Error(0), Error(Code.NO_NODE), Error(Code.RUNTIME_INCONSISTENCY)]))
    assert result.code == 0
    assert result.parts is not None
    assert [part.code for part in result.parts] == [0, Code.NO_NODE, Code.RUNTIME_INCONSISTENCY]
    # In old logs, the operations of a failed multi may still be the requested ones.
    create = Create(Op.CREATE, "/a", b"", OPEN_ACL, False, 1)
    result = history.apply(Multi([create, Error(Code.NO_NODE), create]))
    assert result.parts is not None
    assert [part.code for part in result.parts] == [0, Code.NO_NODE, Code.RUNTIME_INCONSISTENCY]
    assert everything(history.tree)[0] == before
    assert history.tree.last_zxid == 2


# ---- Watches


def test_watches_fire_in_the_order_of_the_changes() -> None:
    history, events = History(), Events()
    watches = history.tree.watches
    history.create("/a")
    watches.add_persistent("/a", events)
    watches.add_persistent("/a/b", events)
    watches.add_persistent("/", events)
    history.create("/a/b")
    history.apply(SetData("/a/b", b"", 1))
    history.apply(SetAcl("/a/b", READ_ACL, 1))
    history.apply(Delete(Op.DELETE, "/a/b"))
    history.apply(Delete(Op.DELETE, "/a"))
    assert events.received == [
        (Event.CREATED, "/a/b"),
        (Event.CHILDREN_CHANGED, "/a"),
        (Event.DATA_CHANGED, "/a/b"),
        (Event.DELETED, "/a/b"),
        (Event.CHILDREN_CHANGED, "/a"),
        (Event.DELETED, "/a"),
        (Event.CHILDREN_CHANGED, "/"),
    ]
    assert events.zxids == [2, 2, 3, 5, 5, 6, 6]


def test_watches_of_multi_fire_per_operation() -> None:
    history, events = History(), Events()
    history.create("/a")
    history.tree.watches.add_persistent("/a", events)
    history.tree.watches.add_recursive("/", events)
    history.apply(
        Multi([Create(Op.CREATE, "/a/b", b"", OPEN_ACL, False, 1), SetData("/a", b"", 1), Delete(Op.DELETE, "/a/b")])
    )
    assert events.received == [
        (Event.CREATED, "/a/b"),
        (Event.CHILDREN_CHANGED, "/a"),
        (Event.DATA_CHANGED, "/a"),
        (Event.DELETED, "/a/b"),
        (Event.CHILDREN_CHANGED, "/a"),
    ]


def test_one_time_watches_for_each_kind_of_change() -> None:
    history = History()
    watches = history.tree.watches
    missing, data, child = Events(), Events(), Events()
    watches.add_data("/a", missing)
    history.create("/a")
    assert missing.received == [(Event.CREATED, "/a")]
    watches.add_data("/a", data)
    watches.add_child("/a", child)
    history.apply(Delete(Op.DELETE, "/a"))
    assert data.received == child.received == [(Event.DELETED, "/a")]
    assert watches.count() == 0


def test_events_are_checked_against_acl_of_their_node() -> None:
    history, events = History(), Events()
    history.create("/secret", acl=USER_ACL)
    history.tree.watches.add_recursive("/", events)
    history.tree.watches.add_persistent("/secret", events)
    history.create("/secret/open")
    history.create("/secret/closed", acl=USER_ACL)
    history.apply(SetData("/secret/closed", b"", 1))
    history.apply(Delete(Op.DELETE, "/secret/closed"))
    history.apply(SetData("/secret", b"", 1))
    assert events.received == [(Event.CREATED, "/secret/open")]


def test_a_change_that_fails_fires_nothing() -> None:
    history, events = History(), Events()
    history.create("/a")
    history.tree.watches.add_recursive("/", events)
    history.tree.watches.add_persistent("/", events)
    history.create("/a")
    history.apply(Delete(Op.DELETE, "/b"))
    history.apply(SetData("/b", b"", 1))
    history.apply(Error(Code.NO_NODE))
    assert events.received == []


# ---- Replay over a fuzzy snapshot


@pytest.mark.parametrize("op", [Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER])
def test_create_of_existing_node_advances_parent(op: Op) -> None:
    history = History()
    history.create("/a")
    history.create("/a/b", b"kept")
    result = history.apply(Create(op, "/a/b", b"new", USER_ACL, False, 5))
    assert result.code == Code.NODE_EXISTS
    assert (history["/a"].cversion, history["/a"].pzxid) == (5, 3)
    assert (history["/a/b"].data, history["/a/b"].acl, history["/a/b"].czxid) == (b"kept", USER_ACL, 2)
    check(history.tree)
    history.apply(Create(op, "/a/b", b"new", OPEN_ACL, False, 4))
    assert (history["/a"].cversion, history["/a"].pzxid) == (5, 3)
    history.apply(Create(op, "/a/b", b"new", OPEN_ACL, False, -1))
    assert (history["/a"].cversion, history["/a"].pzxid) == (6, 5)
    check(history.tree)


def test_delete_of_missing_node_advances_parent_pzxid() -> None:
    history = History()
    history.create("/a")
    result = history.apply(Delete(Op.DELETE, "/a/b"))
    assert result.code == Code.NO_NODE
    assert history["/a"].pzxid == 2
    check(history.tree)
    history.tree.apply(Txn(1, 1, 1, 1, Delete(Op.DELETE, "/a/b")))
    assert history["/a"].pzxid == 2
    assert history.tree.last_zxid == 2
    check(history.tree)


def test_create_does_not_roll_back_newer_parent() -> None:
    history = History()
    history.create("/a")
    history["/a"].cversion = 9
    history["/a"].pzxid = 90
    history.create("/x")
    history.apply(Create(Op.CREATE, "/a/b", b"", OPEN_ACL, False, 4))
    assert (history["/a"].cversion, history["/a"].pzxid) == (9, 90)


def test_digest_log() -> None:
    history = History()
    for _ in range(300):
        history.apply(SetData("/", b"", 1))
    assert [zxid for zxid, _ in history.tree.digest_log] == [128, 256]
    assert len({digest for _, digest in history.tree.digest_log}) == 2
