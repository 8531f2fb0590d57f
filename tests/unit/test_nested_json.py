"""JSON that is nested too deeply for Python is malformed like any other, wherever a client can put it."""

import pytest

from quorate.consul.acl import rules
from quorate.errors import RemoteProtocolError
from quorate.kv.protocol import decisions
from quorate.kv.protocol.items import StoredItem
from quorate.registry import curator
from quorate.registry.catalog import records

NESTED = b'{"a":' * 100_000


def test_in_the_rules_of_a_policy() -> None:
    with pytest.raises(ValueError, match="nested too deeply"):
        rules.parse(NESTED.decode())


def test_in_a_decision() -> None:
    with pytest.raises(RemoteProtocolError, match="holds no decision"):
        decisions.is_commit(StoredItem(b"k", NESTED, 1, 1, 1))


def test_in_a_node_that_the_registry_watches() -> None:
    assert curator._fields(NESTED) is None
    with pytest.raises(records.InvalidRecordError):
        records._loaded(NESTED, records.Instance, (), ())
