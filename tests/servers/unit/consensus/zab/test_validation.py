"""Validation of epochs and election rounds: values that would exhaust the counters are rejected."""

import pytest

from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.election import NO_VOTE
from quorate.servers.consensus.zab.messages import (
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
from quorate.servers.consensus.zab.validation import check

NOW = 1_798_000_000_000
LAST = (1 << 31) - 1
"""The largest representable epoch."""


def messages_with_epoch(epoch: int) -> list[Notification | Packet]:
    """Return one of each message that contains an epoch."""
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


@pytest.mark.parametrize("number", range(len(messages_with_epoch(0))))
def test_implausible_epoch_is_rejected(number: int) -> None:
    for wall_ms in (NOW, 0):  # the clock may never have been set
        check(messages_with_epoch(100_000_000)[number], wall_ms)
        with pytest.raises(RemoteProtocolError, match="exceeds the limit for the current time"):
            check(messages_with_epoch(LAST)[number], wall_ms)


def test_implausible_election_round_is_rejected() -> None:
    check(Notification(State.LOOKING, Vote(1, 0, 0), 100_000_000_000), NOW)
    with pytest.raises(RemoteProtocolError, match="round 9223372036854775807"):
        check(Notification(State.LOOKING, Vote(1, 0, 0), (1 << 63) - 1), NOW)


def test_empty_votes_and_acks_pass_validation() -> None:
    check(Notification(State.LOOKING, Vote(NO_VOTE, NO_VOTE, NO_VOTE), 1), NOW)
    check(Acks(first_zxid(LAST), first_zxid(LAST)), NOW)
