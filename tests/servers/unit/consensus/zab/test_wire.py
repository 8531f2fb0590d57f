"""Apache ZooKeeper's quorum wire format: messages round-trip in any fragments, and malformed input is rejected."""

import struct

import pytest

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab import wire
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.consensus.zab.messages import (
    REQUEST,
    REVALIDATE,
    SYNC,
    AckEpoch,
    Acks,
    Activate,
    Commits,
    Diff,
    FollowerInfo,
    LeaderInfo,
    Message,
    NewLeader,
    Notification,
    Packet,
    Ping,
    Proposals,
    Service,
    Snap,
    State,
    Trunc,
    UpToDate,
    Vote,
    ZabEntry,
)

pytestmark = pytest.mark.slow


def entry(zxid: int, body: bytes = b"") -> ZabEntry:
    return ZabEntry(zxid, struct.pack(">qiqqi", 1, 2, zxid, 3, 5) + body)


class Parser:
    """A snapshot parser for a stream of eight bytes."""

    def __init__(self) -> None:
        self.done = False
        self.leftover = b""
        self.taken = b""

    def feed(self, data: bytes) -> None:
        self.taken += data
        if len(self.taken) >= 8:
            self.done = True
            self.taken, self.leftover = self.taken[:8], self.taken[8:]


def decoder() -> wire.PacketDecoder:
    return wire.PacketDecoder(Parser, 1 << 20)


MESSAGES: list[Message] = [
    FollowerInfo(3, 7, False, 9),
    FollowerInfo(4, 0, True),
    LeaderInfo(8),
    AckEpoch(0x700000002, 7),
    AckEpoch(0x700000002, -1),
    Diff(0x700000002),
    Trunc(0x700000001),
    Proposals([entry(0x700000001, b"x" * 100), entry(0x700000002)]),
    Proposals([entry(0x700000003, b"y")], inform=True),
    Commits(0x700000001, 0x700000003),
    NewLeader(0x800000000, b"server.1=a:1:2:participant\nversion=0"),
    Acks(0x800000000, 0x800000000),
    UpToDate(),
    Acks(0x800000002, 0x800000040),
    Ping(0x800000001),
    Ping(0x800000001, b"\x01" * 12),
    Service(REQUEST, b"abc", (("digest", "bob:x"), ("ip", "127.0.0.1"))),
    Service(REQUEST, b"", ()),
    Service(REVALIDATE, b"\0" * 12, None, -1),
    Service(SYNC, None, None, 0),
]


def decode(data: bytes, piece: int) -> list[Packet]:
    reader = decoder()
    out: list[Packet] = []
    for start in range(0, len(data), piece):
        out += reader.feed(data[start : start + piece])
    return out


def joined(messages: list[Packet]) -> list[Packet]:
    """Merge runs that arrived in fragments, as the decoder does when they arrive together."""
    out: list[Packet] = []
    for message in messages:
        last = out[-1] if out else None
        if isinstance(message, Proposals) and isinstance(last, Proposals) and last.inform == message.inform:
            last.entries.extend(message.entries)
        elif isinstance(message, Acks | Commits) and type(last) is type(message) and last.last + 1 == message.first:
            last.last = message.last
        else:
            out.append(message)
    return out


@pytest.mark.parametrize("piece", [1, 3, 20, 57, 1 << 20])
def test_packets_survive_any_fragmentation(piece: int) -> None:
    data = b"".join(map(wire.encode, MESSAGES))
    assert joined(decode(data, piece)) == MESSAGES


def test_packet_encoding_matches_apache() -> None:
    assert wire.encode(Acks(5, 6)) == bytes.fromhex(
        "00000003 0000000000000005 ffffffff ffffffff 00000003 0000000000000006 ffffffff ffffffff"
    )
    assert wire.encode(FollowerInfo(1, 2, False)) == bytes.fromhex(
        "0000000b 0000000200000000 00000014 0000000000000001 00010000 0000000000000000 ffffffff"
    )
    assert wire.packet_count(Acks(5, 6)) == 2


@pytest.mark.parametrize("piece", [1, 7, 1000])
def test_snapshot_stream_between_packets(piece: int) -> None:
    data = (
        wire.encode(Snap(0x100000005))
        + b"12345678"
        + wire.SNAPSHOT_SIGNATURE
        + wire.encode(NewLeader(0x200000000))
        + wire.encode(UpToDate())
    )
    snap, *rest = decode(data, piece)
    assert isinstance(snap, Snap)
    assert snap.zxid == 0x100000005
    assert isinstance(snap.snapshot, Parser)
    assert snap.snapshot.taken == b"12345678"
    assert rest == [NewLeader(0x200000000), UpToDate()]


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (struct.pack(">iqi", 2, 1, 2 << 20) + bytes(20), "2097152 bytes of data"),
        (struct.pack(">iqi", 2, 1, -2) + bytes(20), "-2 bytes of data"),
        (struct.pack(">iqii", 99, 1, -1, -1), "unknown type 99"),
        (struct.pack(">iqi", 1, 1, 0) + struct.pack(">i", 70000) + bytes(20), "70000 identities"),
        (struct.pack(">iqi", 1, 1, 0) + struct.pack(">ii", 1, 2 << 20) + bytes(20), "identity of 2097152 bytes"),
        (wire.encode(Proposals([ZabEntry(7, entry(8).payload)])), "no transaction of that zxid"),
        (struct.pack(">iqii", 2, 7, -1, -1), "no transaction of that zxid"),
        (struct.pack(">iqii", 11, 7, -1, -1), "without the learner's sid"),
        (struct.pack(">iqi", 11, 7, 12) + struct.pack(">qi", 1, 1) + b"\xff" * 4, "quorum protocol 0x1"),
        (wire.encode(Snap(1)) + b"12345678" + b"not the signature", "signature"),
    ],
)
def test_malformed_packets_are_refused(data: bytes, message: str) -> None:
    with pytest.raises(RemoteProtocolError, match=message):
        decoder().feed(data)


def test_notifications() -> None:
    notification = Notification(State.LOOKING, Vote(3, 0x500000002, 5), 9, config=b"server.1=x")
    data = wire.encode_notification(notification)
    assert struct.unpack_from(">i", data)[0] == len(data) - 4
    assert wire.decode_notification(data[4:]) == notification
    assert wire.decode_notification(data[4 : 4 + 28]).vote == Vote(3, 0x500000002, 5)
    older = wire.decode_notification(data[4 : 4 + 36].ljust(40, b"\0"))
    assert older.version == 0
    assert older.vote == Vote(3, 0x500000002, 5)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        bytes(27),
        struct.pack(">iqqqqi", 9, 1, 1, 1, 1, 2) + bytes(4),
        struct.pack(">iqqqqi", 0, 1, 1, 1, 1, 2) + b"\x7f\xff\xff\xff",
    ],
)
def test_malformed_notifications_are_refused(body: bytes) -> None:
    with pytest.raises(RemoteProtocolError):
        wire.decode_notification(body)


def test_initial_message() -> None:
    data = wire.encode_initial_message(2, "127.0.0.1:3888")
    assert wire.decode_initial_message(data) == (2, len(data))
    assert all(wire.decode_initial_message(data[:size]) is None for size in range(len(data)))
    assert wire.decode_initial_message(struct.pack(">q", 4)) == (4, 8)
    with pytest.raises(RemoteProtocolError, match="unknown protocol"):
        wire.decode_initial_message(struct.pack(">q", -7))
    with pytest.raises(RemoteProtocolError, match="address of 9999 bytes"):
        wire.decode_initial_message(struct.pack(">qqi", -65536, 1, 9999))


@pytest.mark.parametrize(("first", "count"), [(1, 2), (0xFF, 2), (0xFFF0, 700), (0xFFFFFF00, 256)])
def test_run_encodes_as_individual_packets(first: int, count: int) -> None:
    first += 7 << 32
    last = first + count - 1
    packets = b"".join(wire.encode(Commits(zxid, zxid)) for zxid in range(first, last + 1))
    assert wire.encode(Commits(first, last)) == packets
    assert wire.PacketDecoder(None, 100).feed(packets) == [Commits(first, last)]
    apart = Commits(8 << 32, 8 << 32)
    assert wire.PacketDecoder(None, 100).feed(packets + wire.encode(apart)) == [Commits(first, last), apart]


def test_a_run_ends_at_the_first_other_packet() -> None:
    first = (7 << 32) + 200
    for last in range(first, first + 600):
        messages = [Commits(first, last), Acks(last + 1, last + 300), Acks(last + 302, last + 302)]
        decoder = wire.PacketDecoder(None, 100)
        assert decoder.feed(b"".join(map(wire.encode, messages))) == messages
        assert decoder.packets == sum(map(wire.packet_count, messages))


def packet(type_: int, data: bytes | None, zxid: int = 0) -> bytes:
    return struct.pack(">iqi", type_, zxid, -1 if data is None else len(data)) + (data or b"") + b"\xff" * 4


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (packet(wire.COMMITANDACTIVATE, None), "without the next leader's sid"),
        (packet(wire.INFORMANDACTIVATE, bytes(7)), "without the next leader's sid"),
        (packet(wire.PROPOSAL, bytes(31)), "no transaction of that zxid"),
        (packet(wire.FOLLOWERINFO, bytes(7)), "without the learner's sid"),
        (packet(wire.FOLLOWERINFO, bytes(8)), "quorum protocol 0x0"),
        (packet(wire.ACKEPOCH, None), "without the current epoch"),
        (packet(wire.ACKEPOCH, bytes(3)), "without the current epoch"),
        (struct.pack(">iqiii", REQUEST, 0, 0, 1, 1) + b"\xff" + bytes(4), "identity is not UTF-8"),
        (wire.encode(Snap(1)), "only a leader may send it"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_packet_of_a_learner_that_lacks_a_field_is_refused(data: bytes, message: str) -> None:
    with pytest.raises(RemoteProtocolError, match=message):
        wire.PacketDecoder(None, 100).feed(data)


def test_identities_of_one_packet_are_bounded_together() -> None:
    data = wire.encode(Service(REQUEST, b"", (("digest", "x" * 600_000),) * 2))
    with pytest.raises(RemoteProtocolError, match="with its identities"):
        wire.PacketDecoder(None, 100).feed(data[:-1])


def test_activations_and_the_followerinfo_of_an_older_server_are_decoded() -> None:
    activations = [Activate(7, 3), Activate(8, 2, entry(8))]
    older = packet(wire.FOLLOWERINFO, struct.pack(">qi", 4, wire.PROTOCOL_VERSION))
    assert decoder().feed(b"".join(map(wire.encode, activations)) + older) == [*activations, FollowerInfo(4, 0, False)]


def test_only_usable_addresses_of_an_initial_message_are_dialled() -> None:
    data = wire.encode_initial_message(2, "a:1|0.0.0.0:2|[::]:3|no-port|b:0|é:4|c\t:5|[::1]:6")
    assert wire.announced_addresses(data) == [Address("a", 1), Address("::1", 6)]


@pytest.mark.parametrize(("addresses", "protocol"), [("a:1", -65536), ("a:1|b:2", -65535)])
def test_only_several_addresses_need_the_second_protocol(addresses: str, protocol: int) -> None:
    assert struct.unpack_from(">q", wire.encode_initial_message(2, addresses)) == (protocol,)
