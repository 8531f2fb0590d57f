"""The scheduled faults of coordinators, servers and the decision log. The models set the faults that are rates."""

import math
from collections.abc import Callable
from functools import partial, partialmethod
from typing import Any, cast

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.nemesis import BaseNemesis
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.transactions.kafka_cluster import BROKERS, SimKafka
from lab.simulation.transactions.options import KAFKA_FAULTS
from lab.simulation.transactions.processes import CoordinatorProcess
from lab.simulation.transactions.servers import SimDatabase
from lab.simulation.transactions.store import SimStore
from lab.simulation.transactions.world import SPACE, World
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.transactions.kv_log import KvLog
from quorate.transactions.protocol.flow import Done, Failed, Flow, sleep
from quorate.transactions.protocol.participant import Listed
from quorate.transactions.protocol.recovery import sweep
from quorate.transactions.protocol.timings import ENROLLMENT_EXTENSION

_PROCESSES_MAX = 20
_WRONG_SWEEP_SECONDS = 0.5


class Nemesis(BaseNemesis):
    """Injects the faults of the two-phase commit simulation."""

    typical_kinds = 2

    def __init__(self, world: World, processes: list[CoordinatorProcess], start_process: Callable[[], None]) -> None:
        super().__init__(world)
        self._world = world
        self._processes = processes
        self._start_process = start_process
        self._lagging: list[SimDatabase] = []
        self._wrong_logs = 0
        """The number of processes that were started on a wrong decision log."""

    def stop(self) -> None:
        """Stop injecting faults, and bring all servers up."""
        self._active = False
        self._restore_store()
        self._world.store.loss_rate = self._world.store.late_errors = 0.0
        for server in self._world.servers:
            server.resets = server.slow = server.late_errors = 0.0
            server.up = True
            server.resume()
        if self._world.kafka is not None:
            self._cluster.heal()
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

    def _draw_failover(self, stream: RandomStream) -> list[int]:
        return [*self._draw_crash(stream), stream.log_uniform(MILLISECOND, 3 * SECOND)]

    def _failover(self, number: int, down: int, lag: int) -> None:
        """Cut a server's asynchronous replica off, and promote it after ``lag``."""
        server = self._world.servers[number % len(self._world.servers)]
        if server.up and server not in self._lagging:
            self._lagging.append(server)
            self._world.scheduler.after(lag, self._promote, server, server.replica(), down)

    def _promote(self, server: SimDatabase, replica: dict[str, Any], down: int) -> None:
        self._lagging.remove(server)
        if self._active:
            self._world.fail_over(server, replica)
            if server.log is not None and down % 2:
                # The programs share a zone with their database.
                for process in self._processes:
                    if not process.is_second_service:
                        process.die("with the log's database")
            self._world.scheduler.after(down, server.restart)

    def _draw_store_away(self, stream: RandomStream) -> list[int]:
        return [stream.log_uniform(10 * MILLISECOND, 5 * SECOND)]

    def _store_away(self, duration: int) -> None:
        self._world.store.unavailable = True
        self._world.scheduler.after(duration, self._restore_store)

    def _restore_store(self) -> None:
        self._world.store.unavailable = False

    # ---- A host with the wrong decision log

    def _draw_empty_log(self, stream: RandomStream) -> list[int]:
        return [stream.between(1, 10)]

    _draw_old_log = _draw_empty_log

    def _empty_log(self, sweeps: int) -> None:
        self._recover_with(self._new_store(), 0.0, sweeps)

    def _old_log(self, sweeps: int) -> None:
        """Copy the log, and use the copy later. It is only asked about transactions that it must not know."""
        world, copy = self._world, self._new_store()
        copy.items, copy.revision = dict(world.store.items), world.store.revision
        age = ENROLLMENT_EXTENSION / SECOND + max(process.skew for process in self._processes) + 0.001
        world.scheduler.after(round(age * SECOND), self._recover_with, copy, world.seconds() + age, sweeps)

    def _new_store(self) -> SimStore:
        world = self._world
        return SimStore(world.scheduler, RandomStream(world.seed, f"log {world.scheduler.now}"), world.options["delay"])

    def _recover_with(self, store: SimStore, since: float, sweeps: int) -> None:
        """Start a process that recovers the transactions that began after ``since`` with the log in ``store``."""
        self._wrong_logs += 1
        process = CoordinatorProcess(self._world, 100 * _PROCESSES_MAX + self._wrong_logs)
        databases = {server.name: process.participants[server.name] for server in self._world.servers}
        for database in databases.values():
            database.recover = partial(_begun_since, since, database.recover)

        def work() -> Flow[None]:
            log = KvLog(cast(Any, store), SPACE)
            for _ in range(sweeps):
                if self._active:
                    report = yield from sweep(databases, log, SPACE, process.name, keep=math.inf)
                    self._world.probes["orphaned"] += len(report.orphaned)
                    yield from sleep(_WRONG_SWEEP_SECONDS)

        process.executor.start(work(), _raise_failure)

    # ---- Kafka

    @property
    def _cluster(self) -> SimKafka:
        assert self._world.kafka is not None
        return self._world.kafka.cluster

    def _inject(self, kind: str, arguments: list[Any]) -> None:
        if self._world.kafka is not None or kind not in KAFKA_FAULTS:
            super()._inject(kind, arguments)

    def _draw_number(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1 << 20)]

    def _draw_broker(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, len(BROKERS) - 1), stream.log_uniform(50 * MILLISECOND, 10 * SECOND)]

    _draw_leader_change = _draw_terminate = _draw_early_timeout = _draw_expire = _draw_rebalance = _draw_number
    _draw_deposed = _draw_silent_broker = _draw_broker

    def _leader_change(self, seed: int) -> None:
        self._cluster.move_leaders(seed)

    def _deposed(self, broker: int, duration: int) -> None:
        self._cluster.depose(broker, duration)

    def _silent_broker(self, broker: int, duration: int) -> None:
        self._cluster.freeze(broker, duration)

    def _some_ids(self, seed: int) -> list[str]:
        stream = RandomStream(seed, "ids")
        return [name for name in self._cluster.transactions if stream.chance(0.5)]

    def _terminate(self, seed: int) -> None:
        for name in self._some_ids(seed):
            self._cluster.terminate(name)
        self._cluster.terminations = seed % 4

    def _early_timeout(self, number: int) -> None:
        self._cluster.early_timeouts = 1 + number % 8

    def _expire(self, seed: int) -> None:
        for name in self._some_ids(seed):
            self._cluster.expire(name)

    def _draw_retention(self, stream: RandomStream) -> list[int]:
        return []

    def _retention(self) -> None:
        self._cluster.delete_records()

    def _rebalance(self, shift: int) -> None:
        self._cluster.group.rebalance(shift)


def _begun_since(since: float, recover: Callable[[], Flow[Listed]]) -> Flow[Listed]:
    return [one for one in (yield from recover()) if one.branch is not None and one.branch.gtid.began >= since]


def _raise_failure(result: Done[Any] | Failed) -> None:
    if isinstance(result, Failed):
        raise result.error
