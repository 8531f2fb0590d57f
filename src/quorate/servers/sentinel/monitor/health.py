"""Whether a master would be replaced if it failed now, and why not. Every health check shows the result of ``assess``.

The rules that choose the new master are not repeated here: the assessment asks the code that a failover runs.
"""

from typing import Protocol

from quorate.common.time_units import MINUTE, SECOND
from quorate.servers.sentinel.monitor.instances import S_DOWN, Master, Protection, RedisReplica
from quorate.servers.sentinel.monitor.replicas.selection import candidates
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.protocol.master_health import Blocker, MasterHealth

NO_QUORUM, NO_LEADER, NO_SET, NO_REPLICA = "no-quorum", "no-leader", "no-set", "no-replica"
NO_REPLICATION = "no-replication"
UNUSABLE_MASTER, TILT, STORAGE, DELAYED = "unusable-master", "tilt", "storage", "delayed"
DELAY_MAX = 5 * SECOND
"""The longest delay of a failover that counts as normal."""
DETACHED_MAX = 1 * MINUTE
"""The longest time without a link to a working master that counts as normal."""


class StrictHealth(Protocol):
    """The part of the assessment that is specific to strict mode."""

    def blocker(self) -> Blocker | None: ...

    def in_sync_addresses(self) -> tuple[str, ...]: ...


def assess(master: Master, services: Services, strict: StrictHealth | None) -> MasterHealth:
    """Return this sentinel's assessment. ``strict`` is None in the default mode."""
    blocker = quorum_blocker(master) or (_default_blocker(master, services) if strict is None else strict.blocker())
    servers = (master, *master.replicas.values())
    down = tuple([str(server.address) for server in servers if server.flags & S_DOWN or not server.link.usable])
    in_sync = () if strict is None else strict.in_sync_addresses()
    # In strict mode, the in-sync set shows which servers replicate.
    watched = master.replicas.values() if strict is None and not master.flags & S_DOWN else ()
    detached = tuple([str(one.address) for one in watched if _is_detached(one) and str(one.address) not in down])
    return MasterHealth(master.name, strict is not None, blocker, in_sync, down, detached, services.persistence.failed)


def _is_detached(replica: RedisReplica) -> bool:
    return replica.protection is not Protection.NONE or replica.info_at - replica.attached_at > DETACHED_MAX


def usable_sentinels(master: Master) -> int:
    """Return the number of sentinels that are not down, including this one."""
    return 1 + sum([1 for sentinel in master.sentinels.values() if not sentinel.flags & S_DOWN])


def quorum_blocker(master: Master) -> Blocker | None:
    """Run the check of Redis Sentinel's CKQUORUM. The reason has its words."""
    usable, reasons = usable_sentinels(master), []
    if usable < master.config.quorum:
        reasons.append("Not enough available Sentinels to reach the specified quorum for this master")
    if 2 * usable <= len(master.sentinels) + 1:
        reasons.append("Not enough available Sentinels to reach the majority and authorize a failover")
    return Blocker(NO_QUORUM, ". ".join(reasons)) if reasons else None


def process_blocker(services: Services, subject: str) -> Blocker | None:
    """Return what keeps this process, which the reason calls ``subject``, from taking part in a strict failover."""
    if services.persistence.failed:
        return Blocker(STORAGE, f"{subject} cannot save its state; repair its disk")
    return _tilt_blocker(services, subject)


def _tilt_blocker(services: Services, subject: str) -> Blocker | None:
    if services.tilt.active:
        return Blocker(TILT, f"{subject} was paused, and is in TILT mode")
    return None


def overdue_blocker(master: Master, now: int) -> Blocker | None:
    """Report a failover that is overdue for any other reason, as when only this sentinel cannot reach the master."""
    if master.flags & S_DOWN and now - master.s_down_at > DELAY_MAX:
        return Blocker(DELAYED, f"{master.address} is down, and has not been replaced")
    return None


def _default_blocker(master: Master, services: Services) -> Blocker | None:
    now = services.env.now()
    if blocker := _tilt_blocker(services, "this sentinel"):
        return blocker
    if not master.replicas:
        return Blocker(NO_REPLICA, "no replica is known")
    if not candidates(master, services.parameters, now, services.config.guards(master.config)):
        return Blocker(NO_REPLICA, "each replica is down, lacks current data or has the priority 0")
    return overdue_blocker(master, now)
