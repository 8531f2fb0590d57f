"""Which server can take a full copy of which other one's data.

A replica that cannot read its master's snapshot has dropped its own data before it notices. So a newer server that becomes the master can empty the older ones that
follow it. Figures: the format that each version writes, found by running them (Redis 6.2 to 8.2, Valkey 8.1 and 9.1) and from the notes of later ones.
"""

from quorate.sentinel.protocol.info_parser import parse_number

_REDIS = (((8, 8), 14), ((8, 6), 13), ((7, 4), 12), ((7, 2), 11), ((7, 0), 10), ((5, 0), 9))
"""Snapshot format by the first version that writes it; a server reads all formats up to its own."""
_VALKEY = 11


def can_load_rdb(replica: str, master: str) -> bool:
    """Whether ``replica`` can load what ``master`` sends; both as in ``Instance.version``. True if one is not known."""
    reads, writes = _format(replica), _format(master)
    return not reads or not writes or reads >= writes


def drops_replicas(version: str) -> bool:
    """Whether a master closes its replicas' connections as soon as it becomes a replica itself."""
    return 0 < _release(version)[0] < 7


def _release(version: str) -> tuple[int, int]:
    """Major and minor number; zeros if they are unreadable."""
    parts = version.partition(" ")[2].split(".")[:2]
    if len(parts) < 2 or any(str(parse_number(part)) != part for part in parts):
        return 0, 0
    return int(parts[0]), int(parts[1])


def _format(version: str) -> int:
    """0 if it is not known."""
    at = _release(version)
    if at[0] and version.startswith("valkey "):
        return _VALKEY  # from 9.0 on it has a format of its own, but sends the old one to all others
    return next((written for first, written in _REDIS if at >= first), 0)
