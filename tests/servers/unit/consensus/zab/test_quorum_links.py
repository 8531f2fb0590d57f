"""The quorum port: limits on the memory that peers can make a member buffer, and the packets around a snapshot."""

from collections.abc import Iterable, Iterator

import pytest
from tests.servers.unit.consensus.zab.ports import OPTIONAL, REQUIRED, Ports
from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.consensus.zab.limits import IDENTIFIED_MAX, UNIDENTIFIED_MAX
from quorate.servers.consensus.zab.messages import (
    REQUEST,
    Activate,
    Commits,
    FollowerInfo,
    Message,
    NewLeader,
    Packet,
    Ping,
    Proposals,
    Service,
    Snap,
    ZabEntry,
)
from quorate.servers.consensus.zab.quorum_auth import QuorumSasl
from quorate.servers.consensus.zab.quorum_links import FIRST_PACKET_MAX, PARTIAL_BYTES_MAX, QuorumLink, QuorumLinks
from quorate.servers.consensus.zab.wire import SNAPSHOT_SIGNATURE, SnapshotParser, encode

PACKET = 64 << 20
CHUNK = bytes(1 << 20)


class Member:
    """Implements quorum_links.QuorumEvents."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.received: dict[int, list[Packet]] = {}
        self.closed: list[int] = []
        self.links = QuorumLinks(self.clock, self, self._parser, PACKET)

    def _parser(self) -> SnapshotParser:
        raise AssertionError("inbound peers send no snapshot")

    def call(self) -> tuple[FakeConnection, QuorumLink]:
        link = QuorumLink(self.links, 0)
        connection = FakeConnection(self.clock, link)
        link.received(encode(FollowerInfo(7, 0, False)))
        return connection, link

    def link_accepted(self, link: int, address: tuple[str, int]) -> None:
        self.received[link] = []

    def link_connected(self, link: int) -> None:
        raise AssertionError("this member does not dial")

    def dial_failed(self, reason: str) -> None:
        raise AssertionError("this member does not dial")

    def link_received(self, link: int, packets: list[Packet]) -> None:
        self.received[link] += packets

    def link_closed(self, link: int, reason: str) -> None:
        self.closed.append(link)

    def snapshot_stream(self) -> tuple[int, Iterator[bytes]]:
        return 6, iter([b"tree"])


def test_partial_packets_share_bounded_memory() -> None:
    member = Member()
    small = encode(Service(REQUEST, CHUNK))
    honest_connection, honest = member.call()
    honest.received(small[:1000])
    greedy = [member.call() for _ in range(10)]
    beginning = encode(Service(REQUEST, CHUNK * 60))[:1000]
    for connection, link in greedy:
        link.received(beginning)
        for _ in range(30):
            if connection.is_open():
                link.received(CHUNK)
            member.clock.go()
        assert sum(each.buffered for each in member.links.links.values()) <= PARTIAL_BYTES_MAX
    honest.received(small[1000:])
    assert honest_connection.is_open()
    (_, request) = member.received[honest.number]
    assert isinstance(request, Service)
    assert request.data == CHUNK
    left = [connection.is_open() for connection, _ in greedy]
    assert 0 < left.count(True) < len(left)


@pytest.mark.slow
def test_large_packet_from_one_peer_is_accepted() -> None:
    member = Member()
    _, link = member.call()
    packet = encode(Service(REQUEST, CHUNK * 60, (("digest", "a:b"),))) * 2
    for at in range(0, len(packet), 3 << 20):
        link.received(packet[at : at + (3 << 20)])
    _, *requests = member.received[link.number]
    assert [(request.data, request.authinfo) for request in requests if isinstance(request, Service)] == [
        (CHUNK * 60, (("digest", "a:b"),))
    ] * 2


def test_snapshot_that_is_newer_than_planned_replaces_the_transactions_in_it() -> None:
    member = Member()
    connection, link = member.call()
    entries = [ZabEntry(zxid, b"") for zxid in (5, 6, 7)]
    link.send([Snap(4), Proposals(entries), Commits(5, 6)])
    member.clock.go()
    assert connection.take() == encode(Snap(6)) + b"tree" + SNAPSHOT_SIGNATURE + encode(Proposals(entries[2:]))


def test_newleader_follows_the_commits_that_a_fuzzy_snapshot_may_contain() -> None:
    member = Member()
    connection, link = member.call()
    during: list[Message] = [Proposals([ZabEntry(7, b"txn")]), Commits(7, 7)]
    link.send([Snap(6), NewLeader(0)])
    for message in during:
        link.send([message])
    member.clock.go()
    assert connection.take().partition(SNAPSHOT_SIGNATURE)[2] == b"".join(map(encode, [*during, NewLeader(0)]))


@pytest.mark.parametrize("observer", [False, True])
def test_reconfig_during_a_snapshot_closes_the_link(observer: bool) -> None:
    connection, link = Member().call()
    earlier, later = ZabEntry(7, b"txn"), ZabEntry(8, b"txn")
    earlier.config = later.config = b"members"
    link.send([Snap(6), Proposals([earlier]), NewLeader(0)])
    assert connection.is_open()
    link.send([Activate(8, 1, later) if observer else Proposals([later])])
    assert not connection.is_open()


INFO, PING = FollowerInfo(7, 0, False), Ping(1)
LEADER = [Address("a", 2888), Address("b", 2888)]


class Port(Ports):
    """A quorum port that also dials. ``events`` has what the links have reported."""

    def __init__(self, sasl: QuorumSasl | None = None, stream: Iterable[bytes] = (b"tree",)) -> None:
        super().__init__()
        self.events: list[tuple[int, object]] = []
        self.stream = stream
        self.links = QuorumLinks(self, self, self._parser, PACKET, sasl)
        self.links.listeners.start([Address("own", 2888)])

    def _parser(self) -> SnapshotParser:
        raise AssertionError("no peer sends a snapshot")

    def link_accepted(self, link: int, address: tuple[str, int]) -> None:
        self.events.append((link, "accepted"))

    def link_connected(self, link: int) -> None:
        self.events.append((link, "connected"))

    def dial_failed(self, reason: str) -> None:
        self.events.append((0, reason))

    def link_received(self, link: int, packets: list[Packet]) -> None:
        self.events.append((link, packets))

    def link_closed(self, link: int, reason: str) -> None:
        self.events.append((link, "closed"))

    def snapshot_stream(self) -> tuple[int, Iterator[bytes]]:
        return 6, iter(self.stream)


def test_only_the_latest_dial_is_reported() -> None:
    port = Port()
    for _ in range(3):
        port.links.dial(LEADER)
    assert port.dialled == ["a", "b", "a"]
    port.refuse()
    assert not port.answer().is_open()
    port.go()
    assert not port.events
    port.refuse()
    port.links.dial(LEADER)
    port.answer().send(encode(PING))
    assert port.events == [(0, "refused"), (-1, "connected"), (-1, [PING])]


def test_closed_link_is_reported_once_and_then_ignored() -> None:
    port = Port()
    first, second = port.call(), port.call()
    port.links.send(-1, [PING])
    port.links.send(-1, [PING, Commits(1, 2)])
    assert (first.sent, port.links.links[-1].packets_sent) == (encode(PING) * 2 + encode(Commits(1, 2)), 4)
    port.links.send(-1, [Snap(6)])
    for _ in range(2):
        port.links.disconnect(-1)
        port.go()
    port.links.send(-1, [PING])
    assert (port.events[2:], list(port.links.links), second.is_open()) == ([(-1, "closed")], [-2], True)
    port.links.close()
    assert (second.is_open(), port.ports) == (False, {})


@pytest.mark.parametrize("sasl", [REQUIRED, OPTIONAL])
def test_learner_is_reported_only_after_its_login(sasl: QuorumSasl) -> None:
    port = Port(sasl)
    end, silent = port.call(), port.call()
    assert not port.events
    end.log_in(then=encode(INFO))
    port.go(5000)
    end.send(encode(PING))
    assert (port.events, silent.is_open()) == ([(-1, "accepted"), (-1, [INFO]), (-1, [PING])], False)


def test_packet_without_a_required_login_is_refused() -> None:
    port = Port(REQUIRED)
    with pytest.raises(RemoteProtocolError, match="without a login"):
        port.call(encode(INFO))
    assert not port.events


@pytest.mark.parametrize("abandoned", [False, True])
def test_dial_is_reported_after_the_login_unless_it_was_abandoned(abandoned: bool) -> None:
    port = Port(REQUIRED)
    port.links.dial(LEADER)
    end = port.answer()
    if abandoned:
        port.links.dial(LEADER)
    end.accept_login(then=encode(PING))
    assert (end.is_open(), port.events) == ((False, []) if abandoned else (True, [(-1, "connected"), (-1, [PING])]))


def test_member_without_a_login_dials_without_one() -> None:
    port = Port(OPTIONAL)
    port.links.dial(LEADER)
    assert (port.answer().sent, port.events) == (b"", [(-1, "connected")])


def test_first_packet_of_a_caller_must_be_small() -> None:
    port = Port()
    large = encode(Service(REQUEST, bytes(2 * FIRST_PACKET_MAX)))
    port.links.dial(LEADER)
    port.answer().send(large[:-1])
    end = port.call(large[:FIRST_PACKET_MAX])
    with pytest.raises(RemoteProtocolError, match="first packet of more than 4096 bytes"):
        end.send(b"\0")


def test_packet_of_the_leader_does_not_count_for_the_memory_of_learners(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.zab.quorum_links.PARTIAL_BYTES_MAX", 10_000)
    port = Port()
    port.links.dial(LEADER)
    ends = [port.answer(), port.call(encode(INFO)), port.call(encode(INFO))]
    for end, size in zip(ends, (20_000, 6000, 5000), strict=True):
        assert all(each.is_open() for each in ends)
        end.send(encode(Service(REQUEST, bytes(size)))[:-1])
    assert [end.is_open() for end in ends] == [True, False, True]


def test_flood_from_one_address_evicts_only_connections_of_its_own_kind() -> None:
    port = Port()
    port.links.dial(LEADER)
    leader = port.answer()
    leader.send(encode(PING))
    learners = [port.call(encode(INFO)) for _ in range(IDENTIFIED_MAX + 1)]
    silent = [port.call() for _ in range(UNIDENTIFIED_MAX + 1)]
    assert [end for end in (leader, *learners, *silent) if not end.is_open()] == [learners[0], silent[0]]
    silent[-1].abort()
    port.go()
    port.call()
    assert silent[1].is_open()


def test_snapshot_is_sent_as_fast_as_it_is_read_and_packets_wait_behind_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.zab.quorum_links.STREAM_QUEUE_BYTES", 30)
    port = Port(stream=[b"a" * 30, b"b"])
    end, link = port.call(), port.links.links[-1]
    link.send([PING, Snap(6), NewLeader(0)])
    link.send([Commits(7, 7)])
    port.go(10)
    assert (link.queued_messages, link.queued_bytes, link.packets_sent) == (1, 60, 4)
    assert end.take() == encode(PING) + encode(Snap(6))
    port.go(10)
    assert end.take() == b"a" * 30
    port.go(10)
    assert end.take() == b"b" + SNAPSHOT_SIGNATURE + encode(Commits(7, 7)) + encode(NewLeader(0))
    assert (link.queued_messages, link.queued_bytes) == (0, 0)
    link.send([Activate(8, 1)])
    assert end.take() == encode(Activate(8, 1))


def test_snapshot_stream_lets_other_events_run() -> None:
    def slow() -> Iterator[bytes]:
        for piece in (b"a", b"b"):
            port.spend(2)
            yield piece

    port = Port(stream=slow())
    end = port.call()
    port.links.send(-1, [Snap(6)])
    port.go()
    assert end.take() == encode(Snap(6)) + b"a"


@pytest.mark.parametrize("first", [PING, Snap(6)])
def test_learner_that_does_not_read_is_disconnected(first: Message, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.servers.consensus.zab.quorum_links.QUEUE_MAX", 2 * len(encode(PING)))
    port = Port()
    end = port.call()
    for message in (first, PING, PING):
        assert end.is_open()
        port.links.send(-1, [message])
    assert not end.is_open()
