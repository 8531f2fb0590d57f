"""Maps node ids (``node.id``, from 0) to Paxos member ids (from 1). Node 0 gets the highest member id."""

from quorate.servers.kafka.metadata.image import NO_LEADER

_ZERO = 0xFFFF


def sid_of(node: int) -> int:
    """Return the Paxos member id of a node."""
    return node or _ZERO


def node_of(sid: int) -> int:
    """Return the node id of a Paxos member, or NO_LEADER for 0, which is not a member id."""
    return sid % _ZERO if sid else NO_LEADER
