"""The switchover: SENTINEL FAILOVER with a healthy master. It loses no acknowledged write and needs no full resync.

Redis Sentinel promotes a replica, and demotes the old master only after it has reported the master role for eight
seconds. Clients keep writing to it for 11 s, and lose those writes. Quorate stops writes on the old master before the
promotion, in one of two ways:

* **Pause**, if the sentinel's user may run CLIENT PAUSE (Redis 6.2). Writes wait while the replica catches up and is
  promoted. The old master then becomes its replica, closes its clients and ends the pause.
* **Demote first**, which needs only SLAVEOF. The old master is fenced as in ``strict``, and rejects writes. It follows
  the replica only after the promotion, because a full resync from a lagging replica would replace its data.

In strict mode, a paused master is also demoted before the promotion, because a pause ends on a timeout or a restart. If
the replica does not catch up in time, the old master accepts writes again.

Both ways take about ten milliseconds. Valkey 9 uses Redis's FAILOVER command for ``COORDINATED``. That pauses writes
for up to a second, because replicas acknowledge once a second, and it needs permissions that minimal ACLs lack.
``COORDINATED`` therefore changes nothing here. The remaining steps and all events are those of any failover.
"""

from collections.abc import Callable
from logging import getLogger

from quorate.common.environment import MILLISECOND, Environment
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.monitor import replicaof
from quorate.sentinel.monitor.events import NOTICE, Events
from quorate.sentinel.monitor.failover_state import FailoverState
from quorate.sentinel.monitor.heartbeat import Heartbeat
from quorate.sentinel.monitor.instances import (
    FORCE_FAILOVER,
    S_DOWN,
    SLAVE,
    WAIT_PROMOTION,
    InstanceLink,
    Master,
    RedisReplica,
)
from quorate.sentinel.monitor.links import LOST
from quorate.sentinel.monitor.persistence import Persistence
from quorate.sentinel.monitor.resolver import HostResolver
from quorate.sentinel.monitor.strict import FENCE_ADDRESS
from quorate.sentinel.protocol.rdb_versions import can_load_rdb, drops_replicas
from quorate.sentinel.protocol.resp import ReplyError, Value

log = getLogger(__name__)

PAUSED, DEMOTED = "with its writes paused", "after it was made a replica"
FENCED = "with its writes paused, and after it was made a replica"
"""The ways of handing over, as the log describes them."""
PAUSE_MAX_MS = 5000
"""The longest wait of writes for a lagging replica.

Half of down-after-milliseconds applies if that is shorter, because a paused server does not reply to hellos.
"""
HELLO_PROPAGATION = 5 * MILLISECOND
"""The delay before the old master's clients are closed. The other sentinels know the new master by then."""
POLL_INTERVAL = 2 * MILLISECOND
RELEASE_TRIES = 200


class Switchover:
    """The handover from a healthy master to the selected replica."""

    def __init__(
        self,
        master: Master,
        state: FailoverState,
        env: Environment,
        config: SentinelConfig,
        events: Events,
        persistence: Persistence,
        resolver: HostResolver,
        heartbeat: Heartbeat,
        promote: Callable[[], None],
        abort: Callable[[str], None],
    ) -> None:
        self._master = master
        self._state = state
        self._env = env
        self._config = config
        self._events = events
        self._persistence = persistence
        self._resolver = resolver
        self._heartbeat = heartbeat
        self._promote = promote
        self._abort = abort

    def possible(self) -> bool:
        """Return whether the failover was requested by SENTINEL FAILOVER and the old master can take part."""
        master = self._master
        return bool(master.flags & FORCE_FAILOVER) and not master.flags & S_DOWN and master.link.usable

    def prefer(self, found: list[RedisReplica]) -> RedisReplica | None:
        """Return the best candidate that is connected to the master.

        Among equal priorities, it is the one whose RDB format most other servers can load. The offset does not matter,
        because the replica will catch up.
        """
        connected = [
            replica
            for replica in found
            # A promoted server keeps its last link status, and a replica of another master has other data.
            if replica.role_reported == SLAVE
            and replica.master_link_up
            and replica.follows(self._master.address, self._resolver)
        ]
        same_priority = [replica for replica in connected if replica.priority == connected[0].priority]
        return min(same_priority, key=lambda replica: len(self._incompatible(replica)), default=None)

    def _incompatible(self, chosen: RedisReplica) -> list[str]:
        others = (self._master, *[replica for replica in self._master.replicas.values() if replica is not chosen])
        return [
            f"{other.address} ({other.version})" for other in others if not can_load_rdb(other.version, chosen.version)
        ]

    def warn(self, replica: RedisReplica) -> None:
        """Log the servers that could not load an RDB file from the next master."""
        incompatible = self._incompatible(replica)
        if incompatible:
            log.warning(
                "%s becomes the master of %s and runs %s: %s cannot load its snapshots, and will lose all data in a "
                "full resync; upgrade soon",
                replica.address,
                self._master.name,
                replica.version,
                ", ".join(incompatible),
            )

    def begin(self) -> None:
        """Start the handover from the master to the selected replica."""
        master = self._master
        replica = master.promoted
        assert replica is not None
        self._state.enter(WAIT_PROMOTION)
        self._events.emit_for(NOTICE, "+failover-state-wait-promotion", replica)
        epoch = master.failover_epoch

        def on_reply(reply: Value) -> None:
            if master.failover_epoch != epoch or master.failover_state != WAIT_PROMOTION:
                return
            if reply is LOST:
                self._abort("-failover-abort-slave-timeout")
            elif isinstance(reply, ReplyError):
                log.info("%s cannot pause its writes (%s); demoting it first", master.address, reply)
                self._demote(DEMOTED)
            else:
                master.handover = PAUSED
                self._heartbeat.request_info(master, lambda _received: self._catch_up())

        master.link.muted = True  # A hello would block until the pause ends, and so would all commands after it.
        master.link.send(on_reply, "CLIENT", "PAUSE", 2 * self._pause_limit_ms(), "WRITE")

    def _pause_limit_ms(self) -> int:
        return min(PAUSE_MAX_MS, self._master.down_after_ms // 2, self._master.config.failover_timeout_ms)

    def _timed_out(self) -> bool:
        return self._env.now() - self._master.failover_state_changed_at > self._pause_limit_ms() * MILLISECOND

    def _demote(self, handover: str) -> None:
        master = self._master
        epoch, strict = master.failover_epoch, master.config.strict

        def on_reply(reply: Value) -> None:
            if master.failover_epoch != epoch or master.failover_state != WAIT_PROMOTION:
                return
            if isinstance(reply, ReplyError) and reply is not LOST:
                master.handover = PAUSED if handover == FENCED else ""
                self._give_up(f"it rejected SLAVEOF ({reply})")
            elif not strict and not self._heartbeat.request_info(master, lambda _received: self._catch_up()):
                self._catch_up()

        master.handover = handover
        master.link.muted = handover == FENCED
        if not master.link.send(on_reply, "SLAVEOF", FENCE_ADDRESS.host, FENCE_ADDRESS.port):
            self._give_up("its connection is lost")
        elif strict:
            self._save_fence()

    def _save_fence(self) -> None:
        """Run CONFIG REWRITE. Without the fence in its file, the old master would restart as a master."""
        master = self._master
        epoch = master.failover_epoch

        def on_reply(reply: Value) -> None:
            if master.failover_epoch != epoch or master.failover_state != WAIT_PROMOTION:
                return
            if reply is LOST and not self._timed_out():
                self._state.step_at(self._env.now() + POLL_INTERVAL, self._save_fence)
            elif error := replicaof.write_error(master, reply):
                self._give_up(f"it cannot save its fence ({error})")
            elif master.role_reported != SLAVE:
                self._give_up("it did not become a replica")
            else:
                self._catch_up()

        self._heartbeat.request_info(master)  # This shows the role that is written to the file.
        if not master.link.send(on_reply, *replicaof.REWRITE):
            on_reply(LOST)

    def _catch_up(self) -> None:
        """Promote the replica once it has caught up with the old master, which no longer accepts writes."""
        master = self._master
        replica = master.promoted
        if replica is None or master.failover_state != WAIT_PROMOTION:
            return
        demoted = master.handover != PAUSED
        final = not demoted or master.role_reported == SLAVE  # True if the master's offset can no longer grow.
        # A restarted master counts from zero, under another replication id.
        comparable = final and replica.replid == master.replid and not master.restarted
        fresh = comparable and (master.handover == FENCED or replica.info_at > master.info_at)
        drained = not replica.master_link_up and drops_replicas(master.version) and not master.config.strict
        if fresh and demoted and (replica.offset >= master.offset or drained):
            self._promote()
        elif fresh and not demoted and replica.offset >= master.offset:
            if master.config.strict:
                self._demote(FENCED)
            else:
                self._confirm(master.replid, master.offset)
        elif self._timed_out():
            self._give_up(f"{replica.address} lags too far behind" if final else "it did not become a replica")
        else:
            self._heartbeat.request_info(replica if final else master)
            self._state.step_at(self._env.now() + POLL_INTERVAL, self._catch_up)

    def _confirm(self, replid: str, offset: int) -> None:
        """Check that nothing was written since ``offset``, because any client can end a pause."""
        master = self._master

        def on_info(received: bool) -> None:
            if master.failover_state != WAIT_PROMOTION:
                return
            if received and (master.replid, master.offset) == (replid, offset):
                self._promote()
            else:
                self._catch_up()

        if not self._heartbeat.request_info(master, on_info):
            self._give_up("its connection is lost")

    def _give_up(self, reason: str) -> None:
        log.warning("%s stays the master of %s: %s", self._master.address, self._master.name, reason)
        self._abort("-failover-abort-slave-timeout")

    def cancel(self) -> None:
        """Restore the old master, because the failover is aborted before the promotion."""
        master = self._master
        master.link.muted = False
        if master.handover in (DEMOTED, FENCED):
            replicaof.follow(self._config, master, None, lambda _error: self._refresh_master())
        if master.handover in (PAUSED, FENCED):
            master.link.send(None, "CLIENT", "UNPAUSE")

    def _refresh_master(self) -> None:
        """Request INFO, so that the next attempt does not use the role and offset that this one saw."""
        self._heartbeat.request_info(self._master)

    def release(self, replica: RedisReplica) -> None:
        """Point the old master at the promoted replica, and close its clients once the other sentinels know."""
        master = self._master
        log.info("%s handed %s over to %s %s", master.address, master.name, replica.address, master.handover)
        link, paused = master.link, master.handover != DEMOTED
        # This is not a transaction, because the server would reject all of it if our user may not run CONFIG REWRITE.
        role = ("SLAVEOF", replica.address.announced_host(self._config), replica.address.port)
        link.send_all(None, role, replicaof.REWRITE)
        # Hellos are sent once the new configuration is on disk.
        self._persistence.when_durable(lambda _error: self._close_clients(link, paused, RELEASE_TRIES))

    def _close_clients(self, link: InstanceLink, paused: bool, tries: int) -> None:
        """Close the old master's clients and end the pause. If the link is down, retry on the next connection."""

        def close() -> None:
            if link.usable:
                link.send_all(None, ("MULTI",), *replicaof.KILL_CLIENTS, ("EXEC",))
                if paused:
                    link.send(None, "CLIENT", "UNPAUSE")
                link.muted = False
            elif tries and not link.ended:
                self._close_clients(link, paused, tries - 1)

        env = self._env
        env.call_at(env.now() + HELLO_PROPAGATION, close)
