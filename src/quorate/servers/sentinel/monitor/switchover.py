"""The switchover: SENTINEL FAILOVER with a healthy master. It loses no acknowledged write and needs no full resync.

Redis Sentinel promotes a replica, and demotes the old master only after it has reported the master role for eight
seconds. Clients keep writing to it for 11 s, and lose those writes. Quorate stops writes on the old master before the
promotion, in one of two ways:

* **Pause**, if the sentinel's user may run CLIENT PAUSE (Redis 6.2). Writes wait while the replica catches up and is
  promoted. The old master then becomes its replica, closes its clients and ends the pause.
* **Demote first**, which needs only SLAVEOF. The old master is detached, and rejects writes. It follows
  the replica only after the promotion, because a full resync from a lagging replica would replace its data.

With ``COORDINATED``, a paused master is also demoted before the promotion, because a pause ends on a
timeout or a restart. Both ways take about ten milliseconds. The remaining steps and events are those of any failover.

Every step has a deadline. If the master or the replica misses it, the failover is **forced**: it continues without the
master, as in Redis Sentinel, and emits ``+failover-forced``. With ``COORDINATED``, it is aborted
instead, and the old master accepts writes again.

Valkey 9 uses Redis's FAILOVER command for ``COORDINATED``. That pauses writes for up to a second, because replicas
acknowledge once a second, and it needs permissions that minimal ACLs lack.
"""

from collections.abc import Callable
from logging import getLogger

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel import timings
from quorate.servers.sentinel.monitor import replicaof
from quorate.servers.sentinel.monitor.events import NOTICE, WARNING
from quorate.servers.sentinel.monitor.failover_state import FailoverState
from quorate.servers.sentinel.monitor.heartbeat import Heartbeat
from quorate.servers.sentinel.monitor.instances import (
    FORCE_FAILOVER,
    NO_FAILOVER,
    S_DOWN,
    SLAVE,
    WAIT_PROMOTION,
    Handover,
    Instance,
    InstanceLink,
    RedisReplica,
    SwitchoverMode,
)
from quorate.servers.sentinel.monitor.links import LOST, Reply
from quorate.servers.sentinel.monitor.replicaof import FENCE_ADDRESS
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.protocol.rdb_versions import can_load_rdb, drops_replicas
from quorate.servers.sentinel.protocol.resp import ReplyError, Value

log = getLogger(__name__)

RELEASE_TRIES = 200


class Switchover:
    """The handover from a healthy master to the selected replica."""

    def __init__(
        self,
        state: FailoverState,
        services: Services,
        heartbeat: Heartbeat,
        promote: Callable[[], None],
        reselect: Callable[[], None],
        abort: Callable[[str], None],
    ) -> None:
        """Create the handover of one master.

        Args:
            state: The state of the master's failover.
            services: The shared objects.
            heartbeat: Requests INFO from the servers.
            promote: Promotes the selected replica, which has caught up.
            reselect: Selects a replica again, because the failover is now forced.
            abort: Aborts the failover with the given event.
        """
        self._master = state.master
        self._state = state
        self._env = services.env
        self._config = services.config
        self._events = services.events
        self._persistence = services.persistence
        self._resolver = services.resolver
        self._heartbeat = heartbeat
        self._promote = promote
        self._reselect = reselect
        self._abort = abort

    @property
    def _coordinated(self) -> bool:
        return self._master.switchover_mode is SwitchoverMode.COORDINATED

    def applies(self) -> bool:
        """Return whether SENTINEL FAILOVER asked for a handover. Without safeguards, only ``COORDINATED`` does."""
        master = self._master
        return bool(master.flags & FORCE_FAILOVER) and (self._coordinated or self._config.guards(master.config))

    def possible(self) -> bool:
        """Return whether the failover was requested by SENTINEL FAILOVER and the old master can take part."""
        master = self._master
        forced = master.switchover_mode is SwitchoverMode.FORCED
        return self.applies() and not forced and not master.flags & S_DOWN

    def attached(self, replica: RedisReplica) -> bool:
        """Return whether the server is configured as a replica of the master. Any other server has other data."""
        return replica.role_reported == SLAVE and replica.follows(self._master.address, self._resolver)

    def prefer(self, found: list[RedisReplica]) -> RedisReplica | None:
        """Return the best candidate that is connected to the master, or else one that a forced failover can use.

        Among equal priorities, it is the one whose RDB format most other servers can load. The offset does not matter,
        because the replica will catch up.
        """
        master = self._master
        found = [replica for replica in found if not self._just_replaced(replica)] or found
        attached = [replica for replica in found if self.attached(replica)]
        connected = [replica for replica in attached if replica.replica_report.link_up]
        if not connected and not self._coordinated:
            working = master.info_at >= master.failover_start_at and master.role_reported != SLAVE
            return next(iter(attached if working else found), None)
        same_priority = [
            replica for replica in connected if replica.replica_report.priority == connected[0].replica_report.priority
        ]
        return min(same_priority, key=lambda one: len(self._incompatible(one)), default=None)

    def _just_replaced(self, replica: RedisReplica) -> bool:
        """Return whether the server was the master a moment ago. It is probably about to stop."""
        master = self._master
        return replica.address == master.former_address and self._env.now() < master.switched_at + timings.REPEAT_WINDOW

    def would_undo(self, found: list[RedisReplica]) -> bool:
        """Return whether a working master could hand over only to the server that it has just replaced."""
        others = [replica for replica in found if not self._just_replaced(replica)]
        ready = any(self.attached(replica) and replica.replica_report.link_up for replica in others)
        return len(others) < len(found) and not ready and not self._master.flags & S_DOWN

    def _incompatible(self, chosen: RedisReplica) -> list[str]:
        others = (self._master, *[replica for replica in self._master.replicas.values() if replica is not chosen])
        return [
            f"{other.address} ({other.report.version})"
            for other in others
            if not can_load_rdb(other.report.version, chosen.report.version)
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
                replica.report.version,
                ", ".join(incompatible),
            )

    def begin(self) -> None:
        """Start the handover from the master to the selected replica."""
        master = self._master
        replica = master.promoted
        assert replica is not None
        self._state.enter(WAIT_PROMOTION)
        self._events.emit_for(NOTICE, "+failover-state-wait-promotion", replica)
        self._resume()

    # ---- Requests with a deadline

    def _pause_limit_ms(self) -> int:
        master = self._master
        pause_ms = max(master.down_after_ms // 2, 0 if self._coordinated else timings.REPLY_TIMEOUT // MILLISECOND)
        return min(timings.PAUSE_MAX // MILLISECOND, pause_ms, master.config.failover_timeout_ms)

    def _deadline(self) -> int:
        return self._master.failover_state_changed_at + self._pause_limit_ms() * MILLISECOND

    def _expect(self, server: Instance, then: Reply) -> Reply:
        """Return the callback for a reply of ``server``. It calls ``then`` only if the reply arrives in time."""
        state, env = self._state, self._env
        name = "it" if server is self._master else server.address
        late = "it does not respond" if server is self._master else f"{name} lags too far behind"
        due = min(self._deadline(), env.now() + timings.REPLY_TIMEOUT)
        state.step_at(max(due, env.now()), lambda: self.give_up(late))
        timer = state.timer

        def on_reply(reply: Value) -> None:
            if state.timer is not timer:
                return
            state.cancel_step()
            if reply is not LOST:
                then(reply)
            elif env.now() < min(self._deadline(), server.link.ping_since + timings.RECONNECT_TIMEOUT):
                state.step_at(env.now() + timings.CATCH_UP_POLL, self._resume)
            else:
                self.give_up(f"the connection to {name} is lost")

        return on_reply

    def _command(self, then: Reply, *words: str | int) -> None:
        """Send a command to the old master."""
        on_reply = self._expect(self._master, then)
        if not self._master.link.send(on_reply, *words):
            on_reply(LOST)

    def _info(self, server: Instance, then: Callable[[], None]) -> None:
        """Request INFO, and call ``then`` once the record of ``server`` is up to date."""
        on_reply = self._expect(server, lambda ok: then() if ok else self.give_up(f"{server.address} rejects INFO"))
        if not self._heartbeat.request_info(server, lambda ok: on_reply(int(ok) if server.link.usable else LOST)):
            on_reply(LOST)

    # ---- Steps

    def _resume(self) -> None:
        """Stop the old master's writes. This is repeated after a lost connection, because it may have restarted."""
        if self._master.handover in (Handover.DEMOTED, Handover.FENCED):
            self._demote(self._master.handover)
        else:
            self._info(self._master, self._inspect)

    def _inspect(self) -> None:
        master = self._master

        def on_abort(reply: Value) -> None:
            if isinstance(reply, ReplyError) and not reply.startswith("ERR No failover"):
                self.give_up(f"its own FAILOVER cannot be aborted ({reply})")
            else:
                self._resume()

        if master.report.failing_over:
            self._command(on_abort, *replicaof.ABORT_FAILOVER)
        elif master.report.loading:
            self.give_up("it is loading its data")
        elif master.role_reported == SLAVE and not self._coordinated:
            self.give_up("it is a replica")
        else:
            self._pause()

    def _pause(self) -> None:
        master = self._master

        def on_reply(reply: Value) -> None:
            if isinstance(reply, ReplyError):
                log.info("%s cannot pause its writes (%s); demoting it first", master.address, reply)
                master.link.paused = False
                self._demote(Handover.DEMOTED)
            else:
                master.handover = Handover.PAUSED
                self._info(master, self._catch_up)

        master.link.paused = True
        self._command(on_reply, *self._pause_command())

    def _pause_command(self) -> tuple[str | int, ...]:
        return "CLIENT", "PAUSE", 2 * self._pause_limit_ms(), "WRITE"

    def extend_pause(self) -> None:
        """Keep the old master's writes paused while the promotion is outstanding."""
        if self._master.handover is Handover.PAUSED and self._master.link.paused:
            self._master.link.send(None, *self._pause_command())

    def _demote(self, handover: Handover) -> None:
        master = self._master

        def on_reply(reply: Value) -> None:
            if isinstance(reply, ReplyError):
                master.handover = Handover.PAUSED if handover is Handover.FENCED else None
                self.give_up(f"it rejected SLAVEOF ({reply})")
            else:
                self._info(master, self._catch_up)

        master.handover = handover
        self._command(on_reply, "SLAVEOF", FENCE_ADDRESS.host, FENCE_ADDRESS.port)

    def _catch_up(self) -> None:
        """Promote the replica once it has caught up with the old master, which no longer accepts writes."""
        master = self._master
        replica = master.promoted
        assert replica is not None
        demoted = master.handover is not Handover.PAUSED
        # A restarted master counts from zero, under another replication id.
        comparable = replica.replid == master.replid
        fresh = comparable and (master.handover is Handover.FENCED or replica.info_at > master.info_at)
        drained = not replica.replica_report.link_up and drops_replicas(master.report.version) and not self._coordinated
        if demoted and master.role_reported != SLAVE:
            self.give_up("it did not become a replica")
        elif fresh and demoted and (replica.report.offset >= master.report.offset or drained):
            self._promote()
        elif fresh and not demoted and replica.report.offset >= master.report.offset:
            if self._coordinated:
                self._demote(Handover.FENCED)
            else:
                self._confirm(master.replid, master.report.offset)
        elif self._env.now() >= self._deadline():
            self.give_up(f"{replica.address} lags too far behind")
        else:
            delay = timings.CATCH_UP_POLL if replica.info_at > master.info_at else 0
            self._state.step_at(self._env.now() + delay, lambda: self._info(replica, self._catch_up))

    def _confirm(self, replid: str, offset: int) -> None:
        """Check that nothing was written since ``offset``, because any client can end a pause."""
        master = self._master
        self._info(
            master,
            lambda: self._promote() if (master.replid, master.report.offset) == (replid, offset) else self._pause(),
        )

    # ---- Outcomes

    def give_up(self, reason: str) -> None:
        """End the handover. Force the failover if that is allowed and has not been tried, and abort it otherwise."""
        master = self._master
        if master.switchover_mode is not SwitchoverMode.BEST_EFFORT:
            log.warning("%s stays the master of %s: %s", master.address, master.name, reason)
            self._abort("-failover-abort-slave-timeout")
            return
        master.switchover_mode = SwitchoverMode.FORCED
        log.warning(
            "%s cannot hand %s over: %s; forcing the failover, which loses the writes that the new master lacks",
            master.address,
            master.name,
            reason,
        )
        self._events.emit_for(WARNING, "+failover-forced", master)
        self._reselect()

    def cancel(self) -> None:
        """Restore the old master, because the failover is aborted before the promotion."""
        master = self._master
        if master.handover in (Handover.DEMOTED, Handover.FENCED):
            self._restore(master.link, RELEASE_TRIES)
        if master.link.paused:
            master.link.paused = False
            master.link.send(None, "CLIENT", "UNPAUSE")

    def _restore(self, link: InstanceLink, tries: int) -> None:
        """Make the old master a master again. If the link is down, retry on the next connection."""
        master, env = self._master, self._env

        def retry() -> None:
            if master.link is link and not link.ended and master.failover_state == NO_FAILOVER:
                self._restore(link, tries - 1)

        def done(error: ReplyError | None) -> None:
            if error is LOST and tries:
                env.call_at(env.now() + timings.HELLO_PROPAGATION, retry)
            else:
                self._refresh_master()

        if not replicaof.follow(self._config, master, None, done):
            done(LOST)

    def _refresh_master(self) -> None:
        """Request INFO, so that the next attempt does not use the role and offset that this one saw."""
        self._heartbeat.request_info(self._master)

    def release(self, replica: RedisReplica, handover: Handover) -> None:
        """Point the old master at the promoted replica, and close its clients once the other sentinels know."""
        master = self._master
        log.info("%s handed %s over to %s %s", master.address, master.name, replica.address, handover.value)
        link, paused = master.link, master.link.paused
        link.paused = False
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
            elif tries and not link.ended:
                self._close_clients(link, paused, tries - 1)

        env = self._env
        env.call_at(env.now() + timings.HELLO_PROPAGATION, close)
