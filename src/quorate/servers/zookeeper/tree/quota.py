"""Quotas: limits on the nodes and bytes below a path (StatsTrack, Quotas, PathTrie, ZooKeeperServer.checkQuota).

The node ``/zookeeper/quota/a/b/zookeeper_limits`` holds the limit on ``/a/b``. Its sibling ``zookeeper_stats`` holds
the current usage, which every member updates locally as it applies transactions. A node is subject to its own limit, or
else to that of its deepest ancestor that has one.

Both nodes hold text such as ``count=1,bytes=2``, or with hard limits
``count=-1,bytes=-1=;byteHardLimit=2;countHardLimit=1``; -1 means no limit. Only hard limits are enforced, and only with
``enforceQuota``. Malformed text is rejected in writes. Older releases stored it, and it then means no limit.
"""

import re
from typing import Final

from quorate.servers.zookeeper.protocol.constants import QUOTA_ROOT
from quorate.servers.zookeeper.tree.data_node import DataNode

LIMITS: Final = "zookeeper_limits"
STATS: Final = "zookeeper_stats"
_PREFIX: Final = QUOTA_ROOT + "/"

_PAIR = re.compile(r"([^=,;]+)=([+-]?[0-9]{1,19})?(?:=[^,;]*)?\Z")
_SEPARATORS = re.compile(r"[,;]+")


def parse_stats(data: bytes | None) -> dict[str, int]:
    """Parse the text of a limits or stats node. An empty value becomes -1, and malformed pairs are skipped."""
    if not data:
        return {}
    stats: dict[str, int] = {}
    for pair in _SEPARATORS.split(data.decode("utf-8", "replace")):
        match = _PAIR.match(pair)
        if match is not None:
            stats[match[1]] = int(match[2] or -1)
    return stats


def is_valid_write(path: str, data: bytes | None) -> bool:
    """Return whether a client may write ``data`` to ``path`` (PrepRequestProcessor.validateQuotaData, since 3.10).

    A limits or stats node must belong to a path other than the root, and hold only well-formed pairs.
    """
    if not path.startswith(_PREFIX) or not path.endswith(("/" + LIMITS, "/" + STATS)):
        return True
    if data is None or path.rindex("/") == len(QUOTA_ROOT):
        return False
    text = data.decode("utf-8", "replace").rstrip(",;")
    return not text or all(map(_is_valid_pair, _SEPARATORS.split(text)))


def _is_valid_pair(pair: str) -> bool:
    match = _PAIR.match(pair)
    return match is not None and "=" in pair.rstrip("=") and -(1 << 63) <= int(match[2] or 0) < 1 << 63


def format_stats(stats: dict[str, int]) -> bytes:
    """Format the text as Java does: count, bytes, a ``=`` that stops old parsers, and the other keys in order."""
    text = f"count={stats.get('count', -1)},bytes={stats.get('bytes', -1)}"
    others = [f";{key}={stats[key]}" for key in sorted(stats) if key != "count" and key != "bytes"]
    return (text + "=" + "".join(others) if others else text).encode()


def limits_path(path: str) -> str:
    return f"{QUOTA_ROOT}{path}/{LIMITS}"


def stats_path(path: str) -> str:
    return f"{QUOTA_ROOT}{path}/{STATS}"


def limited_by(path: str) -> str | None:
    """Return the path that the limits node ``path`` applies to, or None if it is not a limits node."""
    return _subject(path, LIMITS)


def measured_by(path: str) -> str | None:
    """Return the path that the stats node ``path`` measures, or None if it is not a stats node."""
    return _subject(path, STATS)


def _subject(path: str, name: str) -> str | None:
    if not path.startswith(_PREFIX) or not path.endswith("/" + name):
        return None
    # A quota on the root would have an empty path here, and Apache ignores it.
    return path[len(QUOTA_ROOT) : -len(name) - 1] or None


def covering(limited: set[str], path: str) -> str | None:
    """Return the deepest path in ``limited`` that is ``path`` or one of its ancestors."""
    while path not in limited:
        slash = path.rfind("/")
        if slash <= 0:
            return None
        path = path[:slash]
    return path


def measure(nodes: dict[str, DataNode], path: str) -> dict[str, int]:
    """Return the node count and data bytes of the subtree at ``path``, including its root; zeros if it is absent."""
    count = size = 0
    waiting = [path]
    while waiting:
        path = waiting.pop()
        node = nodes.get(path)
        if node is not None:
            count += 1
            if node.data is not None:
                size += len(node.data)
            if node.children is not None:
                waiting += [f"{path}/{name}" for name in node.children]
    return {"count": count, "bytes": size}


def exceeds(nodes: dict[str, DataNode], limited: set[str], path: str, bytes_diff: int, count_diff: int) -> bool:
    """Return whether a change at ``path`` would exceed a hard limit, based on the applied ``nodes``.

    A create adds one node and the bytes of its data. A setData adds no node, and the difference in bytes.
    """
    if not limited:
        return False
    subject = covering(limited, path)
    if subject is None:
        return False
    node = nodes.get(limits_path(subject))
    if node is None:
        return False
    limits = parse_stats(node.data)
    count_limit = limits.get("countHardLimit", -1)
    bytes_limit = limits.get("byteHardLimit", -1)
    if count_limit < 0 and bytes_limit < 0:
        return False
    node = nodes.get(stats_path(subject))
    if node is None:
        return False
    stats = parse_stats(node.data)
    if count_limit >= 0 and count_diff != 0 and stats.get("count", -1) + count_diff > count_limit:
        return True
    return bytes_limit >= 0 and bytes_diff != 0 and stats.get("bytes", -1) + bytes_diff > bytes_limit
