"""One run of the outbox: a phase with faults, and then a recovery without an operator.

No event is deleted before Kafka has it, the first copies of a key's events are in order, and the table becomes empty.
If all faults are local, the events of the topic that they spare wait only briefly.
"""

from typing import Any, Final

from lab.simulation.engine import run, trace
from lab.simulation.engine.result import Result
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.outbox import options as swarm
from lab.simulation.outbox.relay import Relay
from lab.simulation.outbox.world import World
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.outbox.core.lanes import Limits

_TOPICS: Final = ("order", "payment")
_SPARED: Final = ("spared", "0")
_SPARED_WAIT_MAX: Final = 3 * SECOND
_FAULT_MAX: Final = 15 * SECOND
_RECOVERY_MAX: Final = 120 * SECOND
_BURST: Final = 300


class Run(run.Run[World]):
    """One run of the simulation of the outbox."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(World(seed, options, keep_trace), options)
        self._limits = Limits(options["batch_events"], options["children"])
        self.relays = [Relay(self.world, f"relay{number}", self._limits) for number in range(options["relays"])]
        self._load = RandomStream(seed, "load")

    def execute(self) -> Result:
        world, database = self.world, self.world.database
        schedule = self._draw_faults() if self.options["schedule"] is None else self.options["schedule"]
        for start, *fault in schedule:
            world.scheduler.at(start, self._inject, *fault)
        self._write()
        self.run_until(healed := max([self.options["duration"], *(start + length for start, *_, length in schedule)]))
        self.wait_until(
            lambda: not (database.rows or database.transactions),
            _RECOVERY_MAX,
            100 * MILLISECOND,
            lambda: f"{len(database.rows)} events are still in the outbox",
        )
        self.recovery = world.scheduler.now - healed
        waited = world.longest_wait[_SPARED]
        if waited > _SPARED_WAIT_MAX and all(kind in swarm.LOCAL_FAULTS for _, kind, *_ in schedule):
            world.report_violation(f"isolation: an event of a healthy topic has waited for {waited / SECOND:.1f} s")
        return self.result(schedule, len(world.committed_at), ["database", *(one.name for one in self.relays), "kafka"])

    def _key(self, number: int) -> tuple[str, str]:
        return _TOPICS[number % len(_TOPICS)], str(number // len(_TOPICS) % self.options["keys"])

    def _write(self) -> None:
        load, scheduler = self._load, self.world.scheduler
        keys = [_SPARED if load.chance(0.2) else self._key(load.between(0, 999)) for _ in range(load.between(1, 3))]
        self.world.add(keys, load.log_uniform(MILLISECOND, SECOND), commit=load.chance(0.9))
        if (following := scheduler.now + load.around(self.options["think"])) < self.options["duration"]:
            scheduler.at(following, self._write)

    def _draw_faults(self) -> list[list[Any]]:
        """Return the start, the kind, a number that selects the target, and the duration of each fault."""
        stream, options = RandomStream(self.world.seed, "faults"), self.options
        return sorted(
            [
                stream.between(0, options["duration"]),
                stream.choice(options["enabled"]),
                stream.between(0, 999),
                stream.log_uniform(100 * MILLISECOND, _FAULT_MAX),
            ]
            for _ in range(options["faults"] if options["enabled"] else 0)
        )

    def _inject(self, kind: str, target: int, duration: int) -> None:
        world, key, index = self.world, self._key(target), target % len(self.relays)
        relay = self.relays[index]
        world.trace.note(world.scheduler.now, trace.FAULT, "", text=f"{kind} ({'/'.join(key)}, {relay.name})")
        match kind:
            case "burst":
                world.add([key] * _BURST)
            case "long-transaction":
                world.add([key], duration)
            case "crash":
                relay.alive = False
                world.scheduler.after(duration, self._restart, index)
            case "pause":
                relay.paused_until = world.scheduler.now + duration
            case "failover":
                # A pooler hides it, but the server is another one. A restore in place ends the connections.
                world.database.reuse_numbers(new_source=(hidden := target % 2 == 0))
                for one in self.relays:
                    one.disconnected |= not hidden
            case _:
                subject = {"topic": key[0], "key": key, "relay": relay.name}.get(kind.partition("-")[2])
                world.faults[kind, subject] += 1
                world.scheduler.after(duration, world.faults.subtract, [(kind, subject)])

    def _restart(self, index: int) -> None:
        if not self.relays[index].alive:
            self.relays[index] = Relay(self.world, self.relays[index].name, self._limits)


SIMULATION = run.ProtocolSimulation(Run, swarm)
