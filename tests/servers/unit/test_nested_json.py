"""JSON that exceeds Python's recursion limit is treated as malformed wherever a client can supply it."""

import pytest

from quorate.servers.consul.acl import rules
from quorate.servers.registry.curator import bridge
from quorate.servers.registry.state import records

NESTED = b'{"a":' * 100_000


def test_nested_acl_policy_rules() -> None:
    with pytest.raises(ValueError, match="nested too deeply"):
        rules.parse(NESTED.decode())


def test_nested_registry_znode() -> None:
    assert bridge._fields(NESTED) is None
    with pytest.raises(records.InvalidRecordError):
        records.unpack_instance(NESTED)
