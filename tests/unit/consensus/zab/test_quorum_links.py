"""The quorum port: limits on the memory that peers can make a member buffer, and the packets around a snapshot."""

from collections.abc import Iterator

import pytest
from tests.support.clock import Clock
from tests.support.fake_connection import Line

from quorate.consensus.zab.messages import (
    REQUEST,
    Activate,
    Commits,
    FollowerInfo,
    Message,
    NewLeader,
    Packet,
    Proposals,
    Service,
    Snap,
    ZabEntry,
)
from quorate.consensus.zab.quorum_links import PARTIAL_BYTES_MAX, QuorumLink, QuorumLinks
from quorate.consensus.zab.wire import SNAPSHOT_SIGNATURE, SnapshotParser, encode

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

    def call(self) -> tuple[Line, QuorumLink]:
        link = QuorumLink(self.links, 0)
        line = Line(self.clock, link)
        link.received(encode(FollowerInfo(7, 0, False)))
        return line, link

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
    honest_line, honest = member.call()
    honest.received(small[:1000])
    greedy = [member.call() for _ in range(10)]
    beginning = encode(Service(REQUEST, CHUNK * 60))[:1000]
    for line, link in greedy:
        link.received(beginning)
        for _ in range(30):
            if line.is_open():
                link.received(CHUNK)
            member.clock.go()
        assert sum(each.buffered for each in member.links.links.values()) <= PARTIAL_BYTES_MAX
    honest.received(small[1000:])
    assert honest_line.is_open()
    (_, request) = member.received[honest.number]
    assert isinstance(request, Service)
    assert request.data == CHUNK
    left = [line.is_open() for line, _ in greedy]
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
    line, link = member.call()
    entries = [ZabEntry(zxid, b"") for zxid in (5, 6, 7)]
    link.send([Snap(4), Proposals(entries), Commits(5, 6)])
    member.clock.go()
    assert line.take() == encode(Snap(6)) + b"tree" + SNAPSHOT_SIGNATURE + encode(Proposals(entries[2:]))


def test_newleader_follows_the_commits_that_a_fuzzy_snapshot_may_contain() -> None:
    member = Member()
    line, link = member.call()
    during: list[Message] = [Proposals([ZabEntry(7, b"txn")]), Commits(7, 7)]
    link.send([Snap(6), NewLeader(0)])
    for message in during:
        link.send([message])
    member.clock.go()
    assert line.take().partition(SNAPSHOT_SIGNATURE)[2] == b"".join(map(encode, [*during, NewLeader(0)]))


@pytest.mark.parametrize("observer", [False, True])
def test_reconfig_during_a_snapshot_closes_the_link(observer: bool) -> None:
    line, link = Member().call()
    earlier, later = ZabEntry(7, b"txn"), ZabEntry(8, b"txn")
    earlier.config = later.config = b"members"
    link.send([Snap(6), Proposals([earlier]), NewLeader(0)])
    assert line.is_open()
    link.send([Activate(8, 1, later) if observer else Proposals([later])])
    assert not line.is_open()
