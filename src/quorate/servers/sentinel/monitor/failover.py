"""The failover that this sentinel leads, from its election to the new configuration (``sentinelFailoverStateMachine``).

The states, the events and their order are those of Redis Sentinel: ``wait_start`` (the election), ``select_slave``,
``send_slaveof_noone``, ``wait_promotion`` and ``reconf_slaves``. Its ``update_config`` takes no time here. The failover
can be aborted until the selected replica reports the master role. After that, it always completes.

Differences from Redis Sentinel:

* A step takes one round trip instead of a second. INFO is sent right after each command whose effect it shows, and
  again after 10, 20, 40 … ms.
* The new master is announced at most ``ANNOUNCE_WITHIN`` after the promotion, even if a replica is still synchronizing.
  A Redis Sentinel leader waits for the last replica, although all other sentinels have already switched.
* A failed attempt (no good replica, or no promotion) is retried after 1, 2, 4 … s instead of twice the
  failover-timeout, and as soon as a replica qualifies.
"""

from collections.abc import Callable
from logging import getLogger

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel import timings
from quorate.servers.sentinel.monitor import replicaof
from quorate.servers.sentinel.monitor.events import NOTICE, WARNING
from quorate.servers.sentinel.monitor.failover_state import FailoverState
from quorate.servers.sentinel.monitor.instances import (
    FORCE_FAILOVER,
    NO_FAILOVER,
    RECONF_SLAVES,
    S_DOWN,
    SELECT_SLAVE,
    SEND_SLAVEOF_NOONE,
    SLAVE,
    WAIT_PROMOTION,
    Instance,
    InstanceLink,
    Promotion,
    Reconf,
    RedisReplica,
    SwitchoverMode,
)
from quorate.servers.sentinel.monitor.replicas.data_guard import (
    deadlocked,
    has_synced,
    kept_running,
    report_unsynced,
    spared,
)
from quorate.servers.sentinel.monitor.replicas.selection import candidates
from quorate.servers.sentinel.monitor.resolver import Endpoint
from quorate.servers.sentinel.monitor.services import CRASH_AFTER_ELECTION, CRASH_AFTER_PROMOTION, Services
from quorate.servers.sentinel.monitor.switchover import Switchover
from quorate.servers.sentinel.monitor.topology import Topology

log = getLogger(__name__)

POLL_MIN, POLL_MAX = 10 * MILLISECOND, 1 * SECOND
"""The range of the INFO interval while a change is expected."""
_BUSY = (Reconf.SENT, Reconf.IN_PROGRESS)
"""The states of the replicas that count against ``parallel-syncs``."""


class Failover:
    """The leader's part of one master's failover."""

    def __init__(self, state: FailoverState, services: Services, topology: Topology) -> None:
        self._master = state.master
        self._state = state
        self._env = services.env
        self._config = services.config
        self._parameters = services.parameters
        self._events = services.events
        self._persistence = services.persistence
        self._resolver = services.resolver
        self._heartbeat = topology.heartbeat
        self._hellos = services.hellos
        self._topology = topology
        self._simulated_failure = services.simulated_failure
        self._switchover = Switchover(state, services, topology.heartbeat, self.promote, self._reselect, self.abort)
        self.lacks_replica = False
        """True if the last attempt found no replica to promote."""

    def _request_info_soon(self, replica: RedisReplica) -> int:
        """Schedule an INFO for ``replica``, and return its delay, which doubles with each call."""
        delay = min(POLL_MIN << min(replica.polls, 10), POLL_MAX)
        replica.polls += 1
        self._heartbeat.request_info_in(replica, delay)
        return delay

    def candidates(self) -> list[RedisReplica]:
        """Return the replicas that qualify for a promotion, best first."""
        return candidates(self._master, self._parameters, self._env.now(), self._config.guards(self._master.config))

    def would_undo(self, found: list[RedisReplica]) -> bool:
        """Return whether SENTINEL FAILOVER with the candidates ``found`` would only undo the last failover."""
        return self._switchover.would_undo(found)

    # ---- select_slave

    def lead(self) -> None:
        """Start the replica selection. This sentinel has won the election, or needs none."""
        master = self._master
        self._events.emit_for(WARNING, "+elected-leader", master)
        if self._simulated_failure.flags & CRASH_AFTER_ELECTION:
            self._simulated_failure.crash()
            return
        self._state.enter(SELECT_SLAVE)
        self._events.emit_for(WARNING, "+failover-state-select-slave", master)
        if not master.config.strict:
            self.refresh(self._select)

    def refresh(self, then: Callable[[], None]) -> None:
        """Request INFO from the servers, and call ``then`` when all have replied or the timeout has expired."""
        waiting = 0

        def on_info(_received: bool) -> None:
            nonlocal waiting
            waiting -= 1
            if waiting == 0 and self._state.timer is timer:
                self._state.cancel_step()
                then()

        self._state.step_at(self._env.now() + timings.INFO_REFRESH_TIMEOUT, then)
        timer = self._state.timer
        waiting = 1  # The extra count prevents completion before all requests are sent.
        master = self._master
        servers: list[Instance] = [replica for replica in master.replicas.values() if not replica.flags & S_DOWN]
        if master.role_reported == SLAVE or self._switchover.possible():
            servers.append(master)
        for server in servers:
            if self._heartbeat.request_info(server, on_info):
                waiting += 1
        on_info(True)

    def eligible(self) -> list[RedisReplica]:
        """Return the candidates that may be promoted now, best first.

        One that may have lost data, or is known to lack writes, is not promoted sooner than by Redis Sentinel, which
        retries after twice the failover-timeout. It may return just before the other servers, and would wipe them.
        """
        master, now = self._master, self._env.now()
        found = self.candidates()
        second_attempt_at = master.s_down_at + 2 * master.config.failover_timeout_ms * MILLISECOND
        if master.flags & FORCE_FAILOVER or now >= second_attempt_at:
            return found
        first_attempt_at = master.o_down_at + timings.FIRST_ATTEMPT_WINDOW
        present = [one for one in found if one.link.connected_since(first_attempt_at)]
        ready = [one for one in found if one in present or kept_running(one)]
        return ready if present or any(one.report.offset >= master.report.offset for one in ready) else []

    def _select(self) -> None:
        master = self._master
        found = self.eligible()
        best = self._switchover.prefer(found) if self._switchover.possible() else found[0] if found else None
        self.lacks_replica = best is None
        if self._should_restore_master(best):
            self._restore_master()
            self.abort("-failover-abort-no-good-slave")
        elif self._switchover.applies() and not self._switchover.possible():
            self._switchover.give_up("it is down")
        elif best is None:
            if master.config.protect_data and not master.attempts:
                report_unsynced(master)
            self.abort("-failover-abort-no-good-slave")
        elif not master.flags & FORCE_FAILOVER and self._master_may_be_restored(best):
            self.abort("-failover-abort-no-good-slave")
        else:
            self.choose(best)

    def _should_restore_master(self, best: RedisReplica | None) -> bool:
        """Return whether the master has the replica role, and is a better choice than ``best``."""
        master = self._master
        unsynced = best is not None and not has_synced(best)
        responded = master.info_at >= master.failover_start_at
        if unsynced and responded and master.role_reported == SLAVE and master.report.has_keys:
            return True
        return (best is None or unsynced or self._master_outranks(best)) and deadlocked(master, self._resolver)

    def _master_responds(self) -> bool:
        return self._env.now() - self._master.link.last_ok_at <= 5 * self._parameters.ping_period * MILLISECOND

    def _master_outranks(self, replica: RedisReplica) -> bool:
        """Return whether the master still responds, and has writes that ``replica`` lacks."""
        return self._master_responds() and self._master.report.offset > replica.report.offset

    def _master_may_be_restored(self, best: RedisReplica) -> bool:
        """Return whether another leader may have ended the master's SDOWN. Its order also closes our connection."""
        master = self._master
        if master.role_reported == SLAVE:
            since = master.link.ping_since
            silent = since and self._env.now() - since >= master.config.down_after_ms * MILLISECOND
            return not silent and self._master_outranks(best) and not master.link.connected_since(master.info_at)
        return self._master_responds() and master.role_reported_at > master.s_down_at

    def _restore_master(self) -> None:
        master = self._master
        log.warning("%s is made the master of %s again: no replica can replace it", master.address, master.name)
        replicaof.follow(self._config, master, None)
        self._heartbeat.request_info(master)

    def _reselect(self) -> None:
        """Select a replica for a forced failover. The offsets have changed, and the first choice may have failed."""
        master, started_at = self._master, self._env.now()
        first, failed = master.promoted, master.promotion is Promotion.ORDERED
        master.promoted = None
        self._state.enter(SELECT_SLAVE)

        def suspect(replica: RedisReplica) -> tuple[bool, bool]:
            return replica.info_at < started_at, failed and replica is first

        def select() -> None:
            found = self.candidates()
            found.sort(key=suspect)
            if master.handover:
                # The master works, so it is not given up for a server that is detached, does not reply, or has not
                # replicated since its start. A replica that has every write takes precedence over the priorities.
                recent = started_at - POLL_MAX
                found = [one for one in found if self._switchover.attached(one) and one.info_at >= recent]
                found = [one for one in found if one.report.link_up or one.report.link_was_up]
                current = [
                    one for one in found if one.replid == master.replid and one.report.offset >= master.report.offset
                ]
                found.sort(key=lambda one: (*suspect(one), one not in current))
            if found:
                self.choose(found[0])
            else:
                self._switchover.give_up("no replica can take over")

        self.refresh(select)

    def choose(self, replica: RedisReplica) -> None:
        """Select ``replica`` as the next master, and start the handover or the promotion."""
        self._events.emit_for(WARNING, "+selected-slave", replica)
        self._switchover.warn(replica)
        replica.polls = 0
        self._master.promoted = replica
        self._master.promotion = Promotion.PENDING
        self._state.enter(SEND_SLAVEOF_NOONE)
        self._events.emit_for(NOTICE, "+failover-state-send-slaveof-noone", replica)
        if self._switchover.possible():
            self._switchover.begin()
        else:
            self.promote()

    # ---- send_slaveof_noone, wait_promotion

    def promote(self) -> None:
        """Send SLAVEOF NO ONE to the selected replica."""
        master = self._master
        replica = master.promoted
        assert replica is not None
        link = replica.link
        if master.handover and not link.connected_since(replica.info_at):
            # The replica may have lost the data that was compared.
            self._switchover.give_up(f"the connection to {replica.address} is lost")
            return
        if not link.connected_since(replica.info_at):  # It may have restarted. A new connection starts with INFO.
            if not self._expired(replica):
                self._state.step_at(self._env.now() + POLL_MIN, self.promote)
            return
        if not has_synced(replica) and (master.handover or self._config.guards(master.config)):
            if master.handover or replica not in self.eligible():
                self.abort("-failover-abort-no-good-slave")
                return
            log.warning(
                "%s is promoted although it has not finished its first sync with %s: no replica with the data is "
                "available, and protect-data is off",
                replica.address,
                master.name,
            )
        link.hold()
        master.promotion = Promotion.ORDERED
        replicaof.follow(self._config, replica, None)
        self._heartbeat.request_info(replica)
        if master.failover_state != WAIT_PROMOTION:
            self._events.emit_for(NOTICE, "+failover-state-wait-promotion", replica)
            self._state.enter(WAIT_PROMOTION)
        self._state.step_at(self._env.now() + self._request_info_soon(replica), self.await_promotion)
        link.flush()

    def await_promotion(self) -> None:
        """Keep polling the selected replica until the timeout. ``info_handler`` detects the promotion."""
        replica = self._master.promoted
        assert replica is not None
        if not self._expired(replica):
            self._switchover.extend_pause()
            self._state.step_at(self._env.now() + self._request_info_soon(replica), self.await_promotion)

    def _expired(self, replica: RedisReplica) -> bool:
        """Give up on ``replica`` if its promotion is overdue, and return True in that case."""
        master = self._master
        manual = master.flags & FORCE_FAILOVER
        age = self._env.now() - master.failover_state_changed_at
        if not self._state.timed_out() and not (manual and age > timings.MANUAL_PROMOTION_TIMEOUT):
            return False
        if manual:
            self._switchover.give_up(f"{replica.address} did not become a master")
        else:
            self.abort("-failover-abort-slave-timeout")
        return True

    def promoted(self, replica: RedisReplica) -> None:
        """Handle the selected replica's report of the master role. The failover can no longer be aborted."""
        master = self._master
        master.config_epoch = master.failover_epoch
        self._state.enter(RECONF_SLAVES)
        self._persistence.changed(master)
        self._events.emit_for(WARNING, "+promoted-slave", replica)
        if self._simulated_failure.flags & CRASH_AFTER_PROMOTION:
            self._persistence.when_durable(lambda _error: self._simulated_failure.crash())
            return
        self._events.emit_for(WARNING, "+failover-state-reconf-slaves", master)
        self._events.reconfigure_clients(master, "leader", master.address, replica.address)
        if master.switchover_mode is SwitchoverMode.FORCED:
            master.forced_at = self._env.now()  # ``info_handler`` demotes the old master when it responds.
        elif master.handover:
            self._switchover.release(replica, master.handover)
        self._hellos.send_all(master)
        self.proceed()

    # ---- Strict mode, whose leader selects and reconfigures the servers itself

    @property
    def selecting(self) -> bool:
        return self._master.failover_state == SELECT_SLAVE

    def begin_strict(self, epoch: int, planned: bool) -> None:
        """Report the start of a strict failover."""
        master = self._master
        if master.failover_state == RECONF_SLAVES:
            self.finish()
        master.flags |= FORCE_FAILOVER if planned else 0
        master.failover_epoch, master.failover_start_at = epoch, self._env.now()
        self._events.emit_for(WARNING, "+try-failover", master)
        self.lead()

    def announce_strict(self, link: InstanceLink, epoch: int) -> None:
        """Announce the promoted server behind ``link`` with the config epoch ``epoch``."""
        master = self._master
        if master.failover_state == RECONF_SLAVES:
            self.finish()
        replica = link.users[0]
        assert isinstance(replica, RedisReplica)
        master.failover_epoch, master.promoted = epoch, replica
        self._events.emit_for(WARNING, "+selected-slave", replica)
        self._events.emit_for(NOTICE, "+failover-state-send-slaveof-noone", replica)
        self._events.emit_for(NOTICE, "+failover-state-wait-promotion", replica)
        self.promoted(replica)

    # ---- reconf_slaves

    def proceed(self) -> None:
        """Reconfigure the next replicas, ``parallel-syncs`` at a time, and check whether all are done."""
        master = self._master
        if master.failover_state != RECONF_SLAVES:
            return
        now = self._env.now()
        self._skip_slow_replicas(now)
        busy = sum([1 for replica in master.replicas.values() if replica.reconf in _BUSY])
        for replica in master.replicas.values():
            if busy >= master.config.parallel_syncs:
                break
            waiting = replica.reconf is Reconf.NONE and replica is not master.promoted
            if waiting and self._reconfigure(replica, "+slave-reconf-sent"):
                busy += 1
        self._detect_end(now)

    def _reconfigure(self, replica: RedisReplica, event: str) -> bool:
        master = self._master
        link = replica.link
        strict = master.config.strict
        if not strict and (self._spared(replica) or not link.connected_since(replica.info_at)):
            return False  # On a new connection, only INFO shows whether the server has restarted.
        link.hold()
        sent = not replica.flags & S_DOWN if strict else replicaof.follow(self._config, replica, master.current)
        if sent:
            replica.reconf = Reconf.SENT
            replica.reconf_sent_at = self._env.now()
            replica.polls = 0
            self._events.emit_for(NOTICE, event, replica)
            self._heartbeat.request_info(replica)
        link.flush()
        return sent

    def _spared(self, replica: RedisReplica) -> bool:
        """Return whether the server must keep its data. ``info_handler`` reports it."""
        return spared(replica, self._master.promoted or self._master)

    def _skip_slow_replicas(self, now: int) -> None:
        """Skip replicas that ignore SLAVEOF, so that they do not block the others.

        ``info_handler`` repairs them later.
        """
        timeout = self._parameters.slave_reconf_timeout * MILLISECOND
        for replica in self._master.replicas.values():
            if replica.reconf is Reconf.SENT and now - replica.reconf_sent_at > timeout:
                self._events.emit_for(NOTICE, "-slave-reconf-sent-timeout", replica)
                replica.reconf = Reconf.DONE

    def followed(self, replica: RedisReplica) -> None:
        """Advance the reconfiguration of a replica after its INFO."""
        master = replica.master
        if replica.reconf is Reconf.SENT and replica.follows(master.current, self._resolver):
            replica.reconf = Reconf.IN_PROGRESS
            self._events.emit_for(NOTICE, "+slave-reconf-inprog", replica)
        if replica.reconf is Reconf.IN_PROGRESS and replica.replica_report.link_up:
            replica.reconf = Reconf.DONE
            self._events.emit_for(NOTICE, "+slave-reconf-done", replica)
        if replica.reconf is Reconf.DONE:
            self.proceed()

    def _detect_end(self, now: int) -> None:
        master = self._master
        left = [
            replica
            for replica in master.replicas.values()
            if replica is not master.promoted and replica.reconf is not Reconf.DONE
            if not replica.flags & S_DOWN and not self._spared(replica)
        ]
        if not left:
            self.finish()
        elif self._state.timed_out():
            self._events.emit_for(WARNING, "+failover-end-for-timeout", master)
            for replica in left:
                if replica.reconf is not Reconf.SENT:
                    self._reconfigure(replica, "+slave-reconf-sent-be")
            self.finish()
        else:
            announce_at = master.failover_state_changed_at + timings.ANNOUNCE_WITHIN
            if master.promotion is not Promotion.ANNOUNCED and now >= announce_at:
                self._announce(finished=False)
            delays = [self._request_info_soon(replica) for replica in left if replica.reconf in _BUSY]
            when = now + min(delays, default=POLL_MAX)
            announced = master.promotion is Promotion.ANNOUNCED
            self._state.step_at(when if announced else min(when, announce_at), self.proceed)

    def _announce(self, *, finished: bool) -> None:
        """Switch to the new master. Unless ``finished``, some replicas have yet to follow it."""
        master = self._master
        address = master.current
        self._events.switched(master, master.address, address)
        if finished:
            self.switch(address)
        else:
            self._topology.switch(master, address, finished=False)

    def finish(self) -> None:
        """Complete the failover: the promoted replica becomes the master."""
        self._events.emit_for(WARNING, "+failover-end", self._master)
        if self._master.promotion is Promotion.ANNOUNCED:
            self._state.clear()
        else:
            self._announce(finished=True)

    def switch(self, address: Endpoint) -> None:
        """End any failover in progress, and make ``address`` the master."""
        self._state.clear()
        self._topology.switch(self._master, address)

    # ---- Abort

    def drop(self) -> None:
        """End any failover without an event. A master that is in the middle of a handover accepts writes again."""
        if self._master.failover_state != RECONF_SLAVES:
            self._switchover.cancel()
        self._state.clear()

    def abort(self, event: str, retry_ms: int | None = None) -> None:
        """Abort the failover before the promotion.

        Args:
            event: The event to emit.
            retry_ms: The delay before the next attempt. By default it doubles with each attempt.
        """
        master = self._master
        assert master.failover_state not in (NO_FAILOVER, RECONF_SLAVES)
        self._events.emit_for(WARNING, event, master)
        self._switchover.cancel()
        self._state.clear()
        if retry_ms is None:
            retry_ms = min(
                timings.FAILOVER_RETRY_FIRST // MILLISECOND << min(master.attempts, 20),
                2 * master.config.failover_timeout_ms,
            )
            master.attempts += 1
        master.retry_at = self._env.now() + retry_ms * MILLISECOND
