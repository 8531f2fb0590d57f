"""The registry's faults: a node dies, or is partitioned. The ensemble's faults are inherited."""

from collections.abc import Sequence

from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.registry.nodes import RegistryNode
from quorate.simulation.zookeeper import faults
from quorate.simulation.zookeeper.world import World


class Nemesis(faults.Nemesis):
    """Injects the faults of the registry simulation."""

    def __init__(self, world: World, nodes: Sequence[RegistryNode]) -> None:
        super().__init__(world)
        self._nodes = nodes

    def _draw_node_dies(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, 1 << 20), stream.log_uniform(10 * MILLISECOND, 20 * SECOND)]

    def _node_dies(self, which: int, down: int) -> None:
        node = self._nodes[which % len(self._nodes)]
        node.kill()
        self._world.scheduler.after(down, node.start)

    def _draw_node_cut(self, stream: RandomStream) -> list[int]:
        return [*self._draw_node_dies(stream), stream.between(0, 2), stream.between(0, 1)]

    def _node_cut(self, which: int, duration: int, direction: int, ensemble: int) -> None:
        """Partition a node from the other nodes, and perhaps from the ensemble, in one or both directions.

        Clients can still reach it.
        """
        node = self._nodes[which % len(self._nodes)]
        node.at_fault = max(node.at_fault, self._world.scheduler.now + duration)
        others = [other.machine for other in self._nodes if other is not node]
        for machine in [*others, *(self._world.machines.values() if ensemble else ())]:
            pairs = [(node.machine, machine), (machine, node.machine)]
            for source, target in pairs if direction == 2 else pairs[direction : direction + 1]:
                self._cut(source, target, duration)
