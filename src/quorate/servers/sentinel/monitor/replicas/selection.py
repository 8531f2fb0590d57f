"""The selection of the replica to promote (``sentinelSelectSlave`` in Redis).

A replica is excluded if:

1. it is down or disconnected, or has not replied to PING for five ping-periods;
2. it has priority 0;
3. its last INFO is older than five ping-periods if the master is down, or three info-periods otherwise;
4. it lost its master more than ten times down-after-milliseconds before the master entered SDOWN or, unlike in Redis,
   reported the replica role. Such a master enters SDOWN only after two more info-periods;
5. it is loading, has not finished its first sync, or is a foreign server (``data_guard``).

Redis Sentinel lacks rule 5, so that rule must not prevent a recovery. If the master is down and only rule 5 excludes
the last replicas, one that only rule 4 excludes is selected, or else one without the data. This does not apply with
``protect-data``, or while a replica is loading, which soon ends.

Replicas that have never been seen with the master's data, such as a returning old master, rank last. The further order
is that of Redis Sentinel: lowest priority number, highest offset, smallest run id. The offset of a server with the
master role counts its own writes, so it ranks as 0. ``strict`` uses a different order.

There is one exception. A leader may die after it has promoted a replica, and before it has announced that. If a server
with the master role left the master's stream later than the best replica, it ranks as a replica with that offset. It
also has that offset if the best replica is not in that stream at all, as after a restart from an append-only file.
"""

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.debug_parameters import DebugParameters
from quorate.servers.sentinel.monitor.instances import O_DOWN, S_DOWN, SLAVE, Following, Master, RedisReplica
from quorate.servers.sentinel.monitor.replicas.data_guard import has_synced


def candidates(master: Master, parameters: DebugParameters, now: int, safeguards: bool = True) -> list[RedisReplica]:
    """Return the replicas that may be promoted, best first. Without ``safeguards``, their data is not considered."""
    down = master.flags & S_DOWN
    failed_at = min(master.s_down_at, master.role_reported_at) if master.role_reported == SLAVE else master.s_down_at
    separated_ms = 10 * master.down_after_ms + ((now - failed_at) // MILLISECOND if down else 0)
    info_age = (5 * parameters.ping_period if down else 3 * parameters.info_period) * MILLISECOND
    usable = [
        replica
        for replica in master.replicas.values()
        if not replica.flags & (S_DOWN | O_DOWN)
        and not replica.link.disconnected
        and now - replica.link.last_ok_at <= 5 * parameters.ping_period * MILLISECOND
        and replica.replica_report.priority
        and replica.info_at
        and now - replica.info_at <= info_age
    ]
    recent = [replica for replica in usable if replica.report.link_down_ms <= separated_ms]
    if not safeguards:
        return sorted(recent, key=_redis_preference)
    found = list(filter(has_synced, recent))
    if recent and not found and down and not master.config.protect_data and not master.config.strict:
        loading = any(replica.report.loading for replica in usable)
        found = [] if loading else list(filter(has_synced, usable)) or recent
    best = min((replica for replica in found if replica.role_reported == SLAVE), key=_preference, default=None)
    return sorted(found, key=lambda replica: _preference(replica, best))


def _redis_preference(server: RedisReplica) -> tuple[int, int, bool, str]:
    """Return Redis Sentinel's sort key (``compareSlavesForPromotion``)."""
    report = server.replica_report
    return report.priority, -report.offset, not server.runid, server.runid.lower()


def _preference(server: RedisReplica, best: RedisReplica | None = None) -> tuple[bool, int, int, bool, str]:
    """Return the sort key of a candidate. ``best`` is the best one that has the replica role."""
    following, offset = server.following, 0
    if server.role_reported == SLAVE:
        offset = server.report.offset
    elif best is not None and server.branched_from == best.replid and server.branched_at - 1 > best.report.offset:
        following, offset = best.following, server.branched_at - 1
    elif _was_promoted(server) and not _in_stream(best, server.master):
        offset = server.branched_at - 1
    unconfirmed = following is not Following.CONFIRMED
    return unconfirmed, server.replica_report.priority, -offset, not server.runid, server.runid.lower()


def _was_promoted(server: RedisReplica) -> bool:
    """A server that starts as a master from a replica's snapshot reports the same ids, but has not replicated."""
    return bool(server.branched_from) and server.branched_from == server.master.replid and server.report.has_input


def _in_stream(replica: RedisReplica | None, master: Master) -> bool:
    return replica is not None and (
        replica.following is Following.CONFIRMED or master.replid in replica.report.histories
    )
