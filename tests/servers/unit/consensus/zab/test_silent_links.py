"""The replacement of silent election links, if a member has several addresses."""

import pytest
from tests.support.clock import Clock
from tests.support.fake_connection import FakeConnection

from quorate.common.environment import Handler
from quorate.common.time_units import MILLISECOND
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.consensus.zab.election_links import ElectionLinks
from quorate.servers.consensus.zab.messages import Notification, State, Vote
from quorate.servers.consensus.zab.timings import RESEND_MAX
from quorate.servers.consensus.zab.wire import encode_notification

RESEND_MS = RESEND_MAX // MILLISECOND
LOOKING = Notification(State.LOOKING, Vote(2, 0, 0), 1)


class Member(Clock):
    """Member 2, whose dials of member 1 all succeed."""

    def __init__(self, own: str, theirs: str) -> None:
        """Each letter of ``own`` and ``theirs`` is a host."""
        super().__init__()
        self.dialled = ""
        self.links = ElectionLinks(self, 2, lambda sid, vote: None, lambda sids: None)
        self.links.connect({sid: [Address(host, 3888) for host in hosts] for sid, hosts in ((1, theirs), (2, own))})

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.dialled += host
        self.link = handler
        FakeConnection(self, handler)

    def vote(self, times: int, vote: Notification = LOOKING) -> None:
        for _ in range(times):
            self.links.send(1, [vote])
            self.go(RESEND_MS)


@pytest.mark.parametrize(("own", "theirs", "dialled"), [("x", "ab", "aba"), ("xy", "a", "aaa"), ("x", "a", "a")])
def test_silent_link_is_replaced_if_there_is_another_path(own: str, theirs: str, dialled: str) -> None:
    member = Member(own, theirs)
    member.vote(6)
    assert member.dialled == dialled


def test_link_stays_while_the_peer_sends_votes() -> None:
    member = Member("x", "ab")
    for _ in range(3):
        member.vote(2)
        member.link.received(encode_notification(LOOKING))
    assert member.dialled == "a"


def test_last_vote_of_an_election_needs_no_reply() -> None:
    member = Member("x", "ab")
    member.vote(1)
    member.vote(5, Notification(State.LEADING, Vote(2, 0, 0), 1))
    member.vote(2)
    assert member.dialled == "a"
