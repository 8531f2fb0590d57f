"""The failover that this sentinel leads, from its election to the new configuration.

``wait_start`` (votes) → ``select_slave`` → ``send_slaveof_noone`` → ``wait_promotion`` → ``reconf_slaves`` → ``update_config``: names, events and their order are
the original's. Until the promoted replica reports that it is a master the failover can be given up; afterwards it always ends.

What takes the original a second each takes ours one round trip: INFO goes out right behind the orders whose effect it shows, and again after 10, 20, 40 … ms.
The new master is announced at the latest ``ANNOUNCE_WITHIN`` after the promotion, also if a replica still copies its data; the original's leader is
silent until the last one is done, while all other sentinels have switched.

After an attempt that failed (no good replica, no promotion) the next one comes after 1, 2, 4 … s instead of twice the failover-timeout.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from quorate.common.environment import MILLISECOND
from quorate.sentinel.monitor import replicaof
from quorate.sentinel.monitor.events import NOTICE, WARNING
from quorate.sentinel.monitor.instances import (
    FAILOVER_IN_PROGRESS,
    FORCE_FAILOVER,
    NO_FAILOVER,
    PROMOTED,
    RECONF,
    RECONF_DONE,
    RECONF_INPROG,
    RECONF_SENT,
    RECONF_SLAVES,
    S_DOWN,
    SELECT_SLAVE,
    SEND_SLAVEOF_NOONE,
    UPDATE_CONFIG,
    WAIT_PROMOTION,
    Master,
    RedisReplica,
)
from quorate.sentinel.monitor.replica_selection import candidates

if TYPE_CHECKING:
    from quorate.sentinel.monitor.monitor import Monitor

FRESH_WITHIN = 200
"""Milliseconds that replicas have to tell their offsets before one is chosen."""
POLL_FIRST, POLL_MOST = 10, 1000
"""Milliseconds between INFO while something is to be seen there."""
ANNOUNCE_WITHIN = 50 * MILLISECOND
RETRY_FIRST_MS = 1000
CRASH_AFTER_ELECTION, CRASH_AFTER_PROMOTION = 1, 2


class Failovers:
    __slots__ = ("_monitor",)

    def __init__(self, monitor: "Monitor") -> None:
        self._monitor = monitor

    # ---- steps

    def enter(self, master: Master, state: str) -> None:
        master.failover_state = state
        master.failover_state_changed_at = self._monitor.env.now()
        self._cancel(master)

    def step_at(self, master: Master, when: int, action: Callable[[Master], None]) -> None:
        """Call ``action`` then, unless the failover goes on before."""
        self._cancel(master)

        def act() -> None:
            master.step_timer = None
            if self._monitor.tilt.beat():
                action(master)
            else:
                self.step_at(master, self._monitor.env.now() + 1000 * MILLISECOND, action)

        master.step_timer = self._monitor.env.call_at(when, act)

    def _cancel(self, master: Master) -> None:
        if master.step_timer is not None:
            master.step_timer.cancel()
            master.step_timer = None

    def _late(self, master: Master) -> bool:
        """Whether this state has lasted longer than the failover-timeout."""
        age = self._monitor.env.now() - master.failover_state_changed_at
        return age > master.config.failover_timeout_ms * MILLISECOND

    def poll(self, master: Master, replica: RedisReplica, action: Callable[[Master], None]) -> None:
        """Look at ``replica`` again soon, less often each time, with ``action`` after it."""
        delay = min(POLL_FIRST << min(replica.polls, 10), POLL_MOST)
        replica.polls += 1
        self._monitor.heartbeat.ask_info_in(replica, delay)
        self.step_at(master, self._monitor.env.now() + delay * MILLISECOND, action)

    # ---- select_slave

    def lead(self, master: Master) -> None:
        """We won the election, or need none."""
        monitor = self._monitor
        monitor.events.about(WARNING, "+elected-leader", master)
        if monitor.simulate_failure_flags & CRASH_AFTER_ELECTION:
            monitor.crash()
            return
        self.enter(master, SELECT_SLAVE)
        monitor.events.about(WARNING, "+failover-state-select-slave", master)
        if master.config.strict and not monitor.switchover.possible(master):
            monitor.strict.begin(master)
        else:
            self.refresh(master, self._select)

    def refresh(self, master: Master, then: Callable[[Master], None]) -> None:
        """Ask all replicas for INFO, and go on when they have answered or had their time."""
        waiting = 0

        def answered(_heard: bool) -> None:
            nonlocal waiting
            waiting -= 1
            if waiting == 0 and master.step_timer is timer:
                self._cancel(master)
                then(master)

        self.step_at(master, self._monitor.env.now() + FRESH_WITHIN * MILLISECOND, then)
        timer = master.step_timer
        waiting = 1  # so that nothing ends before all are asked
        for replica in master.replicas.values():
            if not replica.flags & S_DOWN and self._monitor.heartbeat.ask_info(replica, answered):
                waiting += 1
        answered(True)

    def _select(self, master: Master) -> None:
        switchover = self._monitor.switchover
        if master.config.strict and not switchover.possible(master):
            self._monitor.strict.begin(master)  # the master was lost while the replicas answered
            return
        found = candidates(self._monitor, master)
        best = switchover.prefer(master, found) if switchover.possible(master) else found[0] if found else None
        if best is None:
            self.abort(master, "-failover-abort-no-good-slave")
        else:
            self.choose(master, best)

    def choose(self, master: Master, replica: RedisReplica) -> None:
        monitor = self._monitor
        monitor.events.about(WARNING, "+selected-slave", replica)
        monitor.switchover.warn(master, replica)
        replica.flags |= PROMOTED
        replica.polls = 0
        master.promoted = replica
        master.promotion_ordered = False
        self.enter(master, SEND_SLAVEOF_NOONE)
        monitor.events.about(NOTICE, "+failover-state-send-slaveof-noone", replica)
        if monitor.switchover.possible(master):
            monitor.switchover.begin(master)
        else:
            self.promote(master)

    # ---- send_slaveof_noone, wait_promotion

    def promote(self, master: Master) -> None:
        replica = master.promoted
        assert replica is not None
        link = replica.link
        if master.handover and not link.unbroken_since(replica.info_at):
            self.abort(master, "-failover-abort-slave-timeout")  # it may have lost the data that was compared
            return
        if not link.usable:
            if self._late(master):
                self.abort(master, "-failover-abort-slave-timeout")
            else:
                self.step_at(master, self._monitor.env.now() + POLL_FIRST * MILLISECOND, self.promote)
            return
        link.hold()
        master.promotion_ordered = True
        replicaof.follow(self._monitor, replica, None)
        self._monitor.heartbeat.ask_info(replica)
        if master.failover_state != WAIT_PROMOTION:
            self._monitor.events.about(NOTICE, "+failover-state-wait-promotion", replica)
            self.enter(master, WAIT_PROMOTION)
        self.poll(master, replica, self.await_promotion)
        link.flush()

    def await_promotion(self, master: Master) -> None:
        """``info_handler`` notices the promotion; this only looks again, until it is too late."""
        if self._late(master) or master.promoted is None:
            self.abort(master, "-failover-abort-slave-timeout")
        else:
            self.poll(master, master.promoted, self.await_promotion)

    def promoted(self, master: Master, replica: RedisReplica) -> None:
        """The chosen replica reports that it is a master: from here on there is no way back."""
        monitor = self._monitor
        master.config_epoch = master.failover_epoch
        self.enter(master, RECONF_SLAVES)
        monitor.state.changed(master)
        monitor.events.about(WARNING, "+promoted-slave", replica)
        if monitor.simulate_failure_flags & CRASH_AFTER_PROMOTION:
            monitor.state.when_durable(lambda _problem: monitor.crash())
            return
        monitor.events.about(WARNING, "+failover-state-reconf-slaves", master)
        monitor.events.reconfigure_clients(master, "leader", master.address, replica.address)
        if master.handover:
            monitor.switchover.release(master, replica)
        monitor.hellos.send_all(master)
        self.proceed(master)
        monitor.state.when_durable(lambda _problem: self.recount(master))

    def recount(self, master: Master) -> None:
        """One more sentinel may have saved the new master. A strict failover waits for a majority of them."""
        if master.config.strict and not self._monitor.tilt.active:
            self.proceed(master)

    # ---- reconf_slaves

    def proceed(self, master: Master) -> None:
        """Point the next replicas to the new master, ``parallel-syncs`` at a time, and see whether all are done."""
        if master.failover_state != RECONF_SLAVES:
            return
        now = self._monitor.env.now()
        self._give_up_slow(master, now)
        busy = sum([1 for replica in master.replicas.values() if replica.flags & (RECONF_SENT | RECONF_INPROG)])
        for replica in master.replicas.values():
            if busy >= master.config.parallel_syncs:
                break
            if not replica.flags & (RECONF | PROMOTED) and self._point(master, replica, "+slave-reconf-sent"):
                busy += 1
        self._see_end(master, now)

    def _point(self, master: Master, replica: RedisReplica, event: str) -> bool:
        if master.config.strict and not master.confirmed():
            return False  # the other sentinels might never hear of the writes that it would acknowledge
        link = replica.link
        link.hold()
        sent = replicaof.follow(self._monitor, replica, master.current)
        if sent:
            replica.flags |= RECONF_SENT
            replica.reconf_sent_at = self._monitor.env.now()
            replica.polls = 0
            self._monitor.events.about(NOTICE, event, replica)
            self._monitor.heartbeat.ask_info(replica)
        link.flush()
        return sent

    def _give_up_slow(self, master: Master, now: int) -> None:
        """A replica that does not obey must not hold up the others; it is repaired later."""
        patience = self._monitor.parameters.slave_reconf_timeout * MILLISECOND
        for replica in master.replicas.values():
            if replica.flags & RECONF_SENT and now - replica.reconf_sent_at > patience:
                self._monitor.events.about(NOTICE, "-slave-reconf-sent-timeout", replica)
                replica.flags = replica.flags & ~RECONF_SENT | RECONF_DONE

    def followed(self, replica: RedisReplica) -> None:
        """A replica that was told to follow the new master sent its INFO."""
        master = replica.master
        if replica.flags & RECONF_SENT and self._monitor.follows(replica, master.current):
            replica.flags = replica.flags & ~RECONF_SENT | RECONF_INPROG
            self._monitor.events.about(NOTICE, "+slave-reconf-inprog", replica)
        if replica.flags & RECONF_INPROG and replica.master_link_up:
            replica.flags = replica.flags & ~RECONF_INPROG | RECONF_DONE
            self._monitor.events.about(NOTICE, "+slave-reconf-done", replica)
        if replica.flags & RECONF_DONE:
            self.proceed(master)

    def _see_end(self, master: Master, now: int) -> None:
        left = [
            replica
            for replica in master.replicas.values()
            if not replica.flags & (PROMOTED | RECONF_DONE) and not replica.flags & S_DOWN
        ]
        if not left:
            self.finish(master)
        elif self._late(master):
            self._monitor.events.about(WARNING, "+failover-end-for-timeout", master)
            for replica in left:
                if not replica.flags & RECONF_SENT:
                    self._point(master, replica, "+slave-reconf-sent-be")
            self.finish(master)
        else:
            announce_at = master.failover_state_changed_at + ANNOUNCE_WITHIN
            if not master.switched and now >= announce_at:
                self._announce(master)
            delay = POLL_MOST
            for replica in left:
                if replica.flags & (RECONF_SENT | RECONF_INPROG):
                    wait = min(POLL_FIRST << min(replica.polls, 10), POLL_MOST)
                    replica.polls += 1
                    self._monitor.heartbeat.ask_info_in(replica, wait)
                    delay = min(delay, wait)
            when = now + delay * MILLISECOND
            self.step_at(master, when if master.switched else min(when, announce_at), self.proceed)

    def _announce(self, master: Master) -> None:
        """Switch before all replicas follow."""
        promoted = master.promoted
        assert promoted is not None
        self._monitor.events.switched(master, master.address, promoted.address)
        self._monitor.topology.switch(master, promoted.address, finished=False)

    def finish(self, master: Master) -> None:
        """``update_config``: the promoted replica is the master from now on."""
        self._monitor.events.about(WARNING, "+failover-end", master)
        self.enter(master, UPDATE_CONFIG)
        if master.switched:
            self.clear(master)
            return
        promoted = master.promoted
        assert promoted is not None
        self._monitor.events.switched(master, master.address, promoted.address)
        self._monitor.topology.switch(master, promoted.address)

    # ---- the end

    def clear(self, master: Master) -> None:
        """No failover is under way."""
        self._cancel(master)
        master.flags &= ~(FAILOVER_IN_PROGRESS | FORCE_FAILOVER)
        master.failover_state = NO_FAILOVER
        master.failover_state_changed_at = self._monitor.env.now()
        master.asking_votes = master.switched = False
        master.handover = ""
        if master.promoted is not None:
            master.promoted.flags &= ~PROMOTED
            master.promoted = None
        for replica in master.replicas.values():
            replica.flags &= ~RECONF

    def abort(self, master: Master, event: str, retry_ms: int | None = None) -> None:
        """Give up a failover before the promotion. ``retry_ms``: when to try again; longer after each attempt if not given."""
        assert master.failover_state not in (NO_FAILOVER, RECONF_SLAVES, UPDATE_CONFIG)
        self._monitor.events.about(WARNING, event, master)
        self._monitor.switchover.cancel(master)
        self.clear(master)
        if retry_ms is None:
            retry_ms = min(RETRY_FIRST_MS << min(master.attempts, 20), 2 * master.config.failover_timeout_ms)
            master.attempts += 1
        master.retry_at = self._monitor.env.now() + retry_ms * MILLISECOND
