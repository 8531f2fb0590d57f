"""Strict mode (``sentinel consistency strict NAME``): a failover never loses a write that ``WAIT 1`` acknowledged.

Redis Sentinel promotes by priority first, and then by offsets that are up to a second old. The promoted replica can
therefore lack an acknowledged write. The old master also collects acknowledgements from any replica that still follows
it. One replica is enough for ``WAIT 1``, so the leader needs all of them (decision 35):

1. It **fences** every replica: it points the replica at an address where nothing listens, and has it rewrite its
   configuration file. The replica keeps its data and offset, so it can later resynchronize partially. The transaction
   closes the replica's other connections, and with them all pending commands of earlier leaders.
2. It then reads the offsets, and promotes the replica with the highest one regardless of priority
   (``replication_ids``).
3. It aborts if a replica is not fenced, cannot write its file, or has another history and may hold more data. It then
   removes its own fences, and no others.
4. It reconfigures the other replicas once a majority of the sentinels has saved the new master. Until then, the new
   master gets no acknowledgements.

``FenceGuard`` keeps other sentinels from removing the fences. docs/sentinel.md describes the limits of the guarantee.
Redis Sentinel applies its own rules if it is elected, so this sentinel does not vote for one in strict mode.
"""

from collections.abc import Callable
from functools import partial
from logging import getLogger

from quorate.common.environment import MILLISECOND, Environment
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor import replicaof, replication_ids
from quorate.sentinel.monitor.failover_state import FailoverState
from quorate.sentinel.monitor.heartbeat import Heartbeat
from quorate.sentinel.monitor.instances import NO_FAILOVER, S_DOWN, SELECT_SLAVE, SLAVE, Master, RedisReplica
from quorate.sentinel.monitor.resolver import Endpoint, HostResolver

log = getLogger(__name__)

FENCE_ADDRESS = Endpoint("127.0.0.1", 1)
"""The master address of a fenced replica."""
FENCE_TIMEOUT = 1000 * MILLISECOND
FENCE_DURATION_MAX = 3000 * MILLISECOND
"""The time within which a leader that has fenced a replica has promoted one or aborted."""
WARNING_INTERVAL = 60_000 * MILLISECOND


class FencingAttempt:
    """One attempt to fence all replicas of a master."""

    __slots__ = ("epoch", "followed", "master", "replied", "started_at", "unsaved", "waiting")

    def __init__(self, master: Master, now: int, waiting: int) -> None:
        self.master = master
        self.epoch = master.failover_epoch
        self.started_at = now
        self.waiting = waiting
        """The number of replicas that have not finished yet."""
        self.followed: list[RedisReplica] = []
        """The replicas that followed the master before this attempt."""
        self.replied: list[RedisReplica] = []
        """The replicas that have sent an INFO since they were fenced."""
        self.unsaved: list[str] = []
        """The write error of each replica whose fence is only in memory."""

    @property
    def in_progress(self) -> bool:
        return self.master.failover_epoch == self.epoch and self.master.failover_state == SELECT_SLAVE


class StrictSelection:
    """The ``select_slave`` step of a strict failover."""

    def __init__(
        self,
        master: Master,
        state: FailoverState,
        env: Environment,
        config: SentinelConfig,
        resolver: HostResolver,
        heartbeat: Heartbeat,
        choose_replica: Callable[[RedisReplica], None],
        abort: Callable[[str], None],
    ) -> None:
        self._master = master
        self._state = state
        self._env = env
        self._config = config
        self._resolver = resolver
        self._heartbeat = heartbeat
        self._choose_replica = choose_replica
        self._abort = abort

    def begin(self) -> None:
        """Fence all replicas, compare their offsets and select one."""
        reached = [one for one in self._master.replicas.values() if one.link.usable and not one.flags & S_DOWN]
        fencing = FencingAttempt(self._master, self._env.now(), len(reached))
        missing = self._missing(reached)
        if missing or not reached:
            self._give_up(fencing, missing or "it has no replica")
            return
        self._state.step_at(fencing.started_at + FENCE_TIMEOUT, lambda: self._choose(fencing))
        for replica in reached:
            self._fence(fencing, replica)

    def _fence(self, fencing: FencingAttempt, replica: RedisReplica) -> None:

        def before(received: bool) -> None:
            if received and replica.role_reported == SLAVE and replica.follows(fencing.master.address, self._resolver):
                fencing.followed.append(replica)

        def ordered(error: str) -> None:
            after = partial(self._on_info, fencing, replica)
            if error or not self._heartbeat.request_info(replica, after):
                after(False)

        def unsaved(error: str) -> None:
            fencing.unsaved.append(f"{replica.address} cannot save its fence ({error})")

        replica.link.hold()
        self._heartbeat.request_info(replica, before)
        replicaof.follow(self._config, replica, FENCE_ADDRESS, ordered, unsaved)
        replica.link.flush()

    def _on_info(self, fencing: FencingAttempt, replica: RedisReplica, received: bool) -> None:
        if received:
            fencing.replied.append(replica)
        fencing.waiting -= 1
        if not fencing.waiting:
            self._choose(fencing)

    def _is_fenced(self, fencing: FencingAttempt, replica: RedisReplica) -> bool:
        """Return whether this sentinel's fence is the replica's last SLAVEOF.

        Another sentinel's fence would close this sentinel's connection.
        """
        unbroken = replica.link.connected_since(fencing.started_at)
        return unbroken and replica in fencing.replied and replica.follows(FENCE_ADDRESS, self._resolver)

    def _missing(self, reached: list[RedisReplica]) -> str:
        """Describe the replicas that are not in ``reached``.

        Each one may hold acknowledged writes, or return to the old master and acknowledge more.
        """
        absent = [replica for replica in self._master.replicas.values() if replica not in reached]
        return ", ".join([f"{replica.address} cannot be fenced" for replica in absent])

    def _choose(self, fencing: FencingAttempt) -> None:
        master = self._master
        if not fencing.in_progress:
            return
        missing = self._missing([one for one in master.replicas.values() if self._is_fenced(fencing, one)])
        if missing or fencing.unsaved:
            self._give_up(fencing, missing or ", ".join(fencing.unsaved))
            return
        successors = replication_ids.successors(master)
        best = next(
            (successor for successor in successors if replication_ids.ahead_of(successor, master) is None), None
        )
        if best is not None:
            log.info("%s is the replica of %s with the highest offset, %d", best.address, master.name, best.offset)
            self._choose_replica(best)
            return
        ahead = replication_ids.ahead_of(successors[0], master) if successors else None
        reason = "no replica has the master's data"
        self._give_up(
            fencing, reason if ahead is None else f"{ahead.address} may have acknowledged writes that no candidate has"
        )
        self._reinstate()

    def _reinstate(self) -> None:
        """Restore the role of a master that was fenced by a leader that did not know of its promotion.

        The master must lack no write, or must have restarted: without the fence, it would have restarted as a master.
        """
        master = self._master
        responsive = self._env.now() - master.info_requested_at <= 2 * FENCE_TIMEOUT
        complete = master.restarted or replication_ids.ahead_of(master, master) is None
        if responsive and master.role_reported == SLAVE and complete:
            log.warning("%s is still a replica; restoring it as the master of %s", master.address, master.name)
            replicaof.follow(self._config, master, None)

    def _give_up(self, fencing: FencingAttempt, reason: str) -> None:
        log.warning(
            "aborted the failover of %s because it could lose acknowledged writes: %s", self._master.name, reason
        )
        for replica in fencing.followed:
            if self._is_fenced(fencing, replica):
                replicaof.follow(self._config, replica, self._master.address)
        self._abort("-failover-abort-no-good-slave")


class FenceGuard:
    """Keeps a sentinel from removing the fences of a failover that it does not know of. All masters share one."""

    def __init__(self, env: Environment, config: SentinelConfig, heartbeat: Heartbeat) -> None:
        self._env = env
        self._config = config
        self._heartbeat = heartbeat
        self._quiet_until = 0

    def current(self, master: Master) -> bool:
        """Return whether a majority has recently confirmed our master.

        An isolated sentinel may have missed a failover.
        """
        return master.failover_state == NO_FAILOVER and master.confirmed(self._env.now() - FENCE_DURATION_MAX)

    def may_follow(self, replica: RedisReplica) -> bool:
        """Return whether ``replica`` may be pointed at our master.

        Its fence may belong to a later failover that this sentinel does not know of. There is no such failover if the
        majority knows no later epoch. Otherwise all other servers must have just reported the replica role, because
        such a failover would have left one of them a master. This method requests INFO from those that have not.
        """
        master, now = replica.master, self._env.now()
        # A leader's SLAVEOF transaction would have closed our connection.
        if not self.current(master) or not replica.link.connected_since(now - FENCE_DURATION_MAX):
            return False
        if self._config.current_epoch == master.config_epoch:
            return True
        others = master.replicas.values()
        unconfirmed = [
            other for other in others if other.role_reported != SLAVE or now - other.info_requested_at > FENCE_TIMEOUT
        ]
        for other in unconfirmed:
            self._heartbeat.request_info_in(other, 0)
        if unconfirmed and unconfirmed[0].flags & S_DOWN and now >= self._quiet_until:
            self._quiet_until = now + WARNING_INTERVAL
            log.warning(
                "not reconfiguring replica %s: %s is unreachable and may have been promoted",
                replica.address,
                unconfirmed[0].address,
            )
        return not unconfirmed
