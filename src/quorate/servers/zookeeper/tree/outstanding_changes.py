"""The state of a node after all proposed transactions (ZooKeeperServer.ChangeRecord)."""

from quorate.common.mypyc import mypyc_attr
from quorate.servers.zookeeper.protocol.acl import Acl
from quorate.servers.zookeeper.tree.data_node import DataNode


@mypyc_attr(acyclic=True)
class ChangeRecord:
    """The state of a node after the transactions up to ``zxid``. ``alive`` is False if they delete it."""

    __slots__ = (
        "acl",
        "alive",
        "aversion",
        "children",
        "ctime",
        "cversion",
        "czxid",
        "data",
        "digest",
        "mtime",
        "mzxid",
        "owner",
        "pzxid",
        "version",
        "zxid",
    )

    def __init__(self, data: bytes | None, acl: Acl, owner: int, zxid: int, time: int) -> None:
        self.data = data
        self.acl = acl
        self.owner = owner
        self.czxid = zxid
        self.mzxid = zxid
        self.pzxid = zxid
        self.ctime = time
        self.mtime = time
        self.version = 0
        self.cversion = 0
        self.aversion = 0
        self.children = 0
        """The number of children."""
        self.digest = 0
        self.zxid = zxid
        self.alive = True


def change_of(node: DataNode) -> ChangeRecord:
    """Return a change record with the node's current state."""
    change = ChangeRecord(node.data, node.acl, node.owner, node.czxid, node.ctime)
    change.mzxid = node.mzxid
    change.pzxid = node.pzxid
    change.mtime = node.mtime
    change.version = node.version
    change.cversion = node.cversion
    change.aversion = node.aversion
    change.digest = node.digest
    children = node.children
    if children is not None:
        change.children = len(children)
    return change


def copy_change(old: ChangeRecord) -> ChangeRecord:
    change = ChangeRecord(old.data, old.acl, old.owner, old.czxid, old.ctime)
    change.mzxid = old.mzxid
    change.pzxid = old.pzxid
    change.mtime = old.mtime
    change.version = old.version
    change.cversion = old.cversion
    change.aversion = old.aversion
    change.digest = old.digest
    change.children = old.children
    change.zxid = old.zxid
    change.alive = old.alive
    return change
