"""The leader of a strict master. The names in parentheses are those of the actions in lab/spec/InSyncSet.tla.

``_step`` runs after each event. It compares the servers with the agreed value, and gives the next orders. The leader
has one task at a time, and gives no order while the outcome of a commit is unknown. It saves nothing: the next leader
chooses a new password, and finishes or undoes any task by the same comparison.

A task waits only for replies, which have a timeout, or else it has a deadline. What can take long, such as a load or a
replica's absence, is recorded as a ceiling in the agreed value, and is not waited for.
"""

from collections.abc import Callable, Sequence
from logging import getLogger
from typing import Protocol

from quorate.common.environment import Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel import timings
from quorate.servers.sentinel.monitor.health import DELAY_MAX, DELAYED
from quorate.servers.sentinel.monitor.instances import O_DOWN, S_DOWN, Instance, Master
from quorate.servers.sentinel.monitor.services import Services
from quorate.servers.sentinel.monitor.strict import orders
from quorate.servers.sentinel.monitor.strict.backlog import Backlog
from quorate.servers.sentinel.monitor.strict.health import set_blocker
from quorate.servers.sentinel.monitor.strict.in_sync_set import REPLICAS_MAX, InSyncSet, Position, SetMember
from quorate.servers.sentinel.monitor.strict.reachability import is_down
from quorate.servers.sentinel.monitor.strict.servers import Servers
from quorate.servers.sentinel.monitor.strict.session import Session
from quorate.servers.sentinel.monitor.strict.succession import NoSuccessor, Successor, find_successor, upper_bound
from quorate.servers.sentinel.protocol.info_parser import NO_OFFSET, ParsedInfo
from quorate.servers.sentinel.protocol.master_health import Blocker
from quorate.servers.sentinel.protocol.rdb_versions import can_load_rdb
from quorate.servers.sentinel.protocol.resp import CommandError, Completion, ReplyError

log = getLogger(__name__)

REPORT_AFTER = 15 * SECOND
"""The time after which a server that is slow to start, or to connect to the master, is reported."""
REPEAT_AFTER = 5 * SECOND
"""The interval at which the password is set again while a replica has no link."""
NO_GOOD_SLAVE, SLAVE_TIMEOUT = "-failover-abort-no-good-slave", "-failover-abort-slave-timeout"
NOT_AVAILABLE = ReplyError("ERR The server is not available; the log has the reason")


class LeaderListener(Protocol):
    """The leader's access to the agreement, and the receiver of its progress."""

    def propose(self, value: InSyncSet, done: Callable[[], None]) -> None:
        """Replace the agreed value and call ``done``, or stop this leader."""

    def resign(self) -> None:
        """Let another sentinel lead, if there is one."""

    def down_for_quorum(self, runid: str) -> bool:
        """Return whether a member is down for a quorum of the other sentinels."""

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
        self._servers = Servers(
            services.env, master, group, services.resolver, self.wake, listener.report, listener.down_for_quorum
        )
        self._password = self._new_password()
        self._task: Callable[[], None] | None = None
        """The next step of the task in progress."""
        self._deadline = 0
        """The time at which that task is aborted, or 0 if it has no limit."""
        self._cut: Position | None = None
        """The master's position when it closed the links of the replicas that are being excluded."""
        self._backlog: Backlog | None = None
        self._unlinked_since: dict[str, int] = {}
        """By run id, the time since which a replica has had the password, but no link."""
        self._overruled_at = 0
        """The time since which the master has been down for a quorum of the others and the set is unchanged, or 0."""
        self._unreached_at: dict[str, int] = {}
        """By run id, the last time at which a replica was down for that quorum too."""
        self._commit_deadline = 0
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

    def blocker(self) -> Blocker | None:
        """Return why the servers would allow no failover now, or None."""
        found = set_blocker(self._view, self._servers, self._successor())
        if found is None and self._overruled_for() > DELAY_MAX:
            return Blocker(DELAYED, f"{self._view.master} is down for a quorum, and has not been replaced")
        return found

    def _step(self) -> None:
        self._timer = None
        now = self._env.now()
        just_lost = (one.lost_at and now - one.lost_at < timings.POLL_FAST_FOR for one in self._servers)
        period = timings.POLL_FAST if self._deadline or any(just_lost) else self._period
        self.wake(period)
        if self._elected:
            self._servers.maintain(self._view, now - period * 3 // 4)
        for session in self._servers:
            if session.retry_at > now:
                self.wake(session.retry_at - now)
        if self._committing:
            if now >= self._commit_deadline:
                self._commit_deadline = now + timings.COMMIT_TIMEOUT
                self._listener.report("the voters do not commit a change of the in-sync set; check their disks")
                self._listener.resign()
        elif not self._elected:
            self._commit(self._view._replace(epoch=self._next_epoch()))  # Elect
        elif self._task is not None:
            self._task()
        elif self._view.master is None:
            self._set_up()
        elif not self._begin_failover(self._view.master):
            self._serve(self._view.master)

    @property
    def _period(self) -> int:
        return min(max(self._master.down_after_ms * MILLISECOND // 4, timings.POLL_MIN), timings.POLL_MAX)

    @property
    def _resign_timeout_ms(self) -> int:
        return self._master.down_after_ms + timings.RESIGN_AFTER // MILLISECOND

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
            self._overruled_at = 0
            if then is not None:
                then()
            self.wake()

        self._end()
        self._committing, self._commit_deadline = True, self._env.now() + timings.COMMIT_TIMEOUT
        self._listener.propose(value, done)

    # ---- Normal operation

    def _serve(self, master: SetMember) -> None:
        if self._secure_orphans(master):
            return
        session = self._admit(master)
        self._attach(master, session is not None)
        needed = self._view.members if self._overruled_for() > timings.OVERRULE_AFTER else (master,)
        if any(self._servers.silent_for(member) > self._resign_timeout_ms for member in needed):
            self._listener.resign()
            return
        if session is None:
            return
        if not self._listener.serving(session.instance, self._view.epoch):
            self._commit(self._view._replace(epoch=self._next_epoch()))
            return
        self._release_clients()
        self._repeat_password(session)
        self._size_backlogs(session)
        if not (self._is_down(master) or self._begin_exclusion(session) or self._revise_ceilings(session)):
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

    def _attach(self, master: SetMember, admitted: bool, excluded: Sequence[SetMember] = ()) -> bool:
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
        source, complete = self._servers.of(master), True
        for member in self._view.replicas:
            session = self._servers.replica(member)
            if session is None or session.loading or member.ceiling is not None or member in excluded:
                continue
            follows = (session.info.master_host, session.info.master_port) == (host, port)
            if source is None:
                early = session.detached
            else:
                early = follows and (session.info.link_up or self._servers.listed(member, source))
            if (admitted or early) and not (follows and session.last_order == order):
                complete = complete and self._servers.silent(member)
                if session.ready:
                    session.configure(order)
        return complete

    def _repeat_password(self, master: Session) -> None:
        """Make the next step repeat the orders for a link that is down. ACL LOAD, for example, resets the password."""
        now, before = self._env.now(), self._unlinked_since
        self._unlinked_since = {}
        for member in self._view.replicas:
            session = self._servers.replica(member)
            if session is None or session.info.link_up or session.loading or member.ceiling is not None:
                continue
            if session.last_order and now - session.ordered_at > REPEAT_AFTER:
                session.last_order = master.last_order = ()
            if not session.info.syncing and not self._servers.listed(member, master):
                since = self._unlinked_since[member.runid] = before.get(member.runid, now)
                if now - since > REPORT_AFTER:
                    self._listener.report(f"{member} does not connect to the master; its log has the reason")

    def _size_backlogs(self, master: Session) -> None:
        if self._backlog is None or self._backlog.master is not master:
            self._backlog = Backlog(self._env, master, self._servers)
        linked = []
        for member in self._view.replicas:
            replica = self._servers.replica(member)
            if self._has_ended(member, master):
                self._backlog.forget(self._servers.at(member.host, member.port))
            elif replica and not member.cut_off and (replica.info.link_up or self._servers.listed(member, master)):
                linked.append(replica)  # It may have stalled before its own INFO showed the link.
        if master.idle:
            self._backlog.adjust(linked, self._period)
        for session in self._servers:
            if session is not master and session.idle and session.backlog_enlarged:
                session.resize_backlog(session.configured_backlog)

    def _release_clients(self) -> None:
        """End the pauses of planned failovers. The clients of a former master are closed."""
        now = self._env.now()
        for session, at in list(self._paused.items()):
            if not at:
                self._paused[session] = now + timings.RELEASE_DELAY
                self.wake(timings.RELEASE_DELAY)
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
            and not member.cut_off
            and member.has_reached(session.info, 0)
            and not self._servers.silent(member)
        ]

    # ---- Joining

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
                replid = session.info.replid
                joining.append(_member(session)._replace(foreign="" if replid == master.info.replid else replid))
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
            session.configure(orders.DETACH, orders.UNPAUSE)

    # ---- Ceilings and leaving

    def _has_ended(self, member: SetMember, master: Session) -> bool:
        """Return whether a replica's process seems to have ended. Safety does not depend on the answer."""
        servers = self._servers
        return servers.lost(member) or (servers.disconnected(member) and not servers.listed(member, master))

    def _should_leave(self, member: SetMember, master: Session) -> bool:
        """Return whether a replica must be excluded.

        One whose process has ended is excluded at once, because the master may be the next to restart. A silent one
        may be the only one that acknowledges writes, so it keeps its link until another has received a later write.
        """
        # The silence began up to two polls after the last reply.
        since = self._env.now() - self._servers.silent_for(member) * MILLISECOND + 2 * self._period
        replaced = self._servers.silent(member) and any(other.advanced_at > since for _, other in self._linked())
        return replaced or self._has_ended(member, master)

    def _begin_exclusion(self, master: Session) -> bool:
        """Change the password if replicas must be excluded (Exclude)."""
        members = [one for one in self._view.replicas if not one.cut_off and self._should_leave(one, master)]
        if members:
            self._password, self._cut = self._new_password(), None
            close_at = self._env.now() + timings.PASSWORD_TIMEOUT
            self._begin(lambda: self._exclude(members, close_at))
        return bool(members)

    def _exclude(self, members: list[SetMember], close_at: int) -> None:
        """Close the replicas' links, and commit the master's position as their ceiling (Cut)."""
        master, now = self._view.master, self._env.now()
        assert master is not None
        session = self._servers.of(master)
        if self._cut is not None:
            self._commit_ceilings([member.with_ceiling(self._cut) for member in members])
        elif session is None or self._is_down(master):
            self._end()
        elif not self._attach(master, False, members) and now < close_at:
            self.wake(close_at - now)
        elif session.ready:
            session.configure(orders.admit(self._password), orders.CLOSE_LINKS, lambda: self._record_cut(session))

    def _record_cut(self, master: Session) -> None:
        if master.last_order == orders.admit(self._password):
            self._cut = _position(master.info)

    def _commit_ceilings(self, members: list[SetMember]) -> None:
        def committed() -> None:
            for one in members:
                if one.ceiling is not None:
                    state = "is loading" if one.loading else "has no link"
                    log.info("%s %s, and has acknowledged nothing beyond offset %d", one, state, one.ceiling.offset)

        self._commit(self._view.updated(members), committed)

    def _secure_orphans(self, master: SetMember) -> bool:
        """Detach the replicas of a master whose process has ended, and commit their positions as ceilings (Seal).

        A failover then does not need them, even if they restart before it. Returns True if a commit has begun.
        """
        if not self._servers.disconnected(master) and not self._servers.restarted(master):
            return False
        sealed = []
        for member in self._view.replicas:
            session = self._servers.replica(member)
            if session is None or member.cut_off or not session.ready or session.info.link_up or session.info.syncing:
                continue
            bound = upper_bound(member, session, final=False)
            if bound is not None and session.detached:
                sealed.append(member.with_ceiling(bound))
            elif bound is not None:
                self._fence(member, session)
        if sealed:
            self._commit_ceilings(sealed)
        return bool(sealed)

    def _revise_ceilings(self, master: Session) -> bool:
        """Give a ceiling to replicas that load, lift that of replicas that are back (Lift), or remove one (Drop).

        Returns:
            True if a commit has begun.
        """
        view, changed = self._view, []
        for member in view.replicas:
            session = None if self._servers.silent(member) else self._servers.replica(member)
            if member.ceiling is None:
                if session is not None and session.loading and self._has_last_snapshot(session, master):
                    changed.append(member.with_ceiling(_position(master.info), loading=True))
            elif session is None:
                # Until another replica has reached the ceiling, this one may return with the only other copy.
                copied = any(one.has_reached(of.info, member.ceiling.offset) for one, of in self._linked())
                if member.cut_off and (copied or self._servers.lost(member)):
                    self._commit(view._replace(replicas=view.without(member), floor=max(view.floor, member.ceiling)))
                    return True
            elif session.ready and session.last_order is orders.UNPAUSE:
                changed.append(member.with_ceiling(None))
            elif session.ready:
                session.configure(orders.UNPAUSE)  # A failover may have frozen it.
        if changed:
            self._commit_ceilings(changed)
        return bool(changed)

    def _has_last_snapshot(self, replica: Session, master: Session) -> bool:
        """Return whether a replica that loads can get no other snapshot, and the master's INFO is more recent."""
        since = max(replica.ordered_at, replica.loading_since) + 1
        if not replica.idle or replica.info.link_up:
            return False
        if replica.last_order is not orders.WITHHOLD:
            replica.configure(orders.WITHHOLD)
            return False
        master.poll(since)
        return master.info_sent_at >= since

    # ---- Failover

    def _is_down(self, master: SetMember) -> bool:
        record = self._servers.record(master)
        if self._servers.restarted(master):
            return True
        if record is self._master:
            return bool(record.flags & O_DOWN)
        # The other sentinels are not asked about a master that has not been announced yet.
        return record is not None and is_down(record, self._env.now())

    def _overruled_for(self) -> int:
        return self._overruled_at and self._env.now() - self._overruled_at

    def _begin_failover(self, master: SetMember) -> bool:
        now = self._env.now()
        self._overruled_at = (self._overruled_at or now) if self._servers.down_for_quorum(master.runid) else 0
        self._unreached_at = {
            one.runid: now if self._servers.down_for_quorum(one.runid) else self._unreached_at.get(one.runid, 0)
            for one in (self._view.replicas if self._overruled_at else ())
        }
        if self._is_down(master):
            due = now >= self._master.retry_at or isinstance(self._successor(), Successor)
        elif self._overruled_for() > timings.OVERRULE_AFTER and now >= self._master.retry_at:
            # The master may still confirm writes, and each attempt interrupts that. The notes cover only members.
            member = successor.member if isinstance(successor := self._successor(), Successor) else None
            due = member is not None and now - self._unreached_at[member.runid] > timings.RECONNECT_TIME
        else:
            return False
        if due:
            self._start_failover()
        return due

    def _start_failover(self, planned: bool = False) -> None:
        self._listener.failover_started(self._view.epoch + 1, planned)
        self._begin(self._fail_over, timings.FENCE_TIMEOUT)

    def _successor(self, final: bool = False) -> Successor | NoSuccessor:
        return find_successor(self._view, self._servers, final)

    def _fail_over(self) -> None:
        """Fence the replicas of the set (Fence), and make a server with all their writes the master (Failover)."""
        successor, expected = self._successor(final=True), self._successor()
        if isinstance(successor, Successor) and successor.session.fenced:
            self._promote(successor)
        elif self._env.now() >= self._deadline:
            found = expected if isinstance(expected, NoSuccessor) else NoSuccessor("a replica did not reply in time")
            self._listener.report(f"the master is not replaced: {found.reason}; {found.advice}")
            self._abort(NO_GOOD_SLAVE)
        elif isinstance(expected, Successor):
            for member in self._view.replicas:
                if session := self._servers.replica(member):
                    self._fence(member, session)
            for found_now in (successor, expected):
                if isinstance(found_now, Successor) and found_now.member is None:
                    self._fence(None, found_now.session)

    def _fence(self, member: SetMember | None, session: Session) -> None:
        """Give the next order that makes a server's position final."""
        if session.fenced or not session.idle:
            return
        if session.info.role == "master":
            session.configure(orders.REFUSE_REPLICAS)  # A promotion would discard its previous replication id.
        elif session.loading:
            if member is not None and member.loading:
                session.configure(orders.FREEZE)
        elif member is not None and member.loading and session.last_order is not orders.UNPAUSE:
            session.configure(orders.UNPAUSE)  # A replica that is detached while it is frozen can lose its position.
        else:
            session.configure(orders.DETACH, orders.UNPAUSE)

    def _promote(self, successor: Successor) -> None:
        """Commit the result of a failover. The servers that leave the set join it again once they can."""
        if successor.member is None:
            self._succeed(_member(successor.session), (), successor.floor)
            return
        replicas = [
            member.with_ceiling(None)
            for member in self._view.without(successor.member)
            if (session := self._servers.replica(member)) is not None
            and session.detached
            and (session.info.intact or session.info.replid == member.foreign)
        ]
        self._succeed(successor.member, tuple(replicas), successor.floor)

    def _succeed(self, member: SetMember, replicas: tuple[SetMember, ...], floor: Position) -> None:
        log.info("%s becomes the master of %s at offset %d", member, self._master.name, floor.offset)
        # A master that was never promoted is still a replica, and knows the password.
        self._password = self._new_password()
        master = SetMember(member.runid, member.host, member.port)
        self._commit(InSyncSet(self._next_epoch(), master, replicas, floor), self._end_recovery)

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
        if (target := self._choose_target()) is None:
            raise CommandError("NOGOODSLAVE No suitable replica to promote")
        limit_ms = min(
            timings.PAUSE_MAX // MILLISECOND, self._master.down_after_ms // 2, self._master.config.failover_timeout_ms
        )

        def begin() -> None:
            self._listener.failover_started(self._view.epoch + 1, planned=True)
            since = self._env.now()
            self._begin(lambda: self._hand_over(master, target, since, limit_ms), max(limit_ms, 1) * MILLISECOND)

        # A leader that has lost its majority must not stop a healthy master.
        self._commit(self._view._replace(epoch=self._next_epoch()), begin)

    def _choose_target(self, chosen: SetMember | None = None) -> SetMember | None:
        """Return the best replica for a planned failover. An earlier choice stands while it can be promoted."""
        found = [
            (member, session)
            for member in self._view.replicas
            if (session := self._servers.replica(member)) and not self._servers.objection(session, self._view)
            if member.ceiling is None
        ]
        return min(found, key=lambda one: (one[0] != chosen, self._preference(one[1])))[0] if found else None

    def _preference(self, session: Session) -> tuple[bool, int, int, int]:
        """Rank by link, by priority, by the number of servers that could not load its snapshots, and by offset."""
        info = session.info
        incompatible = sum([not can_load_rdb(one.info.version, info.version) for one in self._servers])
        return not info.link_up, info.priority, incompatible, -info.offset

    def _hand_over(self, master: SetMember, chosen: SetMember, since: int, limit_ms: int) -> None:
        """Pause the master, detach it once a replica has caught up (Fence), and swap their roles (Handover).

        Only an INFO from after ``since`` counts, because the operator may have just changed the replica's priority.
        """
        target = self._choose_target(chosen)
        if target is None:
            log.warning("%s stays the master of %s: no replica can be promoted", master, self._master.name)
            self._abort(NO_GOOD_SLAVE)
            return
        old, new = self._servers.of(master), self._servers.replica(target)
        assert new is not None
        caught_up = old is not None and new.info_sent_at >= since and target.has_reached(new.info, old.info.offset)
        if old is not None and old.detached and caught_up:
            self._succeed(target, (*self._view.without(target), master), _position(old.info))
        elif self._env.now() >= self._deadline:
            reason = "it does not reply" if old is None or old.busy else f"{target} did not catch up in time"
            log.warning("%s stays the master of %s: %s", master, self._master.name, reason)
            self._abort(SLAVE_TIMEOUT)
        elif old is not None and old.ready:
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
        elif missing != down and self._env.now() - servers.started_at > REPORT_AFTER:
            slow = next(one for one in missing if one not in down)
            state = "is loading its data" if slow.loading else "is not ready"
            self._listener.report(f"{slow.instance.address} {state}, and there is no in-sync set yet")

    def recover(self, host: str, port: int, reply: Completion) -> None:
        """Make a server the master whatever it lacks (SENTINEL RECOVER).

        ``reply`` receives None once that is committed, or else the error reply.
        """
        session = self._servers.at(host, port)
        if self._committing or not self._elected:
            reply(ReplyError("INPROG The in-sync set is being changed"))
        elif session is None:
            reply(ReplyError("ERR No such server; add it with SENTINEL ADD-REPLICA"))
        elif not session.info.runid or is_down(session.instance, self._env.now()):
            reply(NOT_AVAILABLE)
        else:
            log.warning("SENTINEL RECOVER makes %s the master of %s", session.instance.address, self._master.name)
            self._end_recovery(ReplyError("ERR A later SENTINEL RECOVER has replaced this one"))
            self._recovery_reply = reply
            self._servers.adopt(session)
            since = self._env.now()
            self._begin(lambda: self._recover(session, since), timings.RECOVERY_TIMEOUT)

    def _end_recovery(self, error: ReplyError | None = None) -> None:
        reply, self._recovery_reply = self._recovery_reply, None
        if reply is not None:
            self._env.call_soon(lambda: reply(error))  # The reply runs the client's next command.

    def _recover(self, session: Session, since: int) -> None:
        if self._env.now() >= self._deadline:
            self._listener.report(f"{session.instance.address} did not become the master, because it is not available")
            self._end_recovery(NOT_AVAILABLE)
            self._abort(NO_GOOD_SLAVE)
        elif session.info_sent_at < since:
            session.poll(since)  # The operator may have just changed its priority.
        elif session.ready and (objection := self._servers.objection(session, self._view)):
            log.warning("SENTINEL RECOVER is refused: %s", objection)
            self._end_recovery(ReplyError(f"NOGOODSLAVE The server cannot be promoted: {objection}"))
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
        if session.last_order is orders.REFUSE_REPLICAS:
            # A replica without a position in any stream may begin its own at offset 0.
            # The floor has no replication id, so that no server outside the set can undo this choice.
            floor = Position(0 if session.info.offset == NO_OFFSET else session.info.offset)
            self._succeed(_member(session), (), floor)
        else:
            session.configure(orders.REFUSE_REPLICAS)


def _member(session: Session) -> SetMember:
    return SetMember(session.info.runid, session.instance.address.host, session.instance.address.port)


def _position(info: ParsedInfo) -> Position:
    return Position(info.offset, info.replid)


def _contains(master: ParsedInfo, other: ParsedInfo) -> bool:
    """Return whether ``other`` is known to have no write that ``master`` lacks, or has not been reached at all."""
    if not other.runid or not other.has_keys or other.replid == master.replid:
        return True
    return other.replid == master.replid2 and other.offset < master.branched_at
