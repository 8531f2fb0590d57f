"""Nodes are numbered from 0 (``node.id``), members of a Paxos group from 1: node 0 has the last number there."""

from quorate.kafka.metadata.image import NO_LEADER

_ZERO = 0xFFFF


def sid_of(node: int) -> int:
    return node or _ZERO


def node_of(sid: int) -> int:
    """NO_LEADER for 0, which is no member."""
    return sid % _ZERO if sid else NO_LEADER
