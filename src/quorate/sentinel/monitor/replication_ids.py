"""Which server holds every acknowledged write, by the replication ids and offsets that all have reported.

A history is a stream of writes under one replication id. A promoted server begins a new one, and remembers the id and the offset from which it branched.
Offsets are comparable within a history, and up to such a branch. A write that WAIT acknowledged reached two servers at least: its master and a replica.

The master may be out of reach. So whatever a replica has of the master's history counts as acknowledged.
"""

from quorate.sentinel.monitor.instances import MASTER, SLAVE, Instance, Master, RedisReplica
from quorate.sentinel.protocol.info_parser import ParsedInfo

EMPTY = 1
"""The offset that a server without any replicated data reports."""


def record_info(server: Instance, info: ParsedInfo) -> None:
    """Keep what an INFO says of the server's history, before its run id is taken over."""
    if isinstance(server, Master):
        server.restarted = info.role == SLAVE and info.offset <= EMPTY
        if server.restarted:
            return  # its replicas still have the history that it had
        for replica in server.replicas.values():
            if 0 < replica.history_at < server.info_requested_at and replica.acknowledged_bound[0] != info.replid:
                replica.acknowledged_bound = (info.replid, info.offset)
    elif isinstance(server, RedisReplica):
        # from a snapshot it comes back with its id, and an earlier offset
        rebooted = server.runid not in ("", info.runid)
        # the bound stays if it has only gone over to the master's history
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
    """Up to which offset ``server`` has the history ``replid``; -1 if it is not known to have any of it."""
    if replid and server.replid == replid:
        return server.offset
    return server.branched_at - 1 if replid and server.branched_from == replid else -1


def successors(master: Master) -> list[RedisReplica]:
    """The replicas that have the master's data, at least as it was promoted. The one with the most comes first; the priority decides among equals."""
    replid = _history(master)
    found = [
        replica
        for replica in master.replicas.values()
        if max(offset_in(replica, replid), offset_in(replica, master.branched_from))
        >= max(master.branched_at - 1, EMPTY + 1)
    ]
    return sorted(found, key=lambda one: (-offset_in(one, replid), -one.offset, one.priority or 1 << 30, one.runid))


def ahead_of(server: Instance, master: Master) -> RedisReplica | None:
    """A replica that may hold an acknowledged write which ``server`` lacks. None if there is no such replica."""
    return next((replica for replica in master.replicas.values() if _may_hold_more(replica, server)), None)


def _history(master: Master) -> str:
    """The master's replication id. If it has never told us, all replicas must agree on one."""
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
            return False  # an old master, or one that a lost leader promoted: what it has alone was never acknowledged
    return _may_have_had_more(replica, server)


def _may_have_had_more(replica: RedisReplica, server: Instance) -> bool:
    """Its own offset does not tell. But it has acknowledged nothing that the master lacked when that was asked next."""
    replid, offset = replica.acknowledged_bound
    return not replid or offset > offset_in(server, replid)
