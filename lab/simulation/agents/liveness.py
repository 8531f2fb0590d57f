"""Checks both bounds of each agent's ``serfHealth``.

Never too early: a node does not fail within the TTL of an acknowledged heartbeat, whatever else fails. It also does not
fail while its agent reaches two healthy servers. A server's agent uses only its own, which must reach the leader.

Never too late: one second after the TTL, the node of a silent agent has failed on all servers. This holds once the
servers have *settled*: at most one is down, and nothing else has happened to them for a while.
"""

from collections.abc import Mapping
from itertools import permutations
from typing import Any, Final

from lab.simulation.agents.world import Process, World
from quorate.common.time_units import SECOND
from quorate.servers.consul.rpc.agent_membership import is_alive
from quorate.servers.consul.timings import SERF_TTL
from quorate.servers.registry.state.records import Node

_TTL: Final = SERF_TTL
_SETTLING: Final = 12 * SECOND
"""The servers have elected a leader and reconnected within this time."""


class Liveness:
    """The checker. ``poll`` must be called several times per second.

    Attributes:
        failed_at: By host, the last time that any server first saw its node fail or disappear.
    """

    def __init__(self, world: World) -> None:
        self.failed_at = dict.fromkeys(world.member_ids, -1)
        self._settled_at = 0
        """The time at which the servers have settled, or will if nothing else happens."""
        self._world = world
        self._promised = dict.fromkeys(world.member_ids, 0)
        """By host, the end of the TTL of its last acknowledged heartbeat."""
        self._newest = dict.fromkeys(world.member_ids, 0)
        """By host, the highest index of its node's record that any server has seen."""
        self._removed: set[int] = set()
        """The creation indexes of the removed records."""
        self._running: list[Process | None] = []
        self._disturbed_at = {(sid, spare): 0 for sid in world.member_ids for spare in world.servers if spare != sid}
        """For a host and a server, the last time of a fault among that host and the two other servers."""

    def started(self, process: Process) -> None:
        """Follow the agent's heartbeats, and the catalog of a server."""
        pool = process.agent.link.pool
        production = pool.accepted

        def accepted(response: Mapping[str, Any], sent_at: int) -> None:
            until = self._world.scheduler.now - (process.env.now() - sent_at) + _TTL
            self._promised[process.sid] = max(self._promised[process.sid], until)
            production(response, sent_at)

        pool.accepted = accepted
        if process.is_server:
            process.registry.catalog.node_listeners.append(self._node_changed)

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        world, now = self._world, self._world.scheduler.now
        sid = world.sid_of.get(name)
        if sid is None:
            return
        # A catalog derives a record without an index for a node that it knows only from its services.
        before, after = (one if one is not None and one.created else None for one in (before, after))
        if before and before.created not in self._removed and (after is None or after.created != before.created):
            self._removed.add(before.created)
            self.failed_at[sid] = now
        if after is None or after.modified <= self._newest[sid]:
            return
        self._newest[sid] = after.modified
        if is_alive(after) or (before is not None and not is_alive(before)):
            return
        self.failed_at[sid] = now
        world.probe("node failed")
        disturbed_at = min(when for (host, _), when in self._disturbed_at.items() if host == sid)
        if now < self._promised[sid]:
            world.report_violation(f"health: {name} fails {(self._promised[sid] - now) / SECOND:.3f} s too early")
        elif now - disturbed_at > _TTL + _SETTLING:
            world.report_violation(f"failover: {name} fails, although its agent reaches two healthy servers")

    def poll(self) -> None:
        """Record the current faults, and check that no failure is late."""
        world, now = self._world, self._world.scheduler.now
        for sid, spare in self._disturbed_at:
            if self._disturbed({sid, *world.servers} - {spare}) or self._cut_from_leader(sid):
                self._disturbed_at[sid, spare] = now
        running = [world.process(sid) for sid in world.servers]
        up = {process.sid for process in running if process is not None}
        if running != self._running or len(up) < 2 or self._disturbed(up):
            self._running, self._settled_at = running, now + _SETTLING
        for name in world.sid_of:
            late = now - max(world.heard_at.get(name, 0), self._settled_at) - _TTL
            if late > SECOND:
                world.probe("silent agent judged")
                if any(is_alive(registry.catalog.nodes().get(name)) for registry in world.registries().values()):
                    world.report_violation(f"lateness: {name} is alive {late / SECOND:.1f} s after its TTL")

    def _cut_from_leader(self, sid: int) -> bool:
        world = self._world
        if sid not in world.servers or not (leader := world.leader()):
            return False
        return any(
            world.network.is_blocked(*pair) for pair in permutations([world.machines[sid], world.machines[leader]])
        )

    def _disturbed(self, sids: set[int]) -> bool:
        """Return whether there is a fault on or between these hosts, or one has just started."""
        world, now = self._world, self._world.scheduler.now
        network, machines = world.network, world.machines
        for sid in sids:
            process = world.process(sid)
            if process is None or now - process.started_at < SECOND or now < machines[sid].paused_until:
                return True
            if world.disks[sid].disks[0].slowdown > 1:
                return True
        if network.conditions.loss or network.conditions.slowdown > 1:
            return True
        pairs = permutations([machines[sid] for sid in sids], 2)
        return any(network.is_blocked(*pair) or now < world.delayed_until.get(pair, 0) for pair in pairs)
