"""One run of two-phase commit in the store: a phase with faults, a recovery phase, and the final checks.

The history must be strictly serializable, the members must be equal, and no transaction may stay prepared.
"""

from typing import Any

from lab.checkers import list_append
from lab.checkers.history import History
from lab.simulation.engine.run import ProtocolSimulation
from lab.simulation.intents import options as swarm
from lab.simulation.intents.processes import ApplicationProcess
from lab.simulation.paxos.run import Run as PaxosRun
from lab.simulation.paxos.world import World
from quorate.common.time_units import SECOND
from quorate.transactions.protocol.flow import Done, Failed

_SWEEPS = 20
_RESPAWN_INTERVAL = 300_000_000
"""The interval at which a dead process is replaced, in nanoseconds."""


class ApplicationProcesses:
    """The processes of a run. They replace ``paxos.clients.KvClients``."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._active = False
        self.history = History(lambda: world.scheduler.now, model="list-append")
        self.all: list[ApplicationProcess] = []

    def _new(self) -> ApplicationProcess:
        process = ApplicationProcess(self._world, self.history, len(self.all) + 1)
        self.all.append(process)
        return process

    def start(self) -> None:
        self._active = True
        for _ in range(self._world.options["processes"]):
            process = self._new()
            process.start()
            process.start_sweeping()
        self._world.scheduler.after(_RESPAWN_INTERVAL, self._respawn)

    def _respawn(self) -> None:
        """Replace a dead process, until enough operations have been run."""
        living = [process for process in self.all if process.executor.alive]
        enough = len(self.history.operations) > self._world.options["requests"] * self._world.options["processes"]
        if self._active and enough:
            self.quiesce()
        elif self._active and len(living) < self._world.options["processes"]:
            process = self._new()
            process.start()
            process.start_sweeping()
        self._world.scheduler.after(_RESPAWN_INTERVAL, self._respawn)

    def quiesce(self) -> None:
        self._active = False
        for process in self.all:
            process.active = False

    def resume(self) -> None:
        """Stop injecting process faults, and start one process that works until ``quiesce``.

        The other processes finish their current work.
        """
        self._active = False
        for process in self.all:
            process.armed = None
        self._world.options = {**self._world.options, "die_rate": 0.0, "sleep_rate": 0.0, "late_rate": 0.0}
        process = self._new()
        process.start()

    @property
    def idle(self) -> bool:
        return not any(process.working and process.executor.alive for process in self.all)

    @property
    def writes(self) -> int:
        return sum(process.acknowledged for process in self.all)


class Run(PaxosRun):
    """One run of the simulation of intents."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, {**options, "clients": 1}, keep_trace)
        self.processes = self.clients = ApplicationProcesses(self.world)  # type: ignore[assignment]  # same interface
        self._clean = False
        self._final_read_done = False

    def _recover(self) -> None:
        super()._recover()
        world = self.world
        if world.failure:
            return
        everyone = tuple(sorted(world.started))
        last = self.processes._new()
        for _ in range(_SWEEPS):
            last.executor.start(last.sweep(), self._swept)
            self.run_until(world.scheduler.now + 2 * SECOND)
            if self._clean or world.failure:
                break
        if not self._clean:
            report = vars(last.reports[-1]) if last.reports else "no sweep"
            world.report_violation(f"liveness: recovery does not finish: {', '.join(self._prepared())}; {report}")
        last.executor.start(last.read_all(), self._on_final_read)
        self._until(lambda: self._final_read_done, "the final read does not finish", everyone)
        self._until(lambda: world.converged(everyone), "the members do not converge", everyone)
        if not world.failure:
            world.compare_states(everyone)

    def _prepared(self) -> list[str]:
        """Return the ids of the prepared transactions."""
        world = self.world
        service = world.service(world.leader())
        return [] if service is None else [repr(id_) for id_ in service.machine.locks.intents]

    def _swept(self, result: Done[Any] | Failed) -> None:
        """Record whether a sweep left nothing to do. A failed sweep is repeated."""
        if isinstance(result, Done):
            report = result.value
            self._clean = not (report.in_doubt or report.unreachable or report.unknown or self._prepared())

    def _on_final_read(self, result: Done[Any] | Failed) -> None:
        if isinstance(result, Failed):
            self.world.report_violation(f"liveness: the final read fails: {result.error}")
        self._final_read_done = True

    def _check_history(self) -> None:
        for violation in list_append.check(self.clients.history):
            self.world.report_violation(f"history: {violation}")


SIMULATION = ProtocolSimulation(Run, swarm)
