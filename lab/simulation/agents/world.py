"""Three servers and some client agents. Each is a member of the world, so all member faults apply to it.

As in ``quorate consul agent -server``, a server is one process with a store member, a registry member and an agent.
The list of servers is fixed, and each protocol has its own port.
"""

import json
from typing import Any, Final
from uuid import UUID

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.disk.volumes import SuperblockVolumes
from lab.simulation.engine.machine import Machine, SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.trace_format import http_formatters
from lab.simulation.registry import world as servers
from lab.simulation.registry.world import HTTP_PORT
from quorate.common.net.http.message import Pending, Request, Response
from quorate.common.net.http.server import HttpServer
from quorate.common.time_units import SECOND
from quorate.servers.consul.agent.agent import LocalAgent
from quorate.servers.consul.agent.journal import FOLDER, Journal
from quorate.servers.consul.config import AgentConfig
from quorate.servers.consul.rpc.protocol import HEARTBEAT, PREFIX

_FIRST_CLIENT: Final = 11
_KEEPALIVE: Final = 90 * SECOND
"""TCP keepalive closes a silent connection to a machine that has lost power after this time."""


class Process(servers.MemberProcess):
    """One process of an agent. Only a server has ``host``, ``registry`` and ``api``."""

    world: World
    agent: LocalAgent

    def __init__(self, world: World, sid: int, env: SimulatedEnvironment) -> None:
        super().__init__(world, sid, env)
        self.is_server = sid in world.servers
        self.started_at = world.scheduler.now

    def begin(self) -> None:
        world, env, sid = self.world, self.env, self.sid
        if self.is_server:
            self.start_server()
            env.listen("", HTTP_PORT, HttpServer(env, self._serve_agent).accept)
        seeds = world.servers[: 1 + sid % len(world.servers)]
        config = AgentConfig(
            world.machines[sid].name,
            str(UUID(int=sid)),
            advertise_addr=world.machines[sid].address,
            server=self.is_server,
            retry_join=tuple((world.machines[seed].address, HTTP_PORT) for seed in seeds),
        )
        journal = Journal(env, world.disks[sid].disks[-1], self._stop)
        self.agent = LocalAgent(
            env, config, ([], []), journal, lambda *_: env, None, {}, env, lambda status: self._stop(f"exit {status}")
        )
        for observer in world.observers:
            observer.started(self)
        self.agent.start(self._serve_agent if self.is_server else None)
        self.serving = True

    def route(self, request: Request) -> Response | Pending:
        return self.agent.route(request)

    def _serve_agent(self, request: Request) -> Response | Pending:
        if request.path == HEARTBEAT:
            self.world.heard_at[json.loads(request.body)["member"][0]] = self.world.scheduler.now
        api = self.api
        return api.agents.route(request) if request.path.startswith(PREFIX) else api.router(request)

    def _stop(self, reason: str) -> None:
        self.world.stopped(self, reason)


class World(servers.World):
    """The machines of a run.

    Attributes:
        heard_at: By node, the last time that any server received a heartbeat.
        delayed_until: By client and server, the time until which requests between them are delayed.
    """

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace)
        self.network.formatters[HTTP_PORT] = http_formatters
        self.clients = tuple(range(_FIRST_CLIENT, _FIRST_CLIENT + options["agents"]))
        self.started.update(self.clients)
        self.heard_at: dict[str, int] = {}
        self.delayed_until: dict[tuple[Machine, Machine], int] = {}
        for sid in self.clients:
            machine = self.machine(f"a{sid}", f"10.0.0.{sid}", f"machine {sid}")
            stream = RandomStream(seed, f"watermark {sid}")
            self.register_member(sid, machine, SuperblockVolumes(machine, [], [], self.scheduler, stream))
        for sid in self.member_ids:
            self._add_agent_disk(sid)
        self.sid_of = {self.machines[sid].name: sid for sid in self.member_ids}

    def _add_agent_disk(self, sid: int) -> None:
        seed, others = self.seed, self.disks[sid]
        files = VirtualFiles(RandomStream(seed, f"files {sid} agent"))
        disk = VirtualDisk(self.scheduler, RandomStream(seed, f"disk {sid} agent"), files, self.options["disk_latency"])
        disk.make_folder(FOLDER)
        stream = RandomStream(seed, f"watermark {sid}")
        self.disks[sid] = SuperblockVolumes(
            self.machines[sid], [*others.files, files], [*others.disks, disk], self.scheduler, stream
        )

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> Process:
        return Process(self, sid, env)

    def process(self, sid: int) -> Process | None:
        found = super().process(sid)
        return found if isinstance(found, Process) else None

    def kill(self, sid: int, powered: bool, reason: str = "killed") -> None:
        for end in self.network.ends if not powered else ():
            if end.other.machine is self.machines[sid]:
                self.scheduler.after(_KEEPALIVE, end.sever, "connection timed out")
        super().kill(sid, powered, reason)
