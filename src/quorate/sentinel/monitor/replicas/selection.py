"""The selection of the replica to promote (``sentinelSelectSlave`` in Redis).

A replica is excluded if:

1. it is down or disconnected, or has not replied to PING for five ping-periods;
2. it has priority 0;
3. its last INFO is older than five ping-periods if the master is down, or three info-periods otherwise;
4. it lost its master more than ten times down-after-milliseconds before the master entered SDOWN;
5. it is loading, has not finished its first sync, or is a stranger (``data_guard``). Redis Sentinel lacks this rule.

Replicas that have never been seen with the master's data, such as a returning old master, rank last. The further order
is that of Redis Sentinel: lowest priority number, highest offset, smallest run id. The offset of a server with the
master role counts its own writes, so it ranks as 0. ``strict`` uses a different order.
"""

from quorate.common.environment import MILLISECOND
from quorate.sentinel.config.debug_parameters import DebugParameters
from quorate.sentinel.monitor.instances import O_DOWN, S_DOWN, SLAVE, Master, RedisReplica
from quorate.sentinel.monitor.replicas.data_guard import promotable


def candidates(master: Master, parameters: DebugParameters, now: int) -> list[RedisReplica]:
    """Return the replicas that may be promoted, best first."""
    down = master.flags & S_DOWN
    separated_ms = 10 * master.down_after_ms + ((now - master.s_down_at) // MILLISECOND if down else 0)
    info_age = (5 * parameters.ping_period if down else 3 * parameters.info_period) * MILLISECOND
    found = [
        replica
        for replica in master.replicas.values()
        if not replica.flags & (S_DOWN | O_DOWN)
        and not replica.link.disconnected
        and now - replica.link.last_ok_at <= 5 * parameters.ping_period * MILLISECOND
        and replica.priority
        and replica.info_at
        and now - replica.info_at <= info_age
        and replica.master_link_down_ms <= separated_ms
        and promotable(replica)
    ]
    return sorted(found, key=_preference)


def _preference(replica: RedisReplica) -> tuple[bool, int, int, bool, str]:
    offset = replica.offset if replica.role_reported == SLAVE else 0
    return not replica.has_master_data, replica.priority, -offset, not replica.runid, replica.runid.lower()
