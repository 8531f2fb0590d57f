"""Validates the epochs and zxids in messages from other members, whether they run Quorate or Apache ZooKeeper.

An epoch has 31 bits. A member that sent the greatest epoch would disable the ensemble permanently, because every member
would store it and no epoch could follow. So an epoch is rejected if no ensemble could have reached it by now, at one
epoch per second since ZooKeeper's first release. This bound grows faster than real epochs, so an ensemble that was
pushed to the bound can continue. Election rounds are bounded in the same way, at one per millisecond.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.consensus.zab.configuration import version_of
from quorate.servers.consensus.zab.messages import (
    AckEpoch,
    Diff,
    FollowerInfo,
    LeaderInfo,
    NewLeader,
    Notification,
    Packet,
    Proposals,
    Snap,
    Trunc,
    epoch_of,
)

_ORIGIN: Final = 1_193_875_200 * SECOND
"""2007-11-01, as the time since 1970."""
_ELAPSED_MIN: Final = (1 << 38) * MILLISECOND
"""The minimum elapsed time, for clocks that were never set."""

_CHECKED_TYPES: Final = frozenset(
    (Proposals, Notification, FollowerInfo, LeaderInfo, AckEpoch, Diff, Trunc, Snap, NewLeader)
)


def check(message: Notification | Packet, wall_ms: int) -> None:
    """Raise RemoteProtocolError for an impossible epoch or round. Call it before the core sees the message."""
    if type(message) not in _CHECKED_TYPES:
        return  # the core compares the other messages with values that it already has
    passed = max(wall_ms - _ORIGIN // MILLISECOND, _ELAPSED_MIN // MILLISECOND)
    if isinstance(message, Proposals):
        # Zxids increase within a message, so the last one suffices.
        epoch = epoch_of(message.entries[-1].zxid) if message.entries else 0
    elif isinstance(message, Notification):
        vote = message.vote
        epoch = max(epoch_of(vote.zxid), vote.epoch, epoch_of(version_of(message.config)))
        if message.round > passed:
            raise RemoteProtocolError(f"election round {message.round} exceeds the limit for the current time")
    elif isinstance(message, FollowerInfo):
        epoch = message.accepted_epoch
    elif isinstance(message, LeaderInfo):
        epoch = message.epoch
    elif isinstance(message, NewLeader):
        epoch = epoch_of(version_of(message.config))
    elif isinstance(message, AckEpoch):
        epoch = max(epoch_of(message.last_zxid), message.current_epoch)
    else:
        assert isinstance(message, Diff | Trunc | Snap)
        epoch = epoch_of(message.zxid)
    if epoch > passed // 1000:
        raise RemoteProtocolError(f"{type(message).__name__}: epoch {epoch:#x} exceeds the limit for the current time")
