"""What another member may say of epochs and zxids, ours or Apache's.

An epoch is half of a zxid, with 31 bits. A member that said the greatest one would end the ensemble's life: no epoch could follow it, and every member would have it
on disk. So no epoch is believed that an ensemble cannot have by now: one a second since ZooKeeper's first release. The bound grows faster than honest epochs do, so an
ensemble that was lied to up to the bound goes on from there. The same holds for rounds of elections, one a millisecond.
"""

from typing import Final

from quorate.consensus.zab.messages import (
    AckEpoch,
    Diff,
    FollowerInfo,
    LeaderInfo,
    Notification,
    Packet,
    Proposals,
    Snap,
    Trunc,
    epoch_of,
)
from quorate.errors import RemoteProtocolError

_ORIGIN_MS: Final = 1_193_875_200_000
"""2007-11-01, in milliseconds since 1970."""
_ELAPSED_MIN: Final = 1 << 38
"""Milliseconds that have passed at least, for clocks that were never set."""

_NUMBERED: Final = frozenset((Proposals, Notification, FollowerInfo, LeaderInfo, AckEpoch, Diff, Trunc, Snap))


def check(message: Notification | Packet, wall_ms: int) -> None:
    """Raises RemoteProtocolError, before the core hears of the message."""
    if type(message) not in _NUMBERED:
        return  # it speaks of what the member knows already, and compares
    passed = max(wall_ms - _ORIGIN_MS, _ELAPSED_MIN)
    if isinstance(message, Proposals):
        # within a message they grow
        epoch = epoch_of(message.entries[-1].zxid) if message.entries else 0
    elif isinstance(message, Notification):
        vote = message.vote
        epoch = max(epoch_of(vote.zxid), vote.epoch)
        if message.round > passed:
            raise RemoteProtocolError(f"an election of round {message.round}, which no ensemble can have by now")
    elif isinstance(message, FollowerInfo):
        epoch = message.accepted_epoch
    elif isinstance(message, LeaderInfo):
        epoch = message.epoch
    elif isinstance(message, AckEpoch):
        epoch = max(epoch_of(message.last_zxid), message.current_epoch)
    else:
        assert isinstance(message, Diff | Trunc | Snap)
        epoch = epoch_of(message.zxid)
    if epoch > passed // 1000:
        raise RemoteProtocolError(f"{type(message).__name__}: epoch {epoch:#x}, which no ensemble can have by now")
