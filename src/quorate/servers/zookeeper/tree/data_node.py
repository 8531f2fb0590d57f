"""One znode in memory, and its Stat (DataNode.java)."""

from typing import Final

from quorate.common.fast_bytes import BytesWriter, write_i32_be, write_i64_be
from quorate.common.mypyc import mypyc_attr
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Acl
from quorate.servers.zookeeper.protocol.constants import CONTAINER_OWNER, TTL_OWNER_MASK

_INT_MAX: Final = 0x7FFFFFFF


@mypyc_attr(acyclic=True)
class DataNode:
    """A znode. Times are in milliseconds since the epoch. Versions are signed 32-bit integers that wrap as in Java."""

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

    # The defaults are for ``DataNode.__new__(DataNode)``, which calls __init__ when this module is compiled.
    def __init__(
        self, data: bytes | None = None, acl: Acl = OPEN_ACL, owner: int = 0, zxid: int = 0, time: int = 0
    ) -> None:
        self.data = data
        self.acl = acl
        self.owner = owner
        """The ephemeralOwner: 0, a session id, or a container or TTL mark from ``zookeeper.protocol.constants``."""
        self.czxid = zxid
        self.mzxid = zxid
        self.pzxid = zxid
        self.ctime = time
        self.mtime = time
        self.version = 0
        self.cversion = 0
        self.aversion = 0
        self.children: set[str] | None = None
        """The names (not paths) of the children. It is None if there are none, because most nodes are leaves."""
        self.packed_stat: bytes | None = None
        """The cached encoding of the Stat. Any change of one of its fields must reset it to None."""
        self.digest = 0
        """This node's contribution to the tree's digest (digest.py)."""

    def stat(self) -> bytes:
        """Return the encoded Stat for clients, which has 68 bytes.

        Two fields differ from the stored ones (DataNode.copyStat): cversion also counts deletions, and only ephemeral
        nodes have an owner.
        """
        packed = self.packed_stat
        if packed is None:
            data = self.data
            children = self.children
            count = 0 if children is None else len(children)
            # The stored value counts the children ever created. Clients see the count of creations and deletions.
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
    """Return a node with all fields zero, like the root and the /zookeeper nodes of a new Apache tree."""
    return DataNode(b"", OPEN_ACL, 0, 0, 0)
