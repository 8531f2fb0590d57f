"""The Paxos wire format: messages round-trip, and invalid input is rejected before memory is allocated."""

import struct
from collections.abc import Callable
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.errors import RemoteProtocolError, UsageError
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.members import PaxosMember, pack, unpack
from quorate.servers.consensus.paxos.messages import (
    Accept,
    Accepted,
    AcceptSync,
    Behind,
    Heartbeat,
    HeartbeatReply,
    Lead,
    Message,
    Nack,
    PaxosEntry,
    Prepare,
    Probe,
    ProbeReply,
    Promise,
    ReadReply,
    ReadRequest,
)

pytestmark = pytest.mark.slow

numbers = st.integers(0, (1 << 64) - 1)
entries = st.lists(st.builds(PaxosEntry, st.integers(0, 2), st.binary(max_size=50)), max_size=4).map(tuple)
messages: st.SearchStrategy[Message] = st.one_of(
    st.builds(Probe, numbers),
    st.builds(ProbeReply, numbers, st.booleans(), numbers),
    st.builds(Prepare, numbers, numbers, numbers, numbers, numbers),
    st.builds(Promise, numbers, numbers, numbers, numbers, numbers, entries),
    st.builds(AcceptSync, numbers, numbers, entries, numbers),
    st.builds(Accept, numbers, numbers, entries, numbers),
    st.builds(Accepted, numbers, numbers),
    st.builds(Behind, numbers, numbers),
    st.builds(Lead, numbers),
    st.builds(ReadRequest, numbers),
    st.builds(ReadReply, numbers, st.integers(-1, (1 << 63) - 1)),
    st.builds(Nack, numbers, numbers),
    st.builds(Heartbeat, numbers, numbers, numbers),
    st.builds(HeartbeatReply, numbers, numbers),
)


@given(st.lists(messages, max_size=5), st.integers(1, 50))
def test_messages_round_trip_under_any_fragmentation(sent: list[Message], cut: int) -> None:
    pieces = [piece for message in sent for piece in wire.pack(message)]
    data = wire.frame(pieces)
    frames = wire.Frames()
    found = [frame for at in range(0, len(data), cut) for frame in frames.feed(data[at : at + cut])]
    assert len(found) == 1
    assert [wire.unpack(kind, body) for kind, body in wire.items(found[0])] == sent


@given(st.integers(0, 20), st.binary(max_size=80))
def test_arbitrary_bytes_raise_only_protocol_errors(kind: int, body: bytes) -> None:
    calls: tuple[Callable[[], object], ...] = (
        lambda: wire.unpack(kind, body),
        lambda: wire.items(body),
        lambda: unpack(body),
    )
    for call in calls:
        with suppress(RemoteProtocolError):
            call()


def test_lengths_are_checked_before_buffering() -> None:
    with pytest.raises(RemoteProtocolError, match="a frame of 4294967295 bytes, expected at most"):
        wire.Frames().feed(b"\xff\xff\xff\xff")
    with pytest.raises(RemoteProtocolError, match="an item of 100 bytes where 1 are left"):
        wire.items(struct.pack(">BI", wire.PROBE, 100) + b"x")
    with pytest.raises(RemoteProtocolError, match="an entry of kind 0 and 1000 bytes where 2 bytes are left"):
        wire.unpack(wire.ACCEPT, bytes(24) + struct.pack(">BI", 0, 1000) + b"xx")
    with pytest.raises(RemoteProtocolError, match="unknown kind 77"):
        wire.unpack(77, b"")


def test_members_are_packed_in_order_and_bounded() -> None:
    members = (PaxosMember(3, {"peer": "h3:1"}), PaxosMember(1, {"peer": "h1:1", "client": "h1:2"}), PaxosMember(2, {}))
    assert unpack(pack(members)) == (members[1], members[2], members[0])
    with pytest.raises(UsageError, match="40 members: expected at most 31"):
        pack([PaxosMember(sid, {}) for sid in range(1, 41)])
    with pytest.raises(UsageError, match="member 1: its addresses take 2005 bytes"):
        pack([PaxosMember(1, {"peer": "x" * 2000})])
    with pytest.raises(RemoteProtocolError, match=r"invalid member list: 2 members with sids \[1, 1\]"):
        unpack(struct.pack(">HHHHH", 2, 1, 0, 1, 0))


def test_accept_encoding() -> None:
    message = Accept(0x10001, 7, (PaxosEntry(0, b"ab"), PaxosEntry(1, b"")), 6)
    assert wire.frame(wire.pack(message)).hex() == (
        "00000029" "06" "00000024"
        "0000000000010001" "0000000000000007" "0000000000000006"
        "00" "00000002" "6162" "01" "00000000"
    )  # fmt: skip


@pytest.mark.parametrize(
    ("decode", "problem"),
    [
        (lambda: wire.unpack(wire.ACCEPT, bytes(24 + 4)), "an entry of 4 bytes is shorter than its header"),
        (lambda: wire.unpack(wire.ACCEPT, bytes(24) + struct.pack(">BI", 3, 0)), "an entry of kind 3"),
        (lambda: wire.unpack(wire.LEAD, bytes(7)), "a message of kind 9 in 7 bytes"),
        (lambda: wire.items(bytes(4)), "an item of 4 bytes is shorter than its header"),
    ],
)
def test_malformed_item_is_a_protocol_error(decode: Callable[[], object], problem: str) -> None:
    with pytest.raises(RemoteProtocolError, match=problem):
        decode()
