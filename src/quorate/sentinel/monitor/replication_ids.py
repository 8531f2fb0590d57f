"""The comparison of replication ids and offsets, to find a server that has every acknowledged write.

A history is a replication stream under one replication id. A promoted server starts a new history, and remembers the id
and offset from which it branched. Offsets are comparable within a history, and up to such a branch.

A write that WAIT acknowledged has reached at least the master and one replica. The master may be unreachable, so
everything that a replica has of the master's history counts as acknowledged.
"""

from quorate.sentinel.monitor.instances import MASTER, SLAVE, Instance, Master, RedisReplica
from quorate.sentinel.protocol.info_parser import ParsedInfo

EMPTY = 1
"""The offset that a server without any replicated data reports."""


def record_info(server: Instance, info: ParsedInfo) -> None:
    """Record the replication state from an INFO. Call this before the run id is updated."""
    if isinstance(server, Master):
        server.restarted = info.role == SLAVE and info.offset <= EMPTY
        if server.restarted:
            return  # Its replicas still have its previous history.
        for replica in server.replicas.values():
            if 0 < replica.history_at < server.info_requested_at and replica.acknowledged_bound[0] != info.replid:
                replica.acknowledged_bound = (info.replid, info.offset)
    elif isinstance(server, RedisReplica):
        # A server that restarts from an RDB file keeps its replication id, but has an earlier offset.
        rebooted = server.runid not in ("", info.runid)
        # The bound stays valid if the replica has only moved to the master's history.
        if rebooted or info.replid not in (server.replid, server.acknowledged_bound[0]):
            server.history_at, server.acknowledged_bound = server.info_at, ("", 0)
        replid, offset = server.acknowledged_bound
        server.restarted = rebooted or (server.restarted and (info.replid != replid or info.offset < offset))
        if info.role == MASTER:
            server.replid_as_master = info.replid
    server.replid, server.offset = info.replid, info.offset
    server.branched_from = info.replid2 if info.branched_at > 0 else ""
    server.branched_at = info.branched_at


def offset_in(server: Instance, replid: str) -> int:
    """Return the offset up to which ``server`` has the history ``replid``, or -1 if it is not known to have any."""
    if replid and server.replid == replid:
        return server.offset
    return server.branched_at - 1 if replid and server.branched_from == replid else -1


def successors(master: Master) -> list[RedisReplica]:
    """Return the replicas that have the master's data at least up to its promotion.

    They are sorted by the amount of data, most first, and then by priority.
    """
    replid = _history(master)
    found = [
        replica
        for replica in master.replicas.values()
        if max(offset_in(replica, replid), offset_in(replica, master.branched_from))
        >= max(master.branched_at - 1, EMPTY + 1)
    ]
    return sorted(found, key=lambda one: (-offset_in(one, replid), -one.offset, one.priority or 1 << 30, one.runid))


def ahead_of(server: Instance, master: Master) -> RedisReplica | None:
    """Return a replica that may have an acknowledged write that ``server`` lacks, or None."""
    return next((replica for replica in master.replicas.values() if _may_hold_more(replica, server)), None)


def _history(master: Master) -> str:
    """Return the master's replication id. If the master never reported one, all replicas must agree on it."""
    ids = {replica.replid for replica in master.replicas.values()}
    return master.replid or (ids.pop() if len(ids) == 1 else "")


def _may_hold_more(replica: RedisReplica, server: Instance) -> bool:
    master, has = replica.master, offset_in(server, replica.replid)
    replid = _history(master)
    if offset_in(replica, replid) > offset_in(server, replid):
        return True
    if replica.restarted:
        return _may_have_had_more(replica, server)
    if has >= replica.offset:
        return False
    if offset_in(replica, replid) >= 0 or offset_in(replica, master.branched_from) >= 0:
        if any(offset_in(other, replica.replid) > has for other in master.replicas.values() if other is not replica):
            return True
        if replica.replid_as_master == replica.replid:
            # It is an old master, or a failed leader promoted it. Writes that only it has were never acknowledged.
            return False
    return _may_have_had_more(replica, server)


def _may_have_had_more(replica: RedisReplica, server: Instance) -> bool:
    """Decide by ``acknowledged_bound``, for a replica whose own offset is inconclusive."""
    replid, offset = replica.acknowledged_bound
    return not replid or offset > offset_in(server, replid)
