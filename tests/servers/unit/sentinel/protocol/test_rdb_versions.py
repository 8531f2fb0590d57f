"""RDB compatibility between versions of Redis and Valkey."""

import pytest

from quorate.servers.sentinel.protocol.rdb_versions import can_load_rdb


@pytest.mark.parametrize(
    ("replica", "master", "can"),
    [
        ("redis 7.0.15", "redis 6.2.14", True),
        ("redis 6.2.14", "redis 7.0.15", False),
        ("redis 7.0.15", "valkey 9.1.2", False),
        ("redis 8.2.3", "valkey 9.1.2", True),
        ("valkey 9.1.2", "redis 8.2.3", False),
        ("valkey 8.1.8", "valkey 9.1.2", True),
        ("valkey 9.1.2", "redis 7.0.15", True),
        ("", "redis 8.2.3", True),
        ("redis unstable", "redis 8.2.3", True),
    ],
)
def test_rdb_compatibility(replica: str, master: str, can: bool) -> None:
    """The expected values were determined by testing the real servers."""
    assert can_load_rdb(replica, master) is can
