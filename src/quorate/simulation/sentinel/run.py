"""One run from one seed.

It has up to four phases: random faults; recovery, in which all must agree on one master; a crash of that master, which
must cause exactly one failover; and a check of the acknowledged writes.
"""

from collections.abc import Callable
from typing import Any

from quorate.simulation.engine import run
from quorate.simulation.engine import trace as kinds
from quorate.simulation.engine.result import Result
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND
from quorate.simulation.sentinel import options as swarm
from quorate.simulation.sentinel.faults import Nemesis
from quorate.simulation.sentinel.world import World

EVENTS_MAX = 200_000
"""The event limit of the first phase. A run that reaches it is shortened, and does not fail."""
_INITIAL_SYNC = 5 * SECOND
"""The time for the replicas to synchronize. A sentinel only discovers replicas that are connected to the master."""
_DISCOVERY = 3 * SECOND
"""The time for discovering replicas. Strict sentinels poll the master every second, and need to know them all."""
_QUIET_PERIOD = 5 * SECOND
"""The time after a failover in which no second one may happen."""


class Run(run.Run[World]):
    """One run of the Sentinel simulation."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        self.logged = self.world.logged
        self.nemesis = Nemesis(self.world)

    def execute(self) -> Result:
        world = self.world
        for sid in world.servers:
            world.start(sid)
        self.run_until(_INITIAL_SYNC)
        for sid in world.sentinels:
            world.start(sid)
        world.start_writers()
        self.nemesis.start()
        self.run_until(self.options["duration"], EVENTS_MAX)
        self._phase("faults end, all are up")
        self.nemesis.stop(tuple(world.member_ids))
        unpinned = [writer for writer in world.writers if not writer.pinned_server]
        healed, before = world.scheduler.now, [len(writer.acknowledged) for writer in unpinned]

        def stalled() -> str:
            now = [len(writer.acknowledged) for writer in unpinned]
            return "" if all(map(int.__gt__, now, before)) else "some writer does not succeed"

        self._until(lambda: world.disagreement() or stalled(), "the sentinels do not recover")
        self.recovery = world.scheduler.now - healed
        if not world.failure and self.options["again"]:
            self._kill_master_again()
        self._phase("writers end")
        for writer in world.writers:
            writer.stop()
        self._until(lambda: world.disagreement() or world.data_mismatch(), "the data of the servers does not converge")
        if not world.failure:
            self._check_writes()
        machines = [*world.machines.values(), *world.client_machines]
        return self.result(
            self.nemesis.schedule, sum(writer.count for writer in world.writers), [machine.name for machine in machines]
        )

    def _phase(self, text: str) -> None:
        self.world.trace.note(self.world.scheduler.now, kinds.PHASE, "", text=text)

    def _until(self, wrong: Callable[[], str], what: str) -> None:
        """Wait until ``wrong``, which describes what is still wrong, returns an empty string."""

        def settled() -> bool:
            self.nemesis.discard_conflicting_data()
            return not wrong()

        self.wait_until(settled, self.world.recovery_timeout(), 20 * MILLISECOND, lambda: f"{what}: {wrong()}")

    def _kill_master_again(self) -> None:
        """Crash the master while all other processes are healthy and known to be."""
        world = self.world
        self.run_until(world.scheduler.now + _DISCOVERY)
        self._until(world.disagreement, "the sentinels no longer agree")
        master, epochs = world.leader(), len(world.invariants.addresses)
        self._phase("the master dies")
        world.kill(master, powered=True)
        self._until(
            lambda: "no other master" if world.leader() == master else world.disagreement(master),
            "there is no failover",
        )
        self.run_until(world.scheduler.now + _QUIET_PERIOD)
        if not world.failure and len(world.invariants.addresses) != epochs + 1:
            world.report_violation(
                f"double failover: {len(world.invariants.addresses) - epochs} for one crash: "
                f"{world.invariants.addresses}"
            )
        world.start(master)
        self._until(world.disagreement, "the old master does not become a replica")

    def _check_writes(self) -> None:
        """Check that no write that WAIT acknowledged is lost. In a calm run, check all acknowledged writes."""
        world, options = self.world, self.options
        data = world.redis_disks[world.leader()].data
        for writer in world.writers:
            lost = [key.decode() for key in writer.promised if key not in data]
            if lost:
                world.probe("lost what WAIT promised")
                if options["strict"] and options["keeps_data"] and not world.replica_unknown:
                    world.report_violation(f"loss: {len(lost)} writes that WAIT acknowledged, the first is {lost[0]}")
            lost = [key.decode() for key in writer.acknowledged if key not in data]
            if lost:
                world.probe("lost what was acknowledged")
                if options["enabled"] == swarm.CALM and not options["again"] and not world.forced:
                    world.report_violation(f"loss: {len(lost)} writes in planned failovers, the first is {lost[0]}")


SIMULATION = run.ProtocolSimulation(Run, swarm)
