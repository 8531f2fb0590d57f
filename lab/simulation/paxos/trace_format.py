"""Formats the messages between Paxos members for the trace."""

from collections.abc import Iterator
from typing import Final

from lab.simulation.engine.trace_format import Formatters, StreamFormatter
from quorate.servers.consensus.paxos import wire
from quorate.servers.consensus.paxos.message_format import describe

_HANDSHAKE_BYTES: Final = 83
"""Each side sends a Hello, a proof and a verdict before its first frame."""
_OTHER_ITEMS: Final = {
    wire.SNAPSHOT_REQUEST: "SnapshotRequest",
    wire.SNAPSHOT_CHUNK: "SnapshotChunk",
    wire.CHANGE: "ChangeMembers",
    wire.CHANGED: "MembersChanged",
    wire.HISTORY: "History",
    wire.ANNOUNCEMENT: "Announcement",
    wire.ADDRESSES: "Addresses",
}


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
            for kind, body in wire.items(frame):
                yield _OTHER_ITEMS.get(kind) or describe(wire.unpack(kind, body))


def paxos_formatters() -> Formatters:
    return StreamFormatter(PaxosReader().read), StreamFormatter(PaxosReader().read)
