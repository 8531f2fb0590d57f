"""The digest of a tree, version 2, by which members notice that their trees differ (DigestCalculator, AdHash).

A node's digest is the CRC-32 of its path, data and persisted Stat. A tree's is the sum of its nodes', so that a change
costs the nodes it touches and the order of changes does not matter. Apache's sum goes round at 2**64, which no tree of
fewer than 2**32 nodes reaches. The leader puts the digest that the tree will have into every transaction. Nodes below
``/zookeeper/`` count nothing, because members keep quota statistics each for itself; the access list is not part of it either.
"""

import zlib
from typing import Final

from quorate.common.fast_bytes import BytesWriter, write_i32_be, write_i64_be
from quorate.zookeeper.tree.data_node import DataNode
from quorate.zookeeper.tree.outstanding_changes import ChangeRecord

DIGEST_VERSION: Final = 2
crc32: Final = zlib.crc32
"""Compiled code looks up an imported name at each call, but not a Final one."""

_COPIED: Final = 4096
"""Data up to here is copied to one piece, for a second call costs more."""


def node_digest(path: str, node: DataNode | ChangeRecord) -> int:
    """The digest of ``node`` as it is now, or as it will be: 0 to 2**32 - 1."""
    if path.startswith("/zookeeper/"):
        return 0
    out = BytesWriter()
    if path != "/":
        out.write(path.encode())
    crc = 0
    data = node.data
    if data is not None:
        if len(data) < _COPIED:
            out.write(data)
        else:
            crc = crc32(data, crc32(out.getvalue()))
            out.truncate(0)
    write_i64_be(out, node.czxid)
    write_i64_be(out, node.mzxid)
    write_i64_be(out, node.pzxid)
    write_i64_be(out, node.ctime)
    write_i64_be(out, node.mtime)
    write_i32_be(out, node.version)
    write_i32_be(out, node.cversion)
    write_i32_be(out, node.aversion)
    write_i64_be(out, node.owner)
    return crc32(out.getvalue(), crc)
