"""The greeter's simulation. It supplies members, a client and a checker; the engine supplies the rest."""

from collections.abc import Mapping
from random import Random
from typing import Any

from tests.tools.integration.cli.greeter import Greeting

from lab.simulation.engine import nemesis, run, swarm
from lab.simulation.engine.cluster import Cluster
from lab.simulation.engine.disk.volumes import Volumes
from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.engine.result import Result
from quorate.common.environment import Connection
from quorate.common.time_units import MILLISECOND, SECOND

PORT = 70
BEAT = 100 * MILLISECOND


class Incarnation:
    def __init__(self, sid: int, env: SimulatedEnvironment) -> None:
        self.sid, self.env = sid, env

    def begin(self) -> None:
        self.env.listen(f"10.0.0.{self.sid}", PORT, Greeting)


class World(Cluster[Incarnation, Volumes]):
    member_ids = (1, 2, 3)

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace, BEAT)
        self.greeted: set[int] = set()
        for sid in self.member_ids:
            machine = self.machine(f"g{sid}", f"10.0.0.{sid}", f"machine {sid}")
            self.register_member(sid, machine, Volumes(machine, [], []))
            self.start(sid)
        self.client = self.client_machine(1).start(Random(seed))
        self.client.call_at(self.client.now() + BEAT, self.visit)

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> Incarnation:
        return Incarnation(sid, env)

    def leader(self) -> int:
        return 0

    def visit(self) -> None:
        for sid in self.member_ids:
            self.probe("visit")
            self.client.connect(f"10.0.0.{sid}", PORT, Visit(self, sid), SECOND)
        self.client.call_at(self.client.now() + BEAT, self.visit)


class Visit(Greeting):
    def __init__(self, world: World, sid: int) -> None:
        self.world, self.sid, self.response = world, sid, b""

    def connected(self, connection: Connection) -> None:
        connection.write(b"?")

    def received(self, data: bytes) -> None:
        self.response += data

    def closed(self, reason: str) -> None:
        if self.response == b"hello":
            self.world.greeted.add(self.sid)
        elif self.world.options["always"] or not b"hello".startswith(self.response):
            self.world.report_violation(f"a greeting is missing: member {self.sid} says {self.response!r}")


class Run(run.Run[World]):
    def execute(self) -> Result:
        world, faults = self.world, nemesis.Nemesis(self.world)
        faults.start()
        self.run_until(self.options["duration"])
        faults.stop(world.member_ids)
        world.greeted.clear()
        self.wait_until(lambda: len(world.greeted) == 3, 60 * SECOND, BEAT, lambda: "a member does not greet again")
        return self.result(faults.schedule, world.probes["visit"], ("g1", "g2", "g3", "c1"))


class Options:
    """With ``always``, the checker expects a greeting even during faults, which the greeter cannot guarantee."""

    FAULTS = ("crash", "power", "reset", "pause", "loss")

    def draw(self, seed: int) -> dict[str, Any]:
        world = {"delay": MILLISECOND, "split": 0.5, "batching": 0.0, "drift_ppm": 0, "duration": 2 * SECOND}
        return {**world, "faults": 20, "enabled": nemesis.enabled(seed, self.FAULTS), "schedule": None, "always": False}

    def complete(self, seed: int, changes: Mapping[str, object] | None) -> dict[str, Any]:
        return swarm.complete(self.draw, self.FAULTS, seed, changes)

    def smaller(self, options: Mapping[str, Any]) -> list[tuple[str, dict[str, Any]]]:
        return swarm.Reductions(options).found


SIMULATION = run.ProtocolSimulation(lambda seed, options, trace: Run(World(seed, options, trace), options), Options())
