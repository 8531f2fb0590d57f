"""Members of the Paxos world that also run the registry and Consul's HTTP API, as Consul servers do.

Besides the invariants of the store, one is checked at every step: members with the same rows have the same indexes,
whether they have applied the log, restarted, or installed a snapshot.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol
from urllib.parse import parse_qsl

from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.paxos import world as store
from lab.simulation.registry.trace_format import store_formatters
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.api import ConsulApi
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.http.limits import EUREKA_PATH
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.consul.kv.settings import ConsulSettings
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.kv.server.forwarder import Forwarder
from quorate.servers.kv.server.server import KvServer
from quorate.servers.kv.store.tables import RowChange, Tables
from quorate.servers.registry.registry import Registry

HTTP_PORT: Final = 8301
"""The port under which a member is listed. Only agents connect to it."""
_FORWARDING_PORT: Final = 7002

Responded = Callable[[Response | None], None]
"""Receives the response, or None if the process was not running or has ended."""


class Observer(Protocol):
    """A checker that follows the processes."""

    def started(self, process: Any) -> None:
        """Called inside a process that has recovered, before it handles any event."""


class MemberProcess(store.HostIncarnation):
    """One process of a server.

    Attributes:
        eureka: Its Eureka server. Only a run with the option ``eureka`` sets it.
        serving: Whether it accepts requests.
        requests: The unanswered requests.
        shown: The rows that the catalog shows.
        row_listeners: Receive the argument of ``KvService.rows_changed``, after the catalog.
    """

    world: World
    registry: Registry
    api: ConsulApi
    eureka: EurekaServer
    shown: Tables

    def __init__(self, world: World, sid: int, env: SimulatedEnvironment) -> None:
        super().__init__(world, sid, env)
        self.serving = False
        self.requests: dict[int, Responded] = {}
        self.row_listeners: list[Callable[[list[RowChange] | None], None]] = [self._check_indexes]

    def begin(self) -> None:
        self.start_server()
        for observer in self.world.observers:
            observer.started(self)
        self.serving = True

    def route(self, request: Request) -> Response | Pending:
        """Handle an application's request."""
        return self.eureka.route(request) if request.path.startswith(EUREKA_PATH) else self.api.router(request)

    def start_server(self) -> None:
        """Start the store member, and add what ``node.consul`` adds to it."""
        super().begin()
        world, env, sid = self.world, self.env, self.sid
        host, service = self.host, world.service(sid)
        assert host is not None
        assert service is not None
        machines = {one: world.machines[one] for one in world.first}
        addresses = {one: f"{machine.address}:{_FORWARDING_PORT}" for one, machine in machines.items()}
        members = [{"id": one, "client": address} for one, address in addresses.items()]
        server = KvServer(env, lambda: {"id": sid, "members": members})
        server.service = service
        env.listen("", _FORWARDING_PORT, server.accept)
        keys = KvBackend(env, server, Forwarder(env, service, lambda: addresses))

        def reachable() -> dict[str, str]:
            linked = [machine for one, machine in machines.items() if one == sid or host.linked(one)]
            return {machine.name: f"{machine.address}:{HTTP_PORT}" for machine in linked}

        self.registry = Registry(env, service, keys.forwarder, machines[sid].name, reachable)
        catalog = CatalogBackend(env, self.registry, Backlog(env))
        self.api = ConsulApi(keys, ConsulSettings(), catalog)
        self.row_listeners.insert(0, service.rows_changed)
        service.rows_changed = self._rows_changed
        self._check_indexes(None)
        self.registry.start()

    def _rows_changed(self, changes: list[RowChange] | None) -> None:
        for listener in self.row_listeners:
            listener(changes)

    def _check_indexes(self, changes: list[RowChange] | None) -> None:
        catalog, tables = self.registry.catalog, self.registry.service.machine.tables
        if changes is None:
            self.shown = tables
        elif tables is not self.shown or all(change.renewed is not None for change in changes):
            # An entry with a restore first reports the changes of the rows that it has replaced.
            return
        revision = max(tables.modified.values(), default=0)
        own = {name: catalog.index_of(name) for name in ("", *catalog.services())} | {"/": catalog.index}
        if own != (others := self.world.indexes.setdefault(revision, own)):
            self.world.report_violation(f"indexes: member {self.sid} has {own} at revision {revision}, others {others}")


class World(store.World):
    """The servers of a run. A machine's name is also the name of its member and of its node.

    Attributes:
        indexes: By the revision of the rows, the index of each service, a missing one (""), and the catalog ("/").
        on_chosen: Receives each entry of the log once.
    """

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace)
        self.network.formatters[_FORWARDING_PORT] = store_formatters
        self.servers = self.first
        self.observers: list[Observer] = []
        self.indexes: dict[int, dict[str, int]] = {}
        self.on_chosen: Callable[[bytes], None] = lambda entry: None
        self.requests = 0

    def new_incarnation(self, sid: int, env: SimulatedEnvironment) -> MemberProcess:
        return MemberProcess(self, sid, env)

    def process(self, sid: int) -> MemberProcess | None:
        """Return the member's process if it accepts requests."""
        found = self.incarnations.get(sid)
        return found if isinstance(found, MemberProcess) and found.serving else None

    def registries(self) -> dict[int, Registry]:
        """Return the registry members of the running servers."""
        return {sid: process.registry for sid in self.servers if (process := self.process(sid))}

    def kill(self, sid: int, powered: bool, reason: str = "killed") -> None:
        process = self.incarnations.get(sid)
        super().kill(sid, powered, reason)
        if isinstance(process, MemberProcess):
            for responded in process.requests.values():
                self.scheduler.after(0, responded, None)

    def applied(self, sid: int, index: int, payload: bytes) -> None:
        if index not in self.chosen:
            self.on_chosen(payload)
        super().applied(sid, index, payload)

    def request(
        self, sid: int, line: str, body: object, responded: Responded, received: Callable[[], None] = lambda: None
    ) -> None:
        """Send an application's request to a member.

        Args:
            sid: The member.
            line: The method and the target, as in "GET /v1/kv/a?raw".
            body: Bytes, a JSON value, or None.
            responded: Is called once, outside the member's process.
            received: Is called just before the member handles the request.
        """
        process = self.process(sid)
        if process is None:
            self.scheduler.after(0, responded, None)
            return
        self.requests = number = self.requests + 1
        process.requests[number] = responded
        method, _, target = line.partition(" ")
        path, _, query = target.partition("?")
        data = body if isinstance(body, bytes) else b"" if body is None else json.dumps(body).encode()
        headers = {"content-type": "application/json"}
        request = Request(method, path, parse_qsl(query, keep_blank_values=True), headers, data, ("127.0.0.1", 1))

        def respond(response: Response) -> None:
            self.scheduler.after(0, process.requests.pop(number), response)

        def handle() -> None:
            if not process.serving:
                return
            received()
            result = process.route(request)
            if isinstance(result, Pending):
                result.attach(respond)
            else:
                respond(result)

        self.scheduler.after(0, partial(self.machines[sid].enter, process.env, handle))
