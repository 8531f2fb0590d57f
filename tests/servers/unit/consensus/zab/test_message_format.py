"""Zab messages in debug logs and traces."""

import pytest
from tests.servers.unit.consensus.zab.harness import entries, entry, zxid

from quorate.servers.consensus.zab.message_format import describe
from quorate.servers.consensus.zab.messages import (
    REQUEST,
    SYNC,
    AckEpoch,
    Acks,
    Activate,
    Commits,
    FollowerInfo,
    LeaderInfo,
    Notification,
    Packet,
    Ping,
    Proposals,
    Service,
    State,
    Trunc,
    UpToDate,
    Vote,
)


@pytest.mark.parametrize(
    ("message", "line"),
    [
        (Notification(State.LOOKING, Vote(3, -1, 2), 4), "Notification LOOKING round 4 vote 3 (epoch 2, -1)"),
        (Proposals(entries(1, 9, 10)), "PROPOSAL 0x100000009..a"),
        (Proposals([entry(1, 1)], inform=True), "INFORM 0x100000001"),
        (Acks(1, 2), "ACK 0x1..2"),
        (Commits(2, 2), "COMMIT 0x2"),
        (Activate(2, 3), "COMMITANDACTIVATE 0x2, leader 3"),
        (Activate(zxid(1, 1), 3, entry(1, 1)), "INFORMANDACTIVATE 0x100000001, leader 3"),
        (Ping(1, b"sessions"), "PING"),
        (Service(REQUEST, b"secret"), "REQUEST"),
        (Service(SYNC, None), "SYNC"),
        (FollowerInfo(1, 2, False), "FOLLOWERINFO from 1, accepted epoch 2"),
        (FollowerInfo(1, 2, True), "OBSERVERINFO from 1, accepted epoch 2"),
        (LeaderInfo(3), "LEADERINFO epoch 3"),
        (AckEpoch(5, -1), "ACKEPOCH 0x5, current epoch -1"),
        (Trunc(5), "TRUNC 0x5"),
        (UpToDate(), "UPTODATE"),
    ],
)
def test_message_is_one_line_without_payloads(message: Notification | Packet, line: str) -> None:
    assert describe(message) == line
