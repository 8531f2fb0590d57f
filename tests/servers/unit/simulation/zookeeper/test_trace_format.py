"""The ZooKeeper trace formatter describes encoded messages, accepts any chunking, and never raises on garbage."""

from struct import Struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lab.simulation.zookeeper.trace_format import PortKind, ZooKeeperFormatter
from quorate.common.jute import INT, LONG, pack_buffer, pack_string
from quorate.servers.consensus.zab.messages import (
    REQUEST,
    REVALIDATE,
    SYNC,
    AckEpoch,
    Acks,
    Commits,
    Diff,
    FollowerInfo,
    LeaderInfo,
    Message,
    NewLeader,
    Notification,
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
from quorate.servers.consensus.zab.wire import SNAPSHOT_SIGNATURE, encode, encode_initial_message, encode_notification
from quorate.servers.zookeeper.persistence.snapshot import snapshot_stream
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, pack_acl
from quorate.servers.zookeeper.protocol.constants import Code, Event, Op
from quorate.servers.zookeeper.protocol.handshake import encode_connect_response, encode_expired_response
from quorate.servers.zookeeper.protocol.txns import Create, CreateSession, Error, Multi, Record, SetData, Txn
from quorate.servers.zookeeper.tree.data_tree import DataTree
from quorate.servers.zookeeper.tree.watches import event_frame

pytestmark = pytest.mark.slow

E1 = 1 << 32
SESSION = 0x1000000000A0001


def entry(counter: int, record: Record, session: int = SESSION) -> ZabEntry:
    return ZabEntry(E1 + counter, Txn(session, counter, E1 + counter, 0, record).pack())


def frame(body: bytes) -> bytes:
    return INT.pack(len(body)) + body


QUORUM: list[tuple[Message, str]] = [
    (FollowerInfo(2, 3, False), "FOLLOWERINFO from 2, accepted epoch 3"),
    (FollowerInfo(4, 3, True), "OBSERVERINFO from 4, accepted epoch 3"),
    (LeaderInfo(4), "LEADERINFO epoch 4"),
    (AckEpoch(E1 + 9, 1), "ACKEPOCH 0x100000009, current epoch 1"),
    (Diff(E1 + 4), "DIFF 0x100000004"),
    (Trunc(E1 + 4), "TRUNC 0x100000004"),
    (NewLeader(2 * E1), "NEWLEADER 0x200000000"),
    (UpToDate(), "UPTODATE"),
    (Ping(E1), "PING"),
    (Acks(E1 + 1, E1 + 3), "ACK 0x100000001..3"),
    (Acks(E1 + 1, E1 + 1), "ACK 0x100000001"),
    (Commits(E1 + 1, E1 + 2), "COMMIT 0x100000001..2"),
    (Proposals([entry(1, SetData("/a", b"x", 3))]), "PROPOSAL 0x100000001 setData /a version 3 by 0x1000000000a0001"),
    (Proposals([entry(1, CreateSession(4000), 0)], inform=True), "INFORM 0x100000001 createSession"),
    (
        Proposals([entry(1, Error(Code.NO_NODE)), entry(2, Create(Op.CREATE2, "/b", None, OPEN_ACL, False, 1))]),
        "PROPOSAL 0x100000001 error NO_NODE by 0x1000000000a0001; PROPOSAL 0x100000002 create2 /b by 0x1000000000a0001",
    ),
    (
        Proposals([entry(n, SetData("/a", b"", n)) for n in range(1, 20)]),
        "PROPOSAL 0x100000001..13 (19 transactions)",
    ),
    (
        Proposals([entry(7, Multi([SetData("/a", b"", 1), SetData("/b", b"", 1)]), 0)]),
        "PROPOSAL 0x100000007 multi [setData /a version 1, setData /b version 1]",
    ),
    (
        Service(REQUEST, Struct(">qii").pack(SESSION, 5, Op.SET_DATA) + pack_string("/a"), ()),
        "REQUEST setData /a xid 5 of 0x1000000000a0001",
    ),
    (Service(REVALIDATE, Struct(">qi").pack(SESSION, 4000)), "REVALIDATE 0x1000000000a0001 timeout 4000 ms"),
    (Service(REVALIDATE, Struct(">q?").pack(SESSION, False)), "REVALIDATE 0x1000000000a0001 not valid"),
    (Service(SYNC, None), "SYNC"),
]


@pytest.mark.parametrize(("message", "words"), QUORUM)
def test_quorum_packets(message: Message, words: str) -> None:
    assert ZooKeeperFormatter("quorum", toward_server=True).feed(encode(message)) == words


def test_frames_are_joined_and_partial_frames_reported() -> None:
    formatter = ZooKeeperFormatter("quorum", toward_server=False)
    data = encode(Diff(E1)) + encode(NewLeader(2 * E1))
    assert formatter.feed(data[:30]) == "DIFF 0x100000000"
    assert formatter.feed(data[30:32]) == "partial frame, 12 bytes so far"
    assert formatter.feed(data[32:] + encode(UpToDate())) == "NEWLEADER 0x200000000; UPTODATE"


def test_snapshot_stream_progress() -> None:
    tree = DataTree()
    data = encode(Snap(E1)) + b"".join(snapshot_stream(tree)) + SNAPSHOT_SIGNATURE
    formatter = ZooKeeperFormatter("quorum", toward_server=False)
    assert formatter.feed(data[:40]) == "SNAP stream begins"
    assert formatter.feed(data[40:60]) == "SNAP stream, 60 bytes so far"
    assert formatter.feed(data[60:] + encode(UpToDate())) == "SNAP 0x100000000 complete; UPTODATE"
    # A learner never sends a snapshot.
    assert ZooKeeperFormatter("quorum", toward_server=True).feed(data).startswith("garbage")


def test_election_messages() -> None:
    vote = Notification(State.LOOKING, Vote(3, E1 + 4, 1), 2)
    caller, called = (
        ZooKeeperFormatter("election", toward_server=True),
        ZooKeeperFormatter("election", toward_server=False),
    )
    words = "Notification LOOKING round 2 vote 3 (epoch 1, 0x100000004)"
    data = encode_initial_message(5, "10.0.0.5:3888") + encode_notification(vote)
    assert caller.feed(data[:6]) == "partial frame, 6 bytes so far"
    assert caller.feed(data[6:]) == f"greeting from 5; {words}"
    assert called.feed(encode_notification(vote) * 2) == f"{words}; {words}"


def test_client_requests() -> None:
    formatter = ZooKeeperFormatter("client", toward_server=True)
    hello = Struct(">iqiq").pack(0, E1 + 2, 4000, 0) + pack_buffer(bytes(16)) + b"\0"
    assert formatter.feed(frame(hello)) == "connect new session timeout 4000 ms, seen 0x100000002"
    set_a = Struct(">ii").pack(5, Op.SET_DATA) + pack_string("/a") + pack_buffer(b"x") + INT.pack(-1)
    assert formatter.feed(frame(set_a)) == "setData /a xid 5"
    part = Struct(">i?i").pack(Op.CREATE, False, -1) + pack_string("/m") + pack_buffer(None)
    part += pack_acl(OPEN_ACL) + INT.pack(0)
    multi = Struct(">ii").pack(6, Op.MULTI) + part + Struct(">i?i").pack(-1, True, -1)
    ping = Struct(">ii").pack(-2, Op.PING)
    close = Struct(">ii").pack(7, Op.CLOSE_SESSION)
    assert (
        formatter.feed(frame(multi) + frame(ping) + frame(close)) == "multi [create /m] xid 6; ping; closeSession xid 7"
    )
    assert formatter.feed(frame(Struct(">ii").pack(8, Op.EXISTS) + b"\xff")) == "exists malformed xid 8"
    assert formatter.feed(frame(Struct(">ii").pack(9, 777) + pack_string("/a"))) == "type 777 /a xid 9"


def test_server_responses() -> None:
    formatter = ZooKeeperFormatter("client", toward_server=False)
    assert formatter.feed(encode_connect_response(4000, SESSION, bytes(16), False)) == (
        "connected session 0x1000000000a0001 timeout 4000 ms"
    )
    header = Struct(">iqi")
    data = (
        frame(header.pack(5, E1 + 1, 0)) + frame(header.pack(6, E1 + 1, Code.NO_NODE)) + frame(header.pack(-2, E1, 0))
    )
    assert (
        formatter.feed(data)
        == "reply xid 5 zxid 0x100000001 OK; reply xid 6 zxid 0x100000001 NO_NODE; pong zxid 0x100000000"
    )
    assert formatter.feed(event_frame("/a", Event.DELETED, -1)) == "event DELETED /a zxid -1"
    assert ZooKeeperFormatter("client", toward_server=False).feed(encode_expired_response(False)) == "expired session"


def test_four_letter_word() -> None:
    formatter = ZooKeeperFormatter("client", toward_server=True)
    assert formatter.feed(b"ruok") == "command ruok"
    assert formatter.feed(b"\n") == "text 1 bytes"


def test_control_characters_are_escaped_and_long_paths_truncated() -> None:
    formatter = ZooKeeperFormatter("client", toward_server=True)
    formatter.feed(frame(Struct(">iqiq").pack(0, 0, 1, 0) + pack_buffer(bytes(16))))
    output = formatter.feed(frame(Struct(">ii").pack(1, Op.SYNC) + pack_string("/a\n\u2028" + "x" * 500)))
    assert output.startswith("sync /a\\n\\u2028xxx")
    assert len(output) < 120


KINDS: list[PortKind] = ["quorum", "election", "client"]


@given(st.sampled_from(KINDS), st.booleans(), st.lists(st.binary(max_size=80), max_size=6))
def test_garbage_never_raises(kind: PortKind, toward_server: bool, chunks: list[bytes]) -> None:
    formatter = ZooKeeperFormatter(kind, toward_server)
    for chunk in chunks:
        assert formatter.feed(chunk)


@given(st.integers(0, 400), st.integers(0, 255), st.integers(1, 60))
def test_one_wrong_byte_never_raises(at: int, value: int, cut: int) -> None:
    data = bytearray(b"".join(encode(message) for message, _ in QUORUM))
    data[at % len(data)] = value
    formatter = ZooKeeperFormatter("quorum", toward_server=False)
    assert all(formatter.feed(bytes(data[n : n + cut])) for n in range(0, len(data), cut))


@given(st.data())
def test_output_is_independent_of_chunk_boundaries(data: st.DataObject) -> None:
    messages = [message for message, _ in QUORUM]
    stream = b"".join(encode(message) for message in messages)
    expected = [ZooKeeperFormatter("quorum", toward_server=True).feed(encode(message)) for message in messages]
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=8)))
    formatter = ZooKeeperFormatter("quorum", toward_server=True)
    pieces = [stream[a:b] for a, b in zip([0, *cuts], [*cuts, len(stream)], strict=True)]
    output = [text for piece in pieces if not (text := formatter.feed(piece)).startswith("partial")]
    # Runs of similar packets may be split. Everything else appears once and in order.
    assert _single("; ".join(output)) == _single("; ".join(expected))


def _single(output: str) -> list[str]:
    return [text for text in output.split("; ") if not text.startswith(("ACK ", "PROPOSAL", "COMMIT"))]


def test_parsing_stops_after_garbage() -> None:
    formatter = ZooKeeperFormatter("client", toward_server=False)
    assert formatter.feed(LONG.pack(-5)) == "garbage 8 bytes: frame of -1 bytes"
    assert formatter.feed(b"abc") == "garbage 3 bytes"
