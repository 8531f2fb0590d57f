"""One znode in memory, and its Stat."""

from typing import Final

from quorate.common.fast_bytes import BytesWriter, write_i32_be, write_i64_be
from quorate.common.mypyc import mypyc_attr
from quorate.zookeeper.protocol.acl import OPEN_ACL, Acl
from quorate.zookeeper.protocol.constants import CONTAINER_OWNER, TTL_OWNER_MASK

_INT_MAX: Final = 0x7FFFFFFF


@mypyc_attr(acyclic=True)
class DataNode:
    """A znode. Times are milliseconds since the epoch; versions are signed 32-bit and wrap as Java's do."""

    __slots__ = (
        "acl",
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
        "packed_stat",
        "pzxid",
        "version",
    )

    # the defaults are for ``DataNode.__new__(Node)``: where this module is compiled, that calls __init__
    def __init__(
        self, data: bytes | None = None, acl: Acl = OPEN_ACL, owner: int = 0, zxid: int = 0, time: int = 0
    ) -> None:
        self.data = data
        self.acl = acl
        self.owner = owner
        """ephemeralOwner: 0, a session id, or the marks of container and TTL nodes in ``zookeeper.protocol.constants``."""
        self.czxid = zxid
        self.mzxid = zxid
        self.pzxid = zxid
        self.ctime = time
        self.mtime = time
        self.version = 0
        self.cversion = 0
        self.aversion = 0
        self.children: set[str] | None = None
        """Names (not paths) of the children; None for none, because most nodes are leaves."""
        self.packed_stat: bytes | None = None
        """The client's Stat, packed when first asked for; None after any change of a field in it."""
        self.digest = 0
        """This node's share of the tree's digest (digest.py)."""

    def stat(self) -> bytes:
        """The client's Stat record, 68 bytes. It shows two fields otherwise than they are stored (DataNode.copyStat): cversion
        counts deletions too, and only ephemeral nodes have an owner."""
        packed = self.packed_stat
        if packed is None:
            data = self.data
            children = self.children
            count = 0 if children is None else len(children)
            # stored is how many children were ever created; shown is how many were created or deleted
            cversion = 2 * self.cversion - count
            if not -_INT_MAX <= cversion <= _INT_MAX:
                cversion = (cversion + _INT_MAX + 1 & 0xFFFFFFFF) - _INT_MAX - 1
            owner = self.owner
            if owner < 0 and (owner == CONTAINER_OWNER or owner >= TTL_OWNER_MASK):
                owner = 0
            out = BytesWriter()
            write_i64_be(out, self.czxid)
            write_i64_be(out, self.mzxid)
            write_i64_be(out, self.ctime)
            write_i64_be(out, self.mtime)
            write_i32_be(out, self.version)
            write_i32_be(out, cversion)
            write_i32_be(out, self.aversion)
            write_i64_be(out, owner)
            write_i32_be(out, 0 if data is None else len(data))
            write_i32_be(out, count)
            write_i64_be(out, self.pzxid)
            packed = self.packed_stat = out.getvalue()
        return packed


def new_root() -> DataNode:
    """The root (and the /zookeeper nodes) as every fresh Apache tree has them: all zero."""
    return DataNode(b"", OPEN_ACL, 0, 0, 0)
