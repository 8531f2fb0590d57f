"""Describes Zab messages in one line each, or as events, for debug logs and traces. Payloads are never shown."""

from typing import Final, assert_never

from quorate.servers.consensus.trace import TraceEvent
from quorate.servers.consensus.zab.messages import (
    REQUEST,
    REVALIDATE,
    AckEpoch,
    Acks,
    Activate,
    Commits,
    Diff,
    FollowerInfo,
    LeaderInfo,
    NewLeader,
    Notification,
    Packet,
    Ping,
    Proposals,
    Service,
    Snap,
    Trunc,
    UpToDate,
)

STATES: Final = ("LOOKING", "FOLLOWING", "LEADING", "OBSERVING")
"""The names of the values of ``messages.State``."""


def describe(message: Notification | Packet) -> str:
    """Return Apache's name of the message and its main fields, such as ``ACK 0x100000002``."""
    match message:
        case Notification(vote=vote):
            candidate = f"vote {vote.leader} (epoch {vote.epoch}, {format_zxid(vote.zxid)})"
            return f"Notification {STATES[message.state]} round {message.round} {candidate}"
        case Proposals(entries=entries):
            return f"{'INFORM' if message.inform else 'PROPOSAL'} {_range(entries[0].zxid, entries[-1].zxid)}"
        case Acks():
            return f"ACK {_range(message.first, message.last)}"
        case Commits():
            return f"COMMIT {_range(message.first, message.last)}"
        case Activate():
            name = "COMMITANDACTIVATE" if message.entry is None else "INFORMANDACTIVATE"
            return f"{name} {format_zxid(message.zxid)}, leader {message.leader}"
        case Ping():
            return "PING"
        case Service():
            return {REQUEST: "REQUEST", REVALIDATE: "REVALIDATE"}.get(message.type, "SYNC")
        case FollowerInfo():
            name = "OBSERVERINFO" if message.observer else "FOLLOWERINFO"
            return f"{name} from {message.sid}, accepted epoch {message.accepted_epoch}"
        case LeaderInfo():
            return f"LEADERINFO epoch {message.epoch}"
        case AckEpoch():
            return f"ACKEPOCH {format_zxid(message.last_zxid)}, current epoch {message.current_epoch}"
        case Diff() | Trunc() | Snap() | NewLeader():
            return f"{type(message).__name__.upper()} {format_zxid(message.zxid)}"
        case UpToDate():
            return "UPTODATE"
    assert_never(message)


def trace_event(sender: int, receiver: int, message: Notification | Packet, state: dict[str, int]) -> TraceEvent:
    """Return a message's main numbers. The field ``zxid`` is the last one that it names."""
    match message:
        case Notification(vote=vote):
            fields = {"state": message.state, "leader": vote.leader, "zxid": vote.zxid, "epoch": vote.epoch}
        case Proposals(entries=entries):
            fields = {"zxid": entries[-1].zxid}
        case Acks() | Commits():
            fields = {"zxid": message.last}
        case LeaderInfo():
            fields = {"epoch": message.epoch}
        case AckEpoch():
            fields = {"zxid": message.last_zxid}
        case Diff() | Trunc() | Snap() | NewLeader():
            fields = {"zxid": message.zxid}
        case _:
            fields = {}
    return TraceEvent("zab", type(message).__name__, sender, receiver, fields, state)


def format_zxid(zxid: int) -> str:
    """Return a zxid in hexadecimal, or -1 for none."""
    return hex(zxid) if zxid >= 0 else str(zxid)


def _range(first: int, last: int) -> str:
    return format_zxid(first) if first == last else f"{format_zxid(first)}..{last & 0xFFFFFFFF:x}"
