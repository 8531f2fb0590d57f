"""Records survive a round trip through JSON, and any other znode content is rejected."""

import pytest

from quorate.servers.registry.state.records import (
    CRITICAL,
    PASSING,
    TTL,
    Check,
    Instance,
    InvalidRecordError,
    Node,
    check_from_fields,
    decode_name,
    encode_name,
    is_imported,
    pack,
    to_fields,
    unpack_instance,
    unpack_node,
    without_check,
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
        b'{"service":"web","id":"w1","meta":[]}',
        b'{"service":"web","id":"w1","checks":[7]}',
    ],
)
def test_invalid_record_is_rejected(data: bytes) -> None:
    with pytest.raises(InvalidRecordError):
        unpack_instance(data)


@pytest.mark.parametrize("id", ["w1", "host:web:80", "a/b", ".", "..", "ä@n", "%2F"])
def test_znode_name_round_trip(id: str) -> None:
    name = encode_name(id)
    assert not set("/@") & set(name)
    assert name not in (".", "..")
    assert decode_name(name) == id


def test_health_is_that_of_the_worst_check() -> None:
    assert WEB.health == PASSING
    assert WEB.with_check(Check("other")).health == CRITICAL
    assert WEB.with_check(CHECK._replace(status=CRITICAL)).health == CRITICAL
    assert WEB._replace(override="OUT_OF_SERVICE").health == CRITICAL


def test_an_override_that_is_up_leaves_the_health_to_the_checks() -> None:
    assert WEB._replace(override="UP").health == PASSING
    assert Node("n", checks=(CHECK, Check("other", status="warning"))).health == "warning"


@pytest.mark.parametrize("record", [Instance("web", "w1"), Node("n")])
def test_a_check_is_added_replaced_and_removed_by_its_id(record: Instance | Node) -> None:
    first, second, changed = Check("a"), Check("b"), Check("b", status=PASSING)
    both = record.with_check(first).with_check(second).with_check(changed)
    assert (both.checks, both.check("b"), both.check("c")) == ((first, changed), changed, None)


def test_removing_a_missing_check_is_no_change() -> None:
    other = Check("other")
    assert without_check(WEB.with_check(other), other.id) == WEB
    assert without_check(WEB, other.id) == WEB


def test_a_tag_or_the_metadata_marks_a_secure_port() -> None:
    marked = [WEB, WEB._replace(tags=("secure=true",)), WEB._replace(meta={"secure": "True"})]
    assert [one.secure for one in marked] == [False, True, True]


def test_only_consuls_ids_need_their_node_to_be_unique() -> None:
    found = [WEB._replace(source=source) for source in ("consul", "eureka", "curator")]
    assert [(one.unique_id, is_imported(one)) for one in found] == [("n1:w1", False), ("w1", False), ("w1", True)]


def test_the_fields_of_a_check_and_of_an_instance_are_separate() -> None:
    assert check_from_fields(to_fields(CHECK)) == CHECK
    assert to_fields(Instance("web", "w1", checks=(CHECK,), created=7)) == {"service": "web", "id": "w1"}
    with pytest.raises(InvalidRecordError, match="not a check"):
        check_from_fields({"id": 7})
