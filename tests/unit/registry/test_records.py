"""Records survive a round trip through JSON, and any other znode content is rejected."""

import pytest

from quorate.registry.state.records import (
    CRITICAL,
    PASSING,
    TTL,
    Check,
    Instance,
    InvalidRecordError,
    Node,
    instance_name,
    pack,
    split_instance_name,
    unpack_instance,
    unpack_node,
)

CHECK = Check("service:w1", "Service 'web' check", PASSING, kind=TTL, ttl_ms=15_000)
WEB = Instance(
    "web", "w1", "n1", "10.0.0.5", 80, ("a", "b"), {"env": "prod"}, (10, 1), (CHECK,), extra={"consul": {"Proxy": None}}
)


def test_pack_and_unpack_round_trip() -> None:
    assert unpack_instance(pack(WEB)) == WEB
    assert unpack_instance(pack(Instance("web", "w1"))) == Instance("web", "w1")
    node = Node("n1", "some-uuid", "10.0.0.5", {"lan": "10.0.0.5"}, {"a": "b"}, (CHECK,))
    assert unpack_node(pack(node)) == node


def test_defaults_are_not_stored() -> None:
    assert pack(Instance("web", "w1")) == b'{"v":1,"service":"web","id":"w1"}'


def test_fields_of_a_later_version_are_ignored() -> None:
    data = b'{"v":2,"service":"web","id":"w1","new":1,"checks":[{"id":"c","newer":2}]}'
    assert unpack_instance(data) == Instance("web", "w1", checks=(Check("c"),))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[]",
        b"7",
        b'{"service":"web"}',
        b'{"service":"web","id":7}',
        b'{"service":"web","id":"w1","port":"80"}',
        b'{"service":"web","id":"w1","tags":[1]}',
        b'{"service":"web","id":"w1","weights":[1]}',
        b'{"service":"web","id":"w1","meta":{"a":1}}',
        b'{"service":"web","id":"w1","checks":[{}]}',
        b'{"service":"web","id":"w1","checks":[{"id":"c","ttl_ms":"x"}]}',
        b'{"service":"web","id":"w1","checks":7}',
        b'{"service":"web","id":"w1","checks":[7]}',
    ],
)
def test_invalid_record_is_rejected(data: bytes) -> None:
    with pytest.raises(InvalidRecordError):
        unpack_instance(data)


@pytest.mark.parametrize("id", ["w1", "host:web:80", "a/b", ".", "..", "ä@n", "%2F"])
@pytest.mark.parametrize("node", ["n1", "a@b"])
def test_znode_name_round_trip(id: str, node: str) -> None:
    name = instance_name(id, node)
    assert "/" not in name
    assert name not in (".", "..")
    assert split_instance_name(name) == (id, node)


def test_health_is_that_of_the_worst_check() -> None:
    assert WEB.health == PASSING
    assert WEB.with_check(Check("other")).health == CRITICAL
    assert WEB.with_check(CHECK._replace(status=CRITICAL)).health == CRITICAL
    assert WEB._replace(override="OUT_OF_SERVICE").health == CRITICAL
