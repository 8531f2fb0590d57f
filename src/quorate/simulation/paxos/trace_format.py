"""Formats the messages between Paxos members for the trace. A ballot is shown as ``round.proposer``."""

from collections.abc import Iterator
from typing import Final

from quorate.consensus.paxos import messages, wire
from quorate.simulation.engine.trace_format import Formatters, StreamFormatter

_HANDSHAKE_BYTES: Final = 83
"""Each side sends a Hello, a proof and a verdict before its first frame."""
_OTHER_ITEMS: Final = {
    wire.SNAPSHOT_REQUEST: "SnapshotRequest",
    wire.SNAPSHOT_CHUNK: "SnapshotChunk",
    wire.CHANGE: "ChangeMembers",
    wire.CHANGED: "MembersChanged",
}
_BALLOTS: Final = frozenset(("ballot", "promised", "accepted", "released"))


def describe(message: messages.Message) -> str:
    """Return a message's name and fields, such as ``Accept ballot 2.1, index 7..8, decided 6``."""
    fields = dict(zip(message.__slots__, message.fields(), strict=True))
    parts = []
    if isinstance(message, messages.Accept | messages.AcceptSync | messages.Promise):
        del fields["first"], fields["entries"]
        if message.entries:
            last = message.first + len(message.entries) - 1
            parts.append(f"index {last}" if last == message.first else f"index {message.first}..{last}")
    for name, value in fields.items():
        if name not in _BALLOTS:
            parts.append(f"{name} {value}")
        elif isinstance(value, int) and value:
            ballot = f"{name} {messages.round_of(value)}.{messages.proposer_of(value)}"
            parts.insert(0 if name == "ballot" else len(parts), ballot)
    return f"{type(message).__name__} {', '.join(parts)}"


class PaxosReader:
    """Describes the messages in one direction of one connection."""

    def __init__(self) -> None:
        self._handshake_left = _HANDSHAKE_BYTES
        self._frames = wire.Frames()

    def read(self, data: bytes) -> Iterator[str]:
        if left := self._handshake_left:
            self._handshake_left, data = max(left - len(data), 0), data[left:]
            yield "Handshake"
        for frame in self._frames.feed(data):
            if not frame:
                yield "KeepAlive"
            for item in wire.items(frame):
                yield from (text if group == 1 else f"{text} (group {group})" for group, text in _item(*item))


def _item(group: int, kind: int, body: bytes) -> list[tuple[int, str]]:
    """Return the group and the text of each message in an item of a frame."""
    if kind == wire.HEARTBEATS:
        return [(group, describe(beat)) for group, beat in wire.unpack_heartbeats(body)]
    if kind == wire.HEARTBEAT_REPLIES:
        return [(group, describe(reply)) for group, reply in wire.unpack_heartbeat_replies(body)]
    return [(group, _OTHER_ITEMS.get(kind) or describe(wire.unpack(kind, body)))]


def paxos_formatters() -> Formatters:
    return StreamFormatter(PaxosReader().read), StreamFormatter(PaxosReader().read)
