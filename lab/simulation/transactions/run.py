"""One run of two-phase commit: a phase with faults, a phase in which recovery must finish everything, and the checks.

Every transaction must be committed everywhere or nowhere, as reported to its application, and nothing may be left.
"""

from typing import Any

from lab.simulation.engine import run
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.result import Result
from lab.simulation.transactions import options as swarm
from lab.simulation.transactions.faults import Nemesis
from lab.simulation.transactions.kafka_cluster import NAME as KAFKA
from lab.simulation.transactions.processes import CoordinatorProcess
from lab.simulation.transactions.store import NAME as LOG
from lab.simulation.transactions.world import World
from quorate.common.time_units import SECOND
from quorate.transactions.protocol.flow import Done, Failed

EVENTS_MAX = 150_000
_RECOVERY_TIMEOUT = 300 * SECOND


class Run(run.Run[World]):
    """One run of the two-phase commit simulation."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        self.processes: list[CoordinatorProcess] = []
        self.nemesis = Nemesis(self.world, self.processes, self._start_process)
        self._clean = False

    def execute(self) -> Result:
        world = self.world
        servers = [*[server.name for server in world.servers], *([] if world.kafka is None else [KAFKA]), LOG]
        for name in servers:
            world.trace.show(0, kinds.START, name, "", "", 0)
        for _ in range(self.options["processes"]):
            self._start_process()
        self.nemesis.start()
        self.run_until(self.options["duration"], EVENTS_MAX)
        if not world.failure:
            self._recover()
        if not world.failure:
            world.check_final_state()
        if world.kafka is not None and not world.failure:
            world.kafka.check_final_state(world.reported, len(self.processes), world.store.failures + world.overdue)
        world.commits = sum(world.outcomes.values())
        if world.log_tables is not None:
            world.log_tables.close()
        lanes = [*[process.name for process in self.processes], *servers]
        return self.result(self.nemesis.schedule, len(world.wrote), lanes)

    def _start_process(self) -> None:
        process = CoordinatorProcess(self.world, len(self.processes))
        self.processes.append(process)
        self.world.trace.note(self.world.scheduler.now, kinds.START, process.name)
        process.start(self.options["strands"], self.options["transactions"], self.options["duration"])

    def _recover(self) -> None:
        """End the faults, let paused processes finish, and sweep from a new process until nothing is left."""
        world = self.world
        healed = world.scheduler.now
        world.trace.note(healed, kinds.PHASE, "", text="faults end")
        self.nemesis.stop()
        fresh = CoordinatorProcess(world, len(self.processes))
        self.processes.append(fresh)
        world.trace.show(healed, kinds.START, fresh.name, "", "", 0)
        limit = healed + _RECOVERY_TIMEOUT
        while not self._clean and not world.failure:
            if world.scheduler.now > limit:
                left = [f"{server.name}: {', '.join(server.left())}" for server in world.servers if server.left()]
                left += world.unfinished() + self._left_in_kafka()
                left += [f"{process.name} is still working" for process in self.processes if self._is_working(process)]
                last = fresh.reports[-1].__dict__ if fresh.reports else "no sweep"
                world.report_violation(f"liveness: recovery does not finish: {'; '.join(left)}; {last}")
                return
            fresh.executor.start(fresh.sweep(), self._swept)
            self.run_until(world.scheduler.now + 2 * SECOND, EVENTS_MAX)
        self.recovery = world.scheduler.now - healed

    def _is_working(self, process: CoordinatorProcess) -> bool:
        return process.executor.alive and process.running > 0

    def _left_in_kafka(self) -> list[str]:
        return [] if self.world.kafka is None else self.world.kafka.left()

    def _swept(self, result: Done[Any] | Failed) -> None:
        if isinstance(result, Failed):
            return
        report = result.value
        world = self.world
        working = any(self._is_working(process) for process in self.processes[:-1])
        unknown = [gtid for gtid, _ in report.unknown if not world.is_unknown(gtid)]
        clean = not (report.in_doubt or report.unreachable or unknown or self._left_in_kafka())
        # Late writes to the store must be swept too.
        self._clean = clean and not world.unfinished() and not working and not world.store.pending_writes


SIMULATION = run.ProtocolSimulation(Run, swarm)
