"""The tree digest, version 2, with which members detect that their trees differ (DigestCalculator, AdHash).

A node's digest is the CRC-32 of its path, data and persisted Stat. The tree's digest is the sum over its nodes, so an
update costs only the changed nodes, and their order does not matter. Apache's sum wraps at 2**64, which a tree of fewer
than 2**32 nodes cannot reach.

The leader puts the digest of the resulting tree into every transaction. ACLs are not part of the digest. Neither are
the nodes below ``/zookeeper/``, because each member keeps its own quota statistics.
"""

import zlib
from typing import Final

from quorate.common.fast_bytes import BytesWriter, write_i32_be, write_i64_be
from quorate.servers.zookeeper.tree.data_node import DataNode
from quorate.servers.zookeeper.tree.outstanding_changes import ChangeRecord

DIGEST_VERSION: Final = 2
crc32: Final = zlib.crc32
"""A Final alias, because compiled code looks up an imported name on every call."""

_COPY_THRESHOLD: Final = 4096
"""Data below this size is copied into one buffer, which is cheaper than a second call of crc32."""


def node_digest(path: str, node: DataNode | ChangeRecord) -> int:
    """Return the digest of a node or a change record, from 0 to 2**32 - 1."""
    if path.startswith("/zookeeper/"):
        return 0
    out = BytesWriter()
    if path != "/":
        out.write(path.encode())
    crc = 0
    data = node.data
    if data is not None:
        if len(data) < _COPY_THRESHOLD:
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
