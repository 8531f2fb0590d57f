"""The TTL workload: instances stop and resume their heartbeats during faults. Both bounds of the expiry are checked.

Never too early: no node sees an expiry within the TTL of an acknowledged heartbeat, whatever fails.

Never too late: one second after the TTL, no consistent read shows the instance. This holds while at most one node is
faulty and the network is healthy. The second restarts when a consistent read at a healthy node fails or is slow,
because the ensemble then accepts no writes either.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from quorate.registry.catalog.ensemble import SYNC_AGE_MAX
from quorate.registry.catalog.records import CRITICAL, PASSING, Instance
from quorate.registry.registry import Registry
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND, RandomStream
from quorate.simulation.engine.world import World
from quorate.simulation.registry.nodes import RegistryNode

POLL_INTERVAL: Final = 100 * MILLISECOND
"""The interval between two polls of the nodes. A read that takes longer counts as slow."""


class ExpiringInstance:
    """An instance whose heartbeats sometimes stop for longer than its TTL."""

    def __init__(self, world: World, nodes: Sequence[RegistryNode], instance: Instance) -> None:
        self.active = True
        self._world = world
        self._nodes = nodes
        self._scheduler = world.scheduler
        self._stream = RandomStream(world.seed, f"mortal {instance.id}")
        self._instance = instance
        self._ttl: int = world.options["ttl"]
        self._promises: dict[int, int] = {}
        """The time until which the instance must stay, by the zxid of its record at the acknowledgement."""
        self._last = 0
        """The last time that a node started or completed a call of the instance."""
        self._learned: dict[int, int] = {}
        """For each node, the last time that it saw the record written or received a forwarded heartbeat."""
        self._fast_reads_since = 0
        """The time since which all reads at healthy nodes were fast."""
        self._pending_reads: set[int] = set()
        """The nodes that have not responded to the latest read."""

    def live(self) -> None:
        """Send a heartbeat. Schedule the next one soon, during the expiry, or long after it."""
        if self.active:
            stream = self._stream
            stream.choice(self._nodes).run_in_process(self._heartbeat)
            race = self._ttl + stream.log_uniform(15 * MILLISECOND, 300 * MILLISECOND)
            pause = stream.choice((stream.between(0, self._ttl // 2), race, self._ttl + 2 * SECOND))
            self._scheduler.after(pause, self.live)

    def _heartbeat(self, registry: Registry) -> None:
        key = self._instance.key
        sent = self._last = self._scheduler.now

        def done(problem: str) -> None:
            self._last = self._scheduler.now
            record = registry.catalog.instance(key)
            if not problem and record is not None:
                self._promises[record.modified] = max(self._promises.get(record.modified, 0), sent + self._ttl)

        if registry.catalog.instance(key) is None or self._stream.chance(0.2):
            registry.register(self._instance, done)
        else:
            registry.heartbeat(key, self._instance.checks[0].id, PASSING, "", done)

    def heartbeat_forwarded(self, node: int) -> None:
        """Record a heartbeat that arrives from another node. A partition or pause may have delayed it."""
        self._learned[node] = self._scheduler.now

    def changed(self, node: int, before: Instance | None, after: Instance | None) -> None:
        """Check that a change that a node sees is not an early expiry."""
        now = self._scheduler.now
        if _visible(after):
            self._learned[node] = now
        elif before is not None:
            early = max((until for zxid, until in self._promises.items() if zxid <= before.modified), default=0) - now
            if early > 0:
                self._world.report_violation(
                    f"health: node {node} sees {before.id} expire {early / SECOND:.3f} s too early"
                )

    def poll(self, network_at_fault: int) -> None:
        """Check that the expiry is not late. This is called every ``POLL_INTERVAL``."""
        nodes, now = self._nodes, self._scheduler.now
        since = self._last - SYNC_AGE_MAX
        healthy = [node for node in nodes if node.at_fault < since]
        expiry = max([self._last, *(self._learned.get(node.number, 0) for node in healthy)]) + self._ttl
        checkable = len(nodes) - len(healthy) <= 1 and network_at_fault < since
        if not checkable or any(node.number in self._pending_reads for node in healthy):
            self._fast_reads_since = now
        self._pending_reads = set()
        late = now - max(expiry, self._fast_reads_since)
        if checkable and now >= expiry and late < SECOND + POLL_INTERVAL:
            for node in healthy:
                self._pending_reads.add(node.number)
                node.run_in_process(partial(self._read, node, late, len(healthy) < len(nodes)))

    def _read(self, node: RegistryNode, late: int, faulty: bool, registry: Registry) -> None:
        world, last, pending_reads = self._world, (self._last, dict(self._learned)), self._pending_reads

        def fresh(seen: bool) -> None:
            if not seen:
                return
            pending_reads.discard(node.number)
            if late >= SECOND and last == (self._last, self._learned):
                world.probe("death judged while a node is at fault" if faulty else "death judged")
                if _visible(registry.catalog.instance(self._instance.key)):
                    world.report_violation(
                        f"lateness: node {node.number} shows {self._instance.id} {late / SECOND:.1f} s after its "
                        "time to live"
                    )

        registry.sync_read(fresh, quorum=True)


def _visible(instance: Instance | None) -> bool:
    return instance is not None and instance.health != CRITICAL
