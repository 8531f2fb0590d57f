"""The RDB format of each Redis and Valkey version, which decides whether a full resync can succeed.

A replica drops its own data before it finds that it cannot read its master's RDB file. A newer server that becomes the
master can therefore empty the older servers that follow it. The formats were found by running Redis 6.2 to 8.2 and
Valkey 8.1 and 9.1, and from the release notes of later versions.
"""

from quorate.servers.sentinel.protocol.info_parser import parse_number

_REDIS = (((8, 8), 14), ((8, 6), 13), ((7, 4), 12), ((7, 2), 11), ((7, 0), 10), ((5, 0), 9))
"""Each RDB format, with the first server version that writes it. A server reads all formats up to its own."""
_VALKEY = 11


def can_load_rdb(replica: str, master: str) -> bool:
    """Return whether ``replica`` can load the RDB file of ``master``, or True if either version is unknown.

    Both arguments have the form of ``ParsedInfo.version``.
    """
    reads, writes = _format(replica), _format(master)
    return not reads or not writes or reads >= writes


def drops_replicas(version: str) -> bool:
    """Return whether a master of this version disconnects its replicas as soon as it becomes a replica."""
    return 0 < _release(version)[0] < 7


def _release(version: str) -> tuple[int, int]:
    """Return the major and minor version, or zeros if they cannot be parsed."""
    parts = version.partition(" ")[2].split(".")[:2]
    if len(parts) < 2 or any(str(parse_number(part)) != part for part in parts):
        return 0, 0
    return int(parts[0]), int(parts[1])


def _format(version: str) -> int:
    """Return the RDB format, or 0 if it is unknown."""
    at = _release(version)
    if at[0] and version.startswith("valkey "):
        return _VALKEY  # Valkey 9.0 has its own format, but sends the old one to other servers.
    return next((written for first, written in _REDIS if at >= first), 0)
