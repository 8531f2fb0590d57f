"""The tagged fields of Produce and Fetch responses that name a partition's new leader and its address (KIP-951)."""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.protocol.varints import pack_compact, pack_uvarint, read_uvarint

NodeEndpoint = tuple[int, str, int, str | None]
"""The id, host, port and rack of a broker that a response names as a leader."""

_I32: Final = Struct(">i")
_I32_I32: Final = Struct(">ii")


def pack_leader(leader: tuple[int, int], tag: int) -> bytes:
    """Encode the tagged field with the leader's id and epoch."""
    return bytes((tag, 9)) + _I32_I32.pack(*leader) + b"\0"


def pack_nodes(nodes: Sequence[NodeEndpoint], tag: int) -> bytes:
    """Encode a section of tagged fields whose only field is the node endpoints."""
    parts = [pack_uvarint(len(nodes) + 1)]
    for node, host, port, rack in nodes:
        parts += _I32.pack(node), pack_compact(host), _I32.pack(port), pack_compact(rack), b"\0"
    value = b"".join(parts)
    return bytes((1, tag)) + pack_uvarint(len(value)) + value


def read_tags(data: bytes, at: int) -> tuple[dict[int, tuple[int, int]], int]:
    """Return the start and end of each tagged field's value, and the end of the section. Raises RemoteProtocolError."""
    count, at = read_uvarint(data, at)
    tags = {}
    for _ in range(count):
        tag, at = read_uvarint(data, at)
        size, at = read_uvarint(data, at)
        if at + size > len(data):
            raise RemoteProtocolError(f"tagged field of {size} bytes ends after the message's end")
        tags[tag] = (at, at + size)
        at += size
    return tags, at
