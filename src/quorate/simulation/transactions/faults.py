"""The scheduled faults of coordinators, databases and the decision log. ``world`` sets the faults that are rates."""

from collections.abc import Callable
from functools import partialmethod

from quorate.simulation.engine import trace as kinds
from quorate.simulation.engine.nemesis import BaseNemesis
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.transactions.processes import CoordinatorProcess
from quorate.simulation.transactions.world import World

_PROCESSES_MAX = 20


class Nemesis(BaseNemesis):
    """Injects the faults of the two-phase commit simulation."""

    typical_kinds = 2

    def __init__(self, world: World, processes: list[CoordinatorProcess], start_process: Callable[[], None]) -> None:
        super().__init__(world)
        self._world = world
        self._processes = processes
        self._start_process = start_process

    def stop(self) -> None:
        """Stop injecting faults, and bring all servers up."""
        self._active = False
        self._restore_store()
        self._world.store.loss_rate = 0.0
        for server in self._world.servers:
            server.resets = server.slow = 0.0
            server.up = True
            server.resume()
        for process in self._processes:
            process.armed = None

    def _draw_armed(self, longest: int, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1000), stream.between(1, 60), stream.log_uniform(50 * MILLISECOND, longest)]

    def _arm(self, fault: str, number: int, points: int, duration: int) -> None:
        """Arm a fault that fires after ``points`` protocol points. If the coordinator is dead, replace it instead."""
        process = self._processes[number % len(self._processes)]
        if process.executor.alive:
            process.armed = [points, fault, duration]
        elif len(self._processes) < _PROCESSES_MAX:
            self._start_process()

    _draw_die = _draw_sleep = partialmethod(_draw_armed, 10 * SECOND)
    _draw_silent = partialmethod(_draw_armed, 100 * SECOND)
    _die = partialmethod(_arm, "die")
    _sleep = partialmethod(_arm, "sleep")
    _silent = partialmethod(_arm, "silent")

    def _draw_by_hand(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1000), stream.between(0, 1)]

    def _by_hand(self, number: int, committed: int) -> None:
        world = self._world
        world.end_manually(world.servers[number % len(world.servers)], number, bool(committed))

    def _draw_crash(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1000), stream.log_uniform(MILLISECOND, 5 * SECOND)]

    def _crash(self, number: int, down: int) -> None:
        world = self._world
        server = world.servers[number % len(world.servers)]
        if server.up:
            world.trace.note(world.scheduler.now, kinds.CRASH, server.name)
            server.crash()
            world.scheduler.after(down, server.restart)

    def _draw_store_away(self, stream: RandomStream) -> list[int]:
        return [stream.log_uniform(10 * MILLISECOND, 5 * SECOND)]

    def _store_away(self, duration: int) -> None:
        self._world.store.unavailable = True
        self._world.scheduler.after(duration, self._restore_store)

    def _restore_store(self) -> None:
        self._world.store.unavailable = False
