"""Numbers that end an ensemble's life are refused, and those that one can have are not."""

import pytest

from quorate.consensus.zab.election import NO_VOTE
from quorate.consensus.zab.messages import (
    AckEpoch,
    Acks,
    Diff,
    FollowerInfo,
    LeaderInfo,
    Notification,
    Packet,
    Proposals,
    Snap,
    State,
    Trunc,
    Vote,
    ZabEntry,
    first_zxid,
)
from quorate.consensus.zab.validation import check
from quorate.errors import RemoteProtocolError

NOW = 1_798_000_000_000
LAST = (1 << 31) - 1
"""The greatest epoch that fits."""


def said(epoch: int) -> list[Notification | Packet]:
    """Every message that names an epoch."""
    zxid = first_zxid(epoch) + 5
    return [
        Notification(State.LOOKING, Vote(1, zxid, 0), 7),
        Notification(State.LOOKING, Vote(1, 0, epoch), 7),
        FollowerInfo(1, epoch, False),
        LeaderInfo(epoch),
        AckEpoch(zxid, 0),
        AckEpoch(0, epoch),
        Diff(zxid),
        Trunc(zxid),
        Snap(zxid),
        Proposals([ZabEntry(zxid, b"")]),
    ]


@pytest.mark.parametrize("number", range(len(said(0))))
def test_epochs(number: int) -> None:
    for wall_ms in (NOW, 0):  # a clock may never have been set
        check(said(100_000_000)[number], wall_ms)
        with pytest.raises(RemoteProtocolError, match="is greater than any ensemble can have by now"):
            check(said(LAST)[number], wall_ms)


def test_rounds_of_elections() -> None:
    check(Notification(State.LOOKING, Vote(1, 0, 0), 100_000_000_000), NOW)
    with pytest.raises(RemoteProtocolError, match="round 9223372036854775807"):
        check(Notification(State.LOOKING, Vote(1, 0, 0), (1 << 63) - 1), NOW)


def test_members_without_a_vote_and_words_about_what_is_known() -> None:
    check(Notification(State.LOOKING, Vote(NO_VOTE, NO_VOTE, NO_VOTE), 1), NOW)
    check(Acks(first_zxid(LAST), first_zxid(LAST)), NOW)
