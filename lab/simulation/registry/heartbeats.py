"""Instances send heartbeats to any member, and some stop and resume them. Both bounds of the expiry are checked.

Never too early: an instance does not expire within the TTL after an acknowledged heartbeat was sent, whatever fails.
Only a restore may undo a heartbeat.

Never too late: the leader proposes the expiry one TTL after it has applied the last heartbeat, even if it was a
follower then, but not in its first 0.4 s as the leader. A member starts all TTLs again when it first becomes current,
when it installs a snapshot, and after 2 s without a leader. A pause of its process may add up to one TTL.
"""

from functools import partial
from typing import Final

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.registry.instances import heartbeat, register
from lab.simulation.registry.world import MemberProcess, World
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.store.tables import RowChange
from quorate.servers.registry.registry import UNKNOWN
from quorate.servers.registry.state.hosts import node_name
from quorate.servers.registry.state.records import CRITICAL, PASSING, TTL, Check, Instance, Record
from quorate.servers.registry.state.rows import record_row

_ELECTION_GRACE: Final = 400 * MILLISECOND
_OUTAGE: Final = 2 * SECOND
_TOLERANCE: Final = 250 * MILLISECOND
"""This covers the delay with which a failed expiry is written again."""
_NO_OP: Final = commands.pack_command(commands.CLOSE_SESSIONS, commands.numbers_body([1]))


class _Sender:
    """An instance, and what it was promised."""

    def __init__(self, service: str, id_: str, ttl: int) -> None:
        check = Check(id_, status=PASSING, kind=TTL, ttl_ms=ttl // MILLISECOND)
        self.instance = Instance(service, id_, node_name("10.1.0.1"), "10.1.0.1", 80, checks=(check,))
        self.registered = False
        self.promised = 0
        """The end of the TTL of its last acknowledged heartbeat."""
        self.revision = 0
        """The latest revision of its row that any member has seen."""


class _Member:
    """The times from which one process counts the TTLs."""

    def __init__(self, process: MemberProcess) -> None:
        self.process = process
        self.renewed: dict[bytes, int] = {}
        """By row, the time at which it applied the last heartbeat or registration."""
        self.restarted = 0
        """The last time that it started all TTLs again."""
        self.current = False
        self.leaderless_since: int | None = 0
        self.leading_since = 0
        self.probing = False


class Heartbeats:
    """The workload and its checker. Once ``active`` is False, only the instances of "web" go on."""

    def __init__(self, world: World) -> None:
        self.active = True
        self._world = world
        self._stream = RandomStream(world.seed, "heartbeats")
        self._ttl: int = world.options["ttl"]
        senders = [_Sender("web", f"w{number}", self._ttl) for number in range(world.options["instances"])]
        senders += [_Sender("job", id_, self._ttl) for id_ in ("first", "second")]
        self._senders = {record_row(sender.instance): sender for sender in senders}
        self._mortal = dict(list(self._senders.items())[-2:])
        self._members: dict[int, _Member] = {}

    def start(self) -> None:
        """Start the instances and the checker."""
        for sender in self._senders.values():
            self._world.scheduler.after(self._stream.between(0, SECOND), self._next, sender)
        self._poll()

    def difference(self, process: MemberProcess) -> str:
        """Describe how a member's catalog differs from the final state, or return ""."""
        for name, sender in self._senders.items():
            if _visible(process.registry.catalog.instance(sender.instance.key)) == (name in self._mortal):
                return f"{sender.instance.id} is {'alive' if name in self._mortal else 'missing or critical'}"
        return ""

    # ---- the workload

    def _next(self, sender: _Sender) -> None:
        """Send a heartbeat. A mortal instance sends the next one soon, during the expiry, or long after it."""
        world, stream, pause = self._world, self._stream, self._ttl // 3
        if sender.instance.service == "job":
            if not self.active:
                return
            race = self._ttl + stream.choice((-1, 1)) * stream.log_uniform(MILLISECOND // 10, 30 * MILLISECOND)
            pause = stream.choice((stream.between(0, self._ttl // 2), race, race, self._ttl + SECOND))
        self._send_to_any(sender)
        world.scheduler.after(pause, self._next, sender)

    def _send_to_any(self, sender: _Sender) -> None:
        world = self._world
        if process := world.process(self._stream.choice(world.servers)):
            world.enter(process.sid, self._send, sender, process, world.scheduler.now)

    def _send(self, sender: _Sender, process: MemberProcess, sent: int) -> None:
        world, registry, instance = self._world, process.registry, sender.instance
        promised, is_new = sender.promised, not sender.registered

        def done(error: str | None) -> None:
            sender.registered = error != UNKNOWN and (sender.registered or not error)
            if world.options["restores"]:
                return
            if error == UNKNOWN and world.scheduler.now < promised:
                world.report_violation(f"consistency: member {process.sid} does not know {instance.id}")
            elif not error:
                world.probe("heartbeat acknowledged")
                sender.promised = max(sender.promised, sent + self._ttl)
                # The expiry may have been applied between the heartbeat and its response.
                self._check_not_early(registry.catalog.instance(instance.key), instance, sent + self._ttl)
                if is_new:
                    # The next member may not have applied the registration yet.
                    world.scheduler.after(0, self._send_to_any, sender)

        if sender.registered and self._stream.chance(0.9):
            heartbeat(registry, instance.key, instance.id, done)
        else:
            register(registry, instance, done)

    # ---- the checker

    def started(self, process: MemberProcess) -> None:
        """Follow a member's rows and roles."""
        member = self._members[process.sid] = _Member(process)
        service, scheduler = process.registry.service, self._world.scheduler

        def passed(current: bool) -> None:
            member.current, member.restarted = current, scheduler.now
            if not current:
                service.barrier.wait(passed)

        def role_changed() -> None:
            since, now = member.leaderless_since, scheduler.now
            member.leading_since = now
            member.leaderless_since = None if service.leader else now if since is None else since
            if service.leader and since is not None and now - since >= _OUTAGE:
                member.restarted = now

        service.barrier.wait(passed)
        service.role_listeners.append(role_changed)
        process.row_listeners.append(partial(self._rows_changed, member))

    def _rows_changed(self, member: _Member, changes: list[RowChange] | None) -> None:
        now = self._world.scheduler.now
        if changes is None:
            member.restarted = now
        for name, _, revision, renewed in changes or ():
            sender = self._senders.get(name)
            if sender is None:
                continue
            if renewed is not None:
                member.renewed[name] = now
            elif revision > sender.revision:
                sender.revision = revision
                record = member.process.registry.catalog.at(name)
                self._check_not_early(record, sender.instance, sender.promised)

    def _check_not_early(self, record: Record | None, instance: Instance, promised: int) -> None:
        early = promised - self._world.scheduler.now
        if early > 0 and not _visible(record):
            self._world.report_violation(f"health: {instance.id} expires {early / SECOND:.3f} s too early")

    def _due(self, member: _Member, name: bytes) -> int:
        """Return the time by which a member that still leads has proposed the expiry."""
        paused_until = self._world.machines[member.process.sid].paused_until
        expiry = max(member.renewed.get(name, 0), member.restarted, paused_until) + self._ttl
        return max(expiry, member.leading_since + _ELECTION_GRACE) + _TOLERANCE

    def _poll(self) -> None:
        """Propose an entry once an expiry is due. The expiry must precede it, however slow disks and network are."""
        world = self._world
        world.scheduler.after(100 * MILLISECOND, self._poll)
        member = self._members.get(world.leader())
        if member is None or not member.current or member.probing:
            return
        registry = member.process.registry

        def applied(name: bytes, due: int, result: bytes | None) -> None:
            member.probing = False
            if result is not None and due == self._due(member, name):
                instance = self._mortal[name].instance
                if _visible(registry.catalog.instance(instance.key)):
                    late = (world.scheduler.now - due + _TOLERANCE) / SECOND
                    world.report_violation(f"lateness: {instance.id} is alive {late:.1f} s after its expiry was due")

        for name, sender in self._mortal.items():
            if (due := self._due(member, name)) > world.scheduler.now:
                continue
            if _visible(registry.catalog.instance(sender.instance.key)):
                member.probing = True
                world.enter(member.process.sid, registry.service.submit, _NO_OP, partial(applied, name, due))
                return
            inherited = 0 < member.renewed.get(name, 0) < member.leading_since
            world.probe("expired in time under a new leader" if inherited else "expired in time")


def _visible(record: Record | None) -> bool:
    return record is not None and record.health != CRITICAL
