"""Which replica becomes the master.

Left out are replicas that

1. are down, disconnected, or have not answered a PING for five ping-periods;
2. have priority 0;
3. sent their last INFO too long ago: five ping-periods if the master is down, else three info-periods;
4. lost the master long before it was taken for down: more than ten times down-after-milliseconds earlier.

Of the rest, those come last that have never been seen with the master's data, for example an old master that came back. Then the best has the lowest priority number, then the highest offset, then the smallest run id. Apart from the first rule that is the original's order; ``strict`` has another.
"""

from quorate.common.environment import MILLISECOND
from quorate.sentinel.config.debug_parameters import DebugParameters
from quorate.sentinel.monitor.instances import O_DOWN, S_DOWN, Master, RedisReplica


def candidates(master: Master, parameters: DebugParameters, now: int) -> list[RedisReplica]:
    """The replicas that may be promoted, the best one first."""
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
    ]
    return sorted(found, key=_preference)


def _preference(replica: RedisReplica) -> tuple[bool, int, int, bool, str]:
    return not replica.has_master_data, replica.priority, -replica.offset, not replica.runid, replica.runid.lower()
