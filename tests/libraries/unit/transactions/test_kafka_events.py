"""The buffer of a Kafka branch, and its entry in the decision log."""

import sys
from typing import Any

import pytest

from quorate.errors import RemoteProtocolError, UsageError
from quorate.transactions import gtid as gtids
from quorate.transactions.participants.kafka import entries
from quorate.transactions.participants.kafka.client import Position, Producer
from quorate.transactions.participants.kafka.entries import IdEntry, Status
from quorate.transactions.participants.kafka.events import Event, Events, Group, Offset
from quorate.transactions.protocol.decision_log import Register

EVENT = Event("orders", 2, 1234, b"\xff", None, (("a", b""), ("a", None)))
ENTRY = IdEntry(
    "name",
    7,
    gtids.new("shop", 1e9, 5.0, 1),
    Status.OPEN,
    Producer("id", 1000, 3, 60_000),
    1e9,
    [EVENT],
    [Offset(Group("billing", 4, "member", "instance"), "orders", 0, 17, 2, "note")],
    2,
    Position("orders", 2, 99),
)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"topic": "a b"}, "not a valid topic name"),
        ({"key": 7}, "key is of type int, expected bytes, str or None"),
        ({"value": {"a": 1}}, "value is of type dict"),
        ({"value": "\ud800"}, "value cannot be encoded"),
        ({"headers": ["a"]}, "headers must be a mapping"),
        ({"headers": {b"a": b""}}, "name is of type bytes"),
        ({"partition": -1}, "partition is -1, expected an integer from 0"),
        ({"timestamp_ms": 1.5}, "timestamp_ms is 1.5"),
    ],
)
def test_invalid_record_is_refused_at_once(arguments: dict[str, Any], message: str) -> None:
    events = Events("events")
    with pytest.raises(UsageError, match=message):
        events.send(**{"topic": "orders", **arguments})
    assert events.seal() == ([], [])


@pytest.mark.parametrize(
    ("offsets", "group"), [({"orders": 1}, "g"), ({("orders", 0): -1}, "g"), ([1], "g"), ({}, ""), ({}, b"CGMDv9:")]
)
def test_invalid_offsets_are_refused_at_once(offsets: Any, group: Any) -> None:
    with pytest.raises(UsageError, match="expected"):
        Events("events").send_offsets(offsets, group)


def test_last_offset_of_a_partition_counts() -> None:
    events = Events("events")
    metadata = b"CGMDv2:" + (5).to_bytes(4, sys.byteorder) + b"billing\0member\0\0instance\0"
    events.send_offsets({("orders", 0): 1}, metadata)
    events.send_offsets({("orders", 0): 2}, metadata)
    assert events.seal()[1] == [Offset(Group("billing", 5, "member", "instance"), "orders", 0, 2)]


def test_mutable_value_is_copied() -> None:
    events, value = Events("events"), bytearray(b"a")
    events.send("orders", value)  # type: ignore[arg-type]  # callers without type checks pass buffers
    value[0] = 0
    assert events.seal()[0][0].value == b"a"


def test_nothing_is_accepted_after_the_end() -> None:
    events = Events("events")
    events.seal()
    with pytest.raises(UsageError, match="no longer active"):
        events.send("orders")


@pytest.mark.parametrize("entry", [ENTRY, ENTRY._replace(events=None, position=None)])
def test_entry_round_trip(entry: IdEntry) -> None:
    assert entries.unpack(Register("name", 7, entry.pack())) == entry


@pytest.mark.parametrize("value", [b"", b"[]", b'{"v":2}', ENTRY._replace(producer=None).pack(), ENTRY.pack()[:-1]])
def test_invalid_entry(value: bytes) -> None:
    with pytest.raises(RemoteProtocolError, match="the register name of the decision log is invalid"):
        entries.unpack(Register("name", 1, value))


def test_limit_applies_to_the_encoded_size() -> None:
    events = [EVENT._replace(value=bytes(300))]
    assert entries.fit(events, 500)
    assert not entries.fit(events, 400)
