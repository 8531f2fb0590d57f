"""The faults that outlast an agent's TTL, and those that hit the server that an agent uses."""

from collections.abc import Callable
from typing import Final

from lab.simulation.agents.world import Process, World
from lab.simulation.engine import nemesis
from lab.simulation.engine.network import ConnectionEnd
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.time_units import SECOND

_DURATION_MAX: Final = 25 * SECOND


class Nemesis(nemesis.Nemesis):
    """Injects the faults of the simulation of agents. ``leaving`` is called when an agent starts to leave."""

    def __init__(self, world: World, leaving: Callable[[int], None]) -> None:
        super().__init__(world)
        self._world = world
        self._leaving = leaving
        world.network.on_connection = self._delay

    def _draw_host_dies(self, stream: RandomStream) -> list[int]:
        """Choose a client, a duration, and a variant of the fault."""
        return [stream.choice(self._world.clients), stream.between(0, _DURATION_MAX), stream.between(0, 5)]

    _draw_host_cut = _draw_host_delayed = _draw_leave = _draw_host_dies

    def _host_dies(self, sid: int, down: int, variant: int) -> None:
        (self._crash, self._power, self._pause)[variant % 3](sid, down)

    def _host_cut(self, sid: int, duration: int, variant: int) -> None:
        """Partition a client from its server or from all servers, in one or both directions."""
        servers = list(self._world.servers) if variant % 2 else [self._server_of(sid)]
        one, other = (servers, [sid]) if variant // 2 == 0 else ([sid], servers)
        self._partition(one, other, variant // 2 == 2, duration, duration)

    def _host_delayed(self, sid: int, duration: int, variant: int) -> None:
        """Delay the requests from a client to its server. They arrive after the client has moved on."""
        world = self._world
        pair = world.machines[sid], world.machines[self._server_of(sid)]
        world.delayed_until[pair] = max(world.scheduler.now + duration // 2, world.delayed_until.get(pair, 0))
        for end in world.network.ends:
            self._delay(end.other, end)

    def _delay(self, sender: ConnectionEnd, receiver: ConnectionEnd) -> None:
        if self._active:
            receiver.delay_until(self._world.delayed_until.get((sender.machine, receiver.machine), 0))

    def _leave(self, sid: int, down: int, variant: int) -> None:
        """Stop a client as SIGTERM does. Sometimes it starts again at once."""
        world, process = self._world, self._world.process(sid)
        if process is None:
            return

        def left(process: Process) -> None:
            if world.incarnations.get(sid) is process:
                world.kill(sid, powered=True, reason="has left")
                world.scheduler.after(down if variant % 2 else 0, world.start, sid)

        def leave(process: Process) -> None:
            process.serving = False
            self._leaving(sid)
            process.agent.stop(True, lambda: world.scheduler.after(0, left, process))

        world.enter(sid, leave, process)

    def _draw_outage(self, stream: RandomStream) -> list[int]:
        return [stream.between(0, _DURATION_MAX), stream.between(0, 2)]

    def _outage(self, down: int, variant: int) -> None:
        for sid in self._world.servers:
            self._host_dies(sid, down, variant)

    def _draw_server_dies(self, stream: RandomStream) -> list[int]:
        client, duration, variant = self._draw_host_dies(stream)
        return [self._server_of(client), duration, variant]

    _draw_server_hangs = _draw_server_cut = _draw_server_dies

    def _server_dies(self, sid: int, down: int, variant: int) -> None:
        self._host_dies(sid, down, variant % 2)

    def _server_hangs(self, sid: int, duration: int, variant: int) -> None:
        """Pause a server. It handles the requests that have reached it long after their agents have moved on."""
        self._pause(sid, duration)

    def _server_cut(self, sid: int, duration: int, variant: int) -> None:
        """Partition a server from the other servers. Agents still reach it."""
        self._partition([sid], [other for other in self._world.servers if other != sid], 1, duration, variant)

    def _server_of(self, client: int) -> int:
        world, process = self._world, self._world.process(client)
        current = None if process is None else process.agent.link.pool.current
        host = "" if current is None else current.address.partition(":")[0]
        return next((sid for sid in world.servers if world.machines[sid].address == host), world.servers[0])
