"""One run of a Paxos group and its store: a phase with faults, a recovery phase, and a check of the history."""

from collections import Counter
from collections.abc import Callable
from typing import Any

from lab.checkers import table
from lab.checkers.history import History
from lab.simulation.engine import run
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.result import Result
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos import invariants
from lab.simulation.paxos import options as swarm
from lab.simulation.paxos.add_member import MemberAddition
from lab.simulation.paxos.amnesia import Amnesia
from lab.simulation.paxos.clients import KvClients
from lab.simulation.paxos.faults import Nemesis
from lab.simulation.paxos.lease_workload import TTL_MAX, LeaseWorkload
from lab.simulation.paxos.world import World
from quorate.common.time_units import SECOND

EVENTS_MAX = 60_000
"""The event limit of the fault phase. A run that reaches it is cut short and does not fail."""
_POLLS_PER_TIMEOUT = 20


class Run(run.Run[World]):
    """One run of the Paxos simulation."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        self.logged = self.world.logged
        self.clients = KvClients(self.world)
        self.holders = LeaseWorkload(self.world)
        self.nemesis = Nemesis(self.world)
        self._core = RandomStream(seed, "core")

    def execute(self) -> Result:
        world = self.world
        self._run_faults()
        if not world.failure:
            self._recover()
        if not world.failure:
            self._check_history()
        if self.options["amnesia"] and not world.failure:
            Amnesia(self).execute(self.options["amnesia"])
        lanes = [world.machines[sid].name for sid in sorted(world.started)] + sorted(world.callers)
        return self.result(self.nemesis.schedule, len(self.clients.history.operations), lanes)

    def _run_faults(self) -> None:
        world, options = self.world, self.options
        for sid in world.first:
            world.start(sid)
        self.clients.start()
        self.holders.start()
        self.nemesis.start()
        self.run_until(options["duration"], EVENTS_MAX)

    def _recover(self) -> None:
        world = self.world
        self.holders.stop()
        if self.options["core_only"]:
            core = self._quorum()
            if core:
                world.trace.note(world.scheduler.now, kinds.PHASE, "", text=f"only {core} stay up")
                self.nemesis.stop(core)
                self._recovered(core)
        if not world.failure:
            everyone = tuple(sorted(world.started))
            world.trace.note(world.scheduler.now, kinds.PHASE, "", text="faults end, all members are up")
            self.nemesis.stop(everyone)
            self._recovered(everyone)
        if self.options["holders"] and not world.failure:
            self._expire(tuple(sorted(world.started)))
        if not world.failure:
            self._add_member()

    def _quorum(self) -> tuple[int, ...]:
        """Return a minimal set of members that can make progress.

        The result is () if the membership may have changed, or if one of them may have no vote yet. Its admission
        needs a quorum of the others.
        """
        world = self.world
        if (
            len(world.started) != len(world.first)
            or world.probes.get("fault: members")
            or any(world.unmounted.values())
        ):
            return ()
        size = len(world.first)
        accept = self.options["accept_quorum"] or size // 2 + 1
        needed = max(accept, size - accept + 1 if self.options["accept_quorum"] else accept)
        core = tuple(sorted(self._core.shuffled(world.first)[:needed]))
        return core if all(world.promises[sid].accepted[0] for sid in core) else ()

    def _recovered(self, up: tuple[int, ...]) -> None:
        """Wait until writes succeed and the members converge, and compare their states."""
        world, clients = self.world, self.clients
        healed = world.scheduler.now
        before = clients.writes
        clients.resume()
        self._until(lambda: clients.writes > before + 2, "no write succeeds", up)
        self.recovery = max(self.recovery, world.scheduler.now - healed)
        clients.quiesce()
        self._until(lambda: clients.idle and world.converged(up), "the members do not converge", up)
        if not world.failure:
            world.compare_states(up)

    def _expire(self, up: tuple[int, ...]) -> None:
        """Check that unrenewed leases expire, with their keys and locks."""
        # The lease may be expired by a new leader, and the lock delay follows that.
        limit = 3 * TTL_MAX * self.options["election_timeout"]
        self._until(self.holders.all_expired, "leases without a client do not expire", up, limit)
        if not self.world.failure and (leftover := self.holders.leftover()):
            self.world.report_violation(f"leases: {leftover} outlives its lease")

    def _add_member(self) -> None:
        """Add a new member, and check that it reaches the same state as the others."""
        world = self.world
        fresh = [sid for sid in world.sids if sid not in world.started]
        if not fresh or self.options["accept_quorum"]:
            return  # Fixed quorum sizes do not allow every group size.
        addition = MemberAddition(world, fresh[0])
        addition.begin()
        up = tuple(sorted(world.started))
        world.trace.note(world.scheduler.now, kinds.PHASE, "", text=f"member {addition.sid} is to be added")
        self._until(addition.done, f"member {addition.sid} is not added", up)
        if not world.failure:
            self._until(lambda: world.converged(up), "the members do not converge", up)
        if not world.failure:
            world.compare_states(up)

    def _until(self, condition: Callable[[], bool], failure: str, up: tuple[int, ...], limit: int = 0) -> None:
        timeout = self.options["election_timeout"]
        self.wait_until(
            condition,
            limit or 60 * timeout + 5 * SECOND,
            timeout // _POLLS_PER_TIMEOUT,
            lambda: f"{failure}: {'; '.join(self._state(sid) for sid in up)}",
        )

    def _state(self, sid: int) -> str:
        host = self.world.host(sid)
        if host is None:
            return f"{sid}: down"
        group = host.group
        return (
            f"{sid}: leader {group.leader} applied {group.applied} of {group.peer.acceptor.log.last} ({host.problem})"
        )

    def _check_history(self) -> None:
        self.world.check_no_absurd_state()
        for violation in invariants.violations(self.world.chosen, self.clients.seen):
            self.world.report_violation(f"history: {violation}")
        operations = self.clients.history.operations
        unknown = Counter(op.key for op in operations if op.outcome == "unknown" and op.name != "get")
        decidable = History(model="kv")
        decidable.operations = [op for op in operations if unknown[op.key] <= invariants.SEARCH_UNKNOWN_MAX]
        report = table.check_history(decidable)
        if report.outcome == "violation":
            self.world.report_violation(f"history: {report.summary}")
            self.world.trace.note(self.world.scheduler.now, kinds.FAILURE, "", text=report.details)


SIMULATION = run.ProtocolSimulation(Run, swarm)
