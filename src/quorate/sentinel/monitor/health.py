"""Whether a master would be replaced if it failed now, and why not. Every health check shows the result of ``assess``.

The rules that choose the new master are not repeated here: the assessment asks the code that a failover runs.
"""

from typing import Protocol

from quorate.common.time_units import MINUTE, SECOND
from quorate.sentinel.monitor.instances import S_DOWN, Master, RedisReplica
from quorate.sentinel.monitor.replicas.selection import candidates
from quorate.sentinel.monitor.services import Services
from quorate.sentinel.protocol.master_health import MasterHealth, Obstacle

NO_QUORUM, NO_LEADER, NO_SET, NO_REPLICA = "no-quorum", "no-leader", "no-set", "no-replica"
NO_REPLICATION = "no-replication"
UNUSABLE_MASTER, TILT, STORAGE, DELAYED = "unusable-master", "tilt", "storage", "delayed"
DELAY_MAX = 5 * SECOND
"""The longest delay of a failover that counts as normal."""
DETACHED_MAX = 1 * MINUTE
"""The longest time without a link to a working master that counts as normal."""


class StrictHealth(Protocol):
    """The part of the assessment that is specific to strict mode."""

    def obstacle(self) -> Obstacle | None: ...

    def in_sync_addresses(self) -> tuple[str, ...]: ...


def assess(master: Master, services: Services, strict: StrictHealth | None) -> MasterHealth:
    """Return this sentinel's assessment. ``strict`` is None in the default mode."""
    obstacle = quorum_obstacle(master) or (_default_obstacle(master, services) if strict is None else strict.obstacle())
    servers = (master, *master.replicas.values())
    down = tuple([str(server.address) for server in servers if server.flags & S_DOWN or not server.link.usable])
    in_sync = () if strict is None else strict.in_sync_addresses()
    # In strict mode, the in-sync set shows which servers replicate.
    watched = master.replicas.values() if strict is None and not master.flags & S_DOWN else ()
    detached = tuple([str(one.address) for one in watched if _is_detached(one) and str(one.address) not in down])
    return MasterHealth(master.name, strict is not None, obstacle, in_sync, down, detached)


def _is_detached(replica: RedisReplica) -> bool:
    return bool(replica.stranger) or replica.has_conflict or replica.info_at - replica.attached_at > DETACHED_MAX


def usable_sentinels(master: Master) -> int:
    """Return the number of sentinels that are not down, including this one."""
    return 1 + sum([1 for sentinel in master.sentinels.values() if not sentinel.flags & S_DOWN])


def quorum_obstacle(master: Master) -> Obstacle | None:
    """Run the check of Redis Sentinel's CKQUORUM. The reason has its words."""
    usable, reasons = usable_sentinels(master), []
    if usable < master.config.quorum:
        reasons.append("Not enough available Sentinels to reach the specified quorum for this master")
    if 2 * usable <= len(master.sentinels) + 1:
        reasons.append("Not enough available Sentinels to reach the majority and authorize a failover")
    return Obstacle(NO_QUORUM, ". ".join(reasons)) if reasons else None


def process_obstacle(services: Services, subject: str) -> Obstacle | None:
    """Return what keeps this process, which the reason calls ``subject``, from taking part in any failover."""
    if services.persistence.failed:
        return Obstacle(STORAGE, f"{subject} cannot save its state; repair that, and run SENTINEL FLUSHCONFIG there")
    if services.tilt.active:
        return Obstacle(TILT, f"{subject} was paused, and is in TILT mode")
    return None


def overdue_obstacle(master: Master, now: int) -> Obstacle | None:
    """Report a failover that is overdue for any other reason, as when only this sentinel cannot reach the master."""
    if master.flags & S_DOWN and now - master.s_down_at > DELAY_MAX:
        return Obstacle(DELAYED, f"{master.address} is down, and has not been replaced")
    return None


def _default_obstacle(master: Master, services: Services) -> Obstacle | None:
    now = services.env.now()
    if obstacle := process_obstacle(services, "this sentinel"):
        return obstacle
    if not master.replicas:
        return Obstacle(NO_REPLICA, "no replica is known")
    if not candidates(master, services.parameters, now):
        return Obstacle(NO_REPLICA, "each replica is down, lacks current data or has the priority 0")
    return overdue_obstacle(master, now)
