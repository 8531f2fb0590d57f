"""The leader of a strict master. The names in parentheses are those of the actions in spec/InSyncSet.tla.

``_step`` runs after each event. It compares the servers with the agreed value, and gives the next orders. The leader
has one task at a time, and gives no order while the outcome of a commit is unknown. It saves nothing: the next leader
chooses a new password, and finishes or undoes any task by the same comparison.
"""

from collections.abc import Callable
from dataclasses import dataclass
from logging import getLogger
from typing import Protocol

from quorate.common.environment import MILLISECOND, Timer
from quorate.sentinel.monitor.instances import O_DOWN, S_DOWN, Instance, Master
from quorate.sentinel.monitor.services import Services
from quorate.sentinel.monitor.strict import orders
from quorate.sentinel.monitor.strict.health import set_obstacle
from quorate.sentinel.monitor.strict.in_sync_set import REPLICAS_MAX, InSyncSet, SetMember
from quorate.sentinel.monitor.strict.servers import Servers
from quorate.sentinel.monitor.strict.session import Session
from quorate.sentinel.monitor.switchover import PAUSE_MAX_MS
from quorate.sentinel.protocol.info_parser import NO_OFFSET, ParsedInfo
from quorate.sentinel.protocol.master_health import Obstacle
from quorate.sentinel.protocol.rdb_versions import can_load_rdb
from quorate.sentinel.protocol.resp import CommandError, Completion, ReplyError

log = getLogger(__name__)

POLL_FAST = 5 * MILLISECOND
"""The INFO period during a failover."""
POLL_MIN, POLL_MAX = 25 * MILLISECOND, 1000 * MILLISECOND
"""The range of the INFO period at other times, which is a quarter of down-after-milliseconds."""
FAILOVER_TIMEOUT = 1000 * MILLISECOND
"""The time in which all replicas of the set must be fenced."""
RELEASE_DELAY = 10 * MILLISECOND
"""The time for hellos to spread before the old master's clients are closed."""
REPEAT_AFTER = 5000 * MILLISECOND
"""The interval at which the password is set again while a replica has no link."""
RECOVERY_TIMEOUT = 10_000 * MILLISECOND
RESIGN_AFTER_MS = 5000
"""A leader that has had no master for this long beyond down-after-milliseconds lets another sentinel try."""
NO_GOOD_SLAVE, SLAVE_TIMEOUT = "-failover-abort-no-good-slave", "-failover-abort-slave-timeout"
NOT_AVAILABLE = ReplyError("ERR The server is not available; the log has the reason")


@dataclass(frozen=True, slots=True)
class NoSuccessor:
    """The finding that no replica may replace the master now."""

    reason: str


class LeaderListener(Protocol):
    """The leader's access to the agreement, and the receiver of its progress."""

    def propose(self, value: InSyncSet, done: Callable[[], None]) -> None:
        """Replace the agreed value and call ``done``, or stop this leader."""

    def resign(self) -> None:
        """Let another sentinel lead, if there is one."""

    def report(self, problem: str) -> None:
        """Tell the operator of a problem. The leader may repeat it often."""

    def failover_started(self, epoch: int, planned: bool) -> None: ...

    def failover_aborted(self, event: str) -> None: ...

    def serving(self, server: Instance, epoch: int) -> bool:
        """Announce ``server`` as the master if necessary. Return False if that needs a higher epoch."""

    def demoted(self, server: Instance, last: ParsedInfo) -> None:
        """A server outside the set acted as a master, and stopped at the position in ``last``."""


class Leader:
    """One term of this sentinel as the leader."""

    def __init__(
        self, master: Master, services: Services, group: str, view: InSyncSet, listener: LeaderListener
    ) -> None:
        self._env = services.env
        self._config = services.config
        self._master = master
        self._listener = listener
        self._view = view
        self._servers = Servers(services.env, master, group, services.resolver, self.wake, listener.report)
        self._password = self._new_password()
        self._task: Callable[[], None] | None = None
        """The next step of the task in progress."""
        self._deadline = 0
        """The time at which that task is aborted, or 0 if it has no limit."""
        self._cut: int | None = None
        """The master's offset when it closed the link of the replica that leaves."""
        self._paused: dict[Session, int] = {}
        """The servers whose writes this leader has paused, and the earliest time to release their clients."""
        self._recovery_reply: Completion | None = None
        """Receives the outcome of the SENTINEL RECOVER in progress."""
        self._elected = self._committing = self._stopped = False
        self._timer: Timer | None = None
        self._timer_at = 0

    def stop(self) -> None:
        self._stopped = True
        self._servers.close()
        self._end_recovery(
            ReplyError("NOQUORUM The sentinel lost its leadership, so the outcome is unknown; repeat the command")
        )
        if self._timer is not None:
            self._timer.cancel()

    def wake(self, delay: int = 0) -> None:
        """Take a step in at most ``delay`` nanoseconds."""
        at = self._env.now() + delay
        if self._stopped or (self._timer is not None and self._timer_at <= at):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = self._env.call_at(at, self._step), at

    def obstacle(self) -> Obstacle | None:
        """Return why the servers would allow no failover now, or None."""
        successor = self._successor()
        return set_obstacle(self._view, self._servers, successor.reason if isinstance(successor, NoSuccessor) else "")

    def _step(self) -> None:
        self._timer = None
        period = min(max(self._master.down_after_ms * MILLISECOND // 4, POLL_MIN), POLL_MAX)
        period = POLL_FAST if self._deadline else period
        now = self._env.now()
        self.wake(period)
        if self._elected:
            self._servers.maintain(self._view, now - period * 3 // 4)
        for session in self._servers:
            if session.retry_at > now:
                self.wake(session.retry_at - now)
        if self._committing:
            return
        if not self._elected:
            self._commit(self._view._replace(epoch=self._next_epoch()))  # Elect
        elif self._task is not None:
            self._task()
        elif self._view.master is None:
            self._set_up()
        elif not self._begin_failover(self._view.master):
            self._serve(self._view.master)

    @property
    def _resign_timeout_ms(self) -> int:
        return self._master.down_after_ms + RESIGN_AFTER_MS

    def _next_epoch(self) -> int:
        return max(self._view.epoch, self._master.config_epoch) + 1

    def _new_password(self) -> str:
        return self._env.secret(20).hex()

    def _begin(self, task: Callable[[], None], timeout: int = 0) -> None:
        self._task, self._deadline = task, timeout and self._env.now() + timeout
        self.wake()

    def _end(self) -> None:
        self._task, self._deadline = None, 0
        self.wake()

    def _commit(self, value: InSyncSet, then: Callable[[], None] | None = None) -> None:
        """End the task, and replace the agreed value (Commit)."""

        def done() -> None:
            self._view, self._elected, self._committing = value, True, False
            if then is not None:
                then()
            self.wake()

        self._end()
        self._committing = True
        self._listener.propose(value, done)

    # ---- Normal operation

    def _serve(self, master: SetMember) -> None:
        session = self._admit(master)
        self._attach(master, session is not None)
        if session is None:
            if self._servers.silent_for(master) > self._resign_timeout_ms:
                self._listener.resign()
            return
        if not self._listener.serving(session.instance, self._view.epoch):
            self._commit(self._view._replace(epoch=self._next_epoch()))
            return
        self._release_clients()
        self._repeat_password(session)
        if not self._is_down(master) and not self._begin_leave():
            self._join(session)

    def _admit(self, master: SetMember) -> Session | None:
        """Give the master the password, and promote it if necessary (Admit). Return its session once that is done."""
        session = self._servers.of(master)
        if session is None or not session.ready:
            return None
        order = orders.admit(self._password)
        if session.info.role != "master":
            self._paused.pop(session, None)
            session.configure(order, orders.PROMOTE)
        elif session.last_order != order:
            session.configure(order)
        else:
            return session
        return None

    def _attach(self, master: SetMember, admitted: bool, leaving: SetMember | None = None) -> bool:
        """Give the replicas of the set the password and the master's address (Attach).

        A replica whose login fails waits a second, so only those with a link get the password before the master. If the
        master is unreachable, only the fences are removed.

        Returns:
            True if no responsive replica is still waiting for an order that it can get now.
        """
        record = self._servers.record(master)
        if record is None:
            return False
        host, port = record.address.announced_host(self._config), record.address.port
        order = orders.attach(self._password, host, port)
        reachable, complete = self._servers.of(master) is not None, True
        for member in self._view.replicas:
            session = self._servers.replica(member)
            if session is None or member == leaving:
                continue
            follows = (session.info.master_host, session.info.master_port) == (host, port)
            early = follows and session.info.link_up if reachable else session.detached
            if (admitted or early) and not (follows and session.last_order == order):
                complete = complete and self._servers.silent(member)
                if session.ready:
                    session.configure(order)
        return complete

    def _repeat_password(self, master: Session) -> None:
        """Make the next step repeat the orders for a link that is down. ACL LOAD, for example, resets the password."""
        for member in self._view.replicas:
            session = self._servers.replica(member)
            if session is None or session.info.link_up:
                continue
            if session.last_order and self._env.now() - session.ordered_at > REPEAT_AFTER:
                session.last_order = master.last_order = ()

    def _release_clients(self) -> None:
        """End the pauses of planned failovers. The clients of a former master are closed."""
        now = self._env.now()
        for session, at in list(self._paused.items()):
            if not at:
                self._paused[session] = now + RELEASE_DELAY
                self.wake(RELEASE_DELAY)
            elif now < at:
                self.wake(at - now)
            elif session.ready:
                del self._paused[session]
                session.run(orders.UNPAUSE if session.info.role == "master" else orders.RELEASE_CLIENTS)

    def _linked(self) -> list[tuple[SetMember, Session]]:
        """Return the responsive replicas of the set that are attached and have the master's data."""
        return [
            (member, session)
            for member in self._view.replicas
            if (session := self._servers.replica(member)) is not None
            and session.info.link_up
            and member.has_reached(session.info, 0)
            and not self._servers.silent(member)
        ]

    # ---- Joining and leaving

    def _join(self, master: Session) -> None:
        """Detach the servers outside the set (Detach), and add them to it (Join). They get the password afterwards."""
        members = {member.runid for member in self._view.members}
        joining = []
        for session in self._servers:
            if not session.ready or session.info.runid in members:
                continue
            if not session.detached:
                self._detach(session)
            elif master.info_sent_at < session.ordered_at:
                master.poll(session.ordered_at)  # The master's replication id must not be older than the server's.
            else:
                address, info = session.instance.address, session.info
                foreign = "" if info.replid == master.info.replid else info.replid
                joining.append(SetMember(info.runid, address.host, address.port, foreign))
        replicas = (*self._view.replicas, *joining)
        if len(replicas) > REPLICAS_MAX:
            self._listener.report(f"at most {REPLICAS_MAX} replicas can be attached")
        if replicas[:REPLICAS_MAX] != self._view.replicas:
            self._commit(self._view._replace(replicas=replicas[:REPLICAS_MAX]))

    def _detach(self, session: Session) -> None:
        if session.info.role == "master":
            session.configure(
                orders.DETACH, orders.RELEASE_CLIENTS, lambda: self._listener.demoted(session.instance, session.info)
            )
        else:
            session.configure(orders.DETACH)

    def _should_leave(self, member: SetMember) -> bool:
        """A silent replica stays while no other is attached: it may return with the only copy besides the master's."""
        return self._servers.lost(member) or (self._servers.silent(member) and bool(self._linked()))

    def _begin_leave(self) -> bool:
        """Change the password if a replica must leave the set (Exclude)."""
        member = next(filter(self._should_leave, self._view.replicas), None)
        if member is not None:
            self._password, self._cut = self._new_password(), None
            self._begin(lambda: self._leave(member))
        return member is not None

    def _leave(self, member: SetMember) -> None:
        """Close the replica's link, wait until another replica has all that it may have acknowledged, and remove it."""
        master = self._view.master
        assert master is not None
        session, cut = self._servers.of(master), self._cut
        if session is None or self._is_down(master):
            self._end()
        elif cut is None:
            if self._attach(master, False, member) and session.ready:
                session.configure(orders.admit(self._password), orders.CLOSE_LINKS, lambda: self._record_cut(session))
        elif self._servers.lost(member) or any(one.has_reached(of.info, cut) for one, of in self._linked()):
            self._commit(self._view._replace(replicas=self._view.without(member), floor=cut))  # Leave
        elif self._servers.silent(member) and not all(map(self._servers.silent, self._view.without(member))):
            self._attach(master, True, member)
        else:
            self._end()

    def _record_cut(self, master: Session) -> None:
        if master.last_order == orders.admit(self._password):
            self._cut = master.info.offset

    # ---- Failover

    def _is_down(self, master: SetMember) -> bool:
        record = self._servers.record(master)
        # The other sentinels are not asked about a master that has not been announced yet.
        flag = O_DOWN if record is self._master else S_DOWN
        return self._servers.restarted(master) or (record is not None and bool(record.flags & flag))

    def _begin_failover(self, master: SetMember) -> bool:
        if not self._is_down(master):
            return False
        if self._env.now() < self._master.retry_at and isinstance(self._successor(), NoSuccessor):
            return False
        self._start_failover()
        return True

    def _start_failover(self, planned: bool = False) -> None:
        self._listener.failover_started(self._view.epoch + 1, planned)
        self._begin(self._fail_over, FAILOVER_TIMEOUT)

    def _successor(self) -> tuple[SetMember, Session] | NoSuccessor:
        """Return the replica that has every acknowledged write by the last INFOs, or the reason why there is none."""
        found = []
        for member in self._view.replicas:
            session = self._servers.replica(member)
            if (
                session is None
                or session.info.loading
                or (session.info.replid != member.foreign and not session.info.intact)
            ):
                state = "has lost its data" if self._servers.lost(member) else "is not available"
                return NoSuccessor(f"{member} may have acknowledged writes, and {state}")
            if member.has_reached(session.info, self._view.floor):
                found.append((member, session))
        if not found:
            return NoSuccessor("no replica has all acknowledged writes")
        return min(found, key=lambda one: (-one[1].info.offset, one[1].info.priority or 1 << 30, one[0].runid))

    def _fail_over(self) -> None:
        """Detach all replicas of the set (Fence), and make the one with the highest offset the master (Failover)."""
        successor = self._successor()
        sessions = [session for member in self._view.replicas if (session := self._servers.replica(member))]
        if isinstance(successor, tuple) and all(session.detached for session in sessions):
            member, session = successor
            self._succeed(member, self._view.without(member), session.info.offset)
        elif self._env.now() >= self._deadline:
            reason = successor.reason if isinstance(successor, NoSuccessor) else "a replica did not reply in time"
            self._listener.report(f"the master is not replaced: {reason}; SENTINEL RECOVER accepts the loss")
            self._abort(NO_GOOD_SLAVE)
        elif isinstance(successor, tuple):
            for session in sessions:
                if session.ready and not session.detached:
                    session.configure(orders.DETACH)

    def _succeed(self, member: SetMember, replicas: tuple[SetMember, ...], floor: int) -> None:
        log.info("%s becomes the master of %s at offset %d", member, self._master.name, floor)
        # A master that was never promoted is still a replica, and knows the password.
        self._password = self._new_password()
        self._commit(InSyncSet(self._next_epoch(), member._replace(foreign=""), replicas, floor), self._end_recovery)

    def _abort(self, event: str) -> None:
        self._end()
        self._listener.failover_aborted(event)

    # ---- Planned failover

    def request_failover(self, coordinated: bool) -> None:
        """Start a failover for SENTINEL FAILOVER. Raises CommandError."""
        master = self._view.master
        if self._task is not None or self._committing or master is None:
            raise CommandError("INPROG The in-sync set is being changed")
        record = self._servers.record(master)
        if record is not None and record.flags & S_DOWN:
            if coordinated:
                raise CommandError("NOGOODPRIMARY The master is down, so it cannot hand over")
            if isinstance(successor := self._successor(), NoSuccessor):
                raise CommandError(f"NOGOODSLAVE No suitable replica to promote: {successor.reason}")
            self._start_failover(planned=True)
            return
        found = [
            (member, session)
            for member in self._view.replicas
            if (session := self._servers.replica(member)) and session.info.priority and not self._servers.silent(member)
        ]
        if not found:
            raise CommandError("NOGOODSLAVE No suitable replica to promote")
        target = min(found, key=lambda one: self._preference(one[1]))[0]
        limit_ms = min(PAUSE_MAX_MS, self._master.down_after_ms // 2, self._master.config.failover_timeout_ms)

        def begin() -> None:
            self._listener.failover_started(self._view.epoch + 1, planned=True)
            self._begin(lambda: self._hand_over(master, target, limit_ms), max(limit_ms, 1) * MILLISECOND)

        # A leader that has lost its majority must not stop a healthy master.
        self._commit(self._view._replace(epoch=self._next_epoch()), begin)

    def _preference(self, session: Session) -> tuple[bool, int, int, int]:
        """Rank by link, by priority, by the number of servers that could not load its snapshots, and by offset."""
        info = session.info
        incompatible = sum([not can_load_rdb(one.info.version, info.version) for one in self._servers])
        return not info.link_up, info.priority, incompatible, -info.offset

    def _hand_over(self, master: SetMember, target: SetMember, limit_ms: int) -> None:
        """Pause the master, detach it once ``target`` has caught up (Fence), and swap their roles (Handover)."""
        old, new = self._servers.of(master), self._servers.replica(target)
        caught_up = old is not None and new is not None and target.has_reached(new.info, old.info.offset)
        if old is not None and old.detached and caught_up:
            self._succeed(target, (*self._view.without(target), master), old.info.offset)
        elif self._env.now() >= self._deadline:
            reason = "it does not reply" if old is None or old.busy else f"{target} did not catch up in time"
            log.warning("%s stays the master of %s: %s", master, self._master.name, reason)
            self._abort(SLAVE_TIMEOUT)
        elif old is not None and new is not None and old.ready:
            if self._paused.get(old) != 0:
                if not new.info.link_up:
                    return
                self._paused[old] = 0
                old.run(orders.pause(2 * limit_ms))
            elif caught_up and not old.detached:
                old.configure(orders.DETACH)
            else:
                new.poll(old.info_sent_at + 1)

    # ---- The first master, and SENTINEL RECOVER

    def _set_up(self) -> None:
        """Start with the configured master, unless another server may have acknowledged writes that it lacks."""
        address, servers = self._master.address, self._servers
        session = servers.at(address.host, address.port)
        advice = "name the master with SENTINEL RECOVER"
        if session is not None and session.claimed and session.info.role != "master":
            self._listener.report(f"{address} is a replica; {advice}")
            return
        # Only a master that is being converted can have replicas now. It has not restarted, so it is the latest one.
        converting = session is not None and (session.info.replicas or session.last_order is orders.REFUSE_REPLICAS)
        missing = [one for one in servers if not one.ready and (one.claimed or not one.refused)]
        down = [one for one in missing if one.instance.flags & S_DOWN]
        if down and (not converting or session in down):
            absent = down[0].instance.address
            self._listener.report(f"{absent} is down, and there is no in-sync set yet; start it, or {advice}")
            if self._env.now() - servers.started_at > self._resign_timeout_ms * MILLISECOND:
                self._listener.resign()
        elif session is not None and session.ready and missing == down and not servers.other_groups:
            ahead = next((one for one in servers if not _contains(session.info, one.info)), None)
            if ahead is None:
                self._start_set(session)
            else:
                self._listener.report(f"{ahead.instance.address} has data that the master may lack; {advice}")

    def recover(self, host: str, port: int, reply: Completion) -> None:
        """Make a server the master whatever it lacks (SENTINEL RECOVER).

        ``reply`` receives None once that is committed, or else the error reply.
        """
        session = self._servers.at(host, port)
        if self._committing or not self._elected:
            reply(ReplyError("INPROG The in-sync set is being changed"))
        elif session is None:
            reply(ReplyError("ERR No such server; add it with SENTINEL ADD-REPLICA"))
        elif not session.info.runid or session.instance.flags & S_DOWN:
            reply(NOT_AVAILABLE)
        else:
            log.warning("SENTINEL RECOVER makes %s the master of %s", session.instance.address, self._master.name)
            self._end_recovery(ReplyError("ERR A later SENTINEL RECOVER has replaced this one"))
            self._recovery_reply = reply
            self._servers.adopt(session)
            self._begin(lambda: self._recover(session), RECOVERY_TIMEOUT)

    def _end_recovery(self, error: ReplyError | None = None) -> None:
        reply, self._recovery_reply = self._recovery_reply, None
        if reply is not None:
            self._env.call_soon(lambda: reply(error))  # The reply runs the client's next command.

    def _recover(self, session: Session) -> None:
        if self._env.now() >= self._deadline:
            self._listener.report(f"{session.instance.address} did not become the master, because it is not available")
            self._end_recovery(NOT_AVAILABLE)
            self._abort(NO_GOOD_SLAVE)
        elif session.ready:
            # An old master must not confirm writes after the commit, even if the new one fails before its promotion.
            confirming = [one for one in self._servers if self._may_confirm(one)]
            for one in confirming:
                if one.ready:
                    one.configure(orders.REFUSE_REPLICAS)
            if not confirming:
                self._start_set(session)

    def _may_confirm(self, session: Session) -> bool:
        """Return whether a claimed server is a master that has replicas, or may have the password to admit some."""
        admits = self._view.master is not None and session.last_order is not orders.REFUSE_REPLICAS
        return session.claimed and session.info.role == "master" and (admits or bool(session.info.replicas))

    def _start_set(self, session: Session) -> None:
        """Take the next step toward a set that has only a master. Its replicas lose their links, and join later."""
        address = session.instance.address
        if session.last_order is orders.REFUSE_REPLICAS:
            # A replica without a position in any stream may begin its own at offset 0.
            floor = 0 if session.info.offset == NO_OFFSET else session.info.offset
            self._succeed(SetMember(session.info.runid, address.host, address.port), (), floor)
        else:
            session.configure(orders.REFUSE_REPLICAS)


def _contains(master: ParsedInfo, other: ParsedInfo) -> bool:
    """Return whether ``other`` is known to have no write that ``master`` lacks, or has not been reached at all."""
    if not other.runid or not other.has_keys or other.replid == master.replid:
        return True
    return other.replid == master.replid2 and other.offset < master.branched_at
