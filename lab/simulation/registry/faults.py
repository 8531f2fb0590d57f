"""The registry's faults: long partitions, faults in the middle of a restore, and those of the ZooKeeper server."""

from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.paxos import faults
from lab.simulation.registry.curator import Curator
from lab.simulation.registry.world import World
from quorate.common.time_units import SECOND
from quorate.servers.kv.protocol import commands


class Nemesis(faults.Nemesis):
    """Injects the faults of the registry simulation."""

    def __init__(self, world: World, curator: Curator | None) -> None:
        super().__init__(world)
        self._servers = world.servers
        self._curator = curator
        self._at_stage: list[tuple[int, int]] = []
        """The faults that wait for the next piece of a restore."""
        world.on_chosen = self._chosen

    def _draw_server_cut(self, stream: RandomStream) -> list[int]:
        return [self._pick_member(stream), stream.between(0, 10 * SECOND), stream.between(0, 5)]

    def _server_cut(self, sid: int, duration: int, variant: int) -> None:
        """Partition a server from the other servers. Clients still reach it."""
        self._partition([sid], [other for other in self._servers if other != sid], 1, duration, variant)

    def _draw_staging(self, stream: RandomStream) -> list[int] | None:
        return [stream.between(0, 2 * SECOND), stream.between(0, 5)] if self._options["restores"] else None

    def _staging(self, duration: int, variant: int) -> None:
        """Disturb the leader or its neighbour as soon as the next piece of a restore is chosen."""
        self._at_stage.append((duration, variant))

    def _chosen(self, entry: bytes) -> None:
        if self._at_stage and any(command[0] == commands.STAGE for command in commands.batch_of(entry)):
            self._cluster.scheduler.after(0, self._disturb, *self._at_stage.pop())

    def _disturb(self, duration: int, variant: int) -> None:
        if self._active and (leader := self._cluster.leader()):
            sid = leader if variant < 3 else leader % len(self._servers) + 1
            self._cluster.probe("leader disturbed during a restore" if sid == leader else "follower disturbed")
            if variant % 3:
                (self._crash, self._power)[variant % 3 - 1](sid, duration)
            else:
                self._server_cut(sid, duration, variant)

    def _draw_ensemble_dies(self, stream: RandomStream) -> list[int] | None:
        return None if self._curator is None else self._draw_server_cut(stream)

    _draw_ensemble_cut = _draw_ensemble_dies

    def _ensemble_dies(self, sid: int, down: int, variant: int) -> None:
        if self._curator is not None:
            self._curator.kill_server(powered=bool(variant % 2))
            self._cluster.scheduler.after(down, self._curator.start_server)

    def _ensemble_cut(self, sid: int, duration: int, variant: int) -> None:
        """Partition a member or the Curator client from the ZooKeeper server, in one or both directions."""
        if self._curator is not None:
            one = self._cluster.machines[sid] if variant < 4 else self._curator.client_machine
            pairs = [(one, self._curator.server_machine), (self._curator.server_machine, one)]
            for source, target in (pairs, pairs[:1], pairs[1:])[variant % 3]:
                self._cut(source, target, duration)
