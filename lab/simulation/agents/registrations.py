"""The applications of a host register and deregister services and checks. All hosts use the same IDs.

Each registration has a number that is unique in the run: a service's port, or a node check's notes. The checker keeps
the sequence of numbers that each item has had in the agent, with 0 for its absence. A restarted agent must have the
last acknowledged number or a later one. Each server must see a subsequence.
"""

import json
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from lab.simulation.agents.world import Process, World
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.net.http.message import Response
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.rpc.protocol import Item
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import CRITICAL, PASSING, SERF_HEALTH, Instance, Key, Node

_NAMES: Final = ("web", "db")
_SERVICES: Final = ("s1", "s2")
_CHECK: Final = ("", "disk")
_ITEMS: Final = (*((name, id_) for name in _NAMES for id_ in _SERVICES), _CHECK)


class Registrations:
    """The workload and the checker of one host. ``numbers`` is shared by all hosts."""

    def __init__(self, world: World, sid: int, numbers: Iterator[int]) -> None:
        self.active = True
        self._world = world
        self._sid = sid
        self._node = world.machines[sid].name
        self._numbers = numbers
        self._stream = RandomStream(world.seed, f"registrations {sid}")
        self._history: dict[Item, list[int]] = {item: [0] for item in _ITEMS}
        self._acknowledged = dict.fromkeys(_ITEMS, 0)
        """For each item, the position in its history of the last acknowledged change."""
        self._watched: list[tuple[str, int]] = []
        """The last result of the host's blocking query, as (node, port)."""

    def start(self) -> None:
        """Start the workload."""
        self._next()
        if self._sid in self._world.clients:
            self._watch(0)

    # ---- the workload

    def _next(self) -> None:
        if not self.active:
            return
        stream, id_ = self._stream, self._stream.choice(_SERVICES)
        number, removed = next(self._numbers), {(name, id_): 0 for name in _NAMES}
        kind = stream.between(0, 9)
        if kind < 4:
            name = stream.choice(_NAMES)
            service = {"Name": name, "ID": id_, "Port": number, "Check": {"TTL": "10s"}}
            self._put("service/register", service, removed | {(name, id_): number})
        elif kind < 6:
            self._put(f"service/deregister/{id_}", None, removed)
        elif kind == 6:
            self._put("check/register", {"Name": _CHECK[1], "TTL": "1h", "Notes": str(number)}, {_CHECK: number})
        elif kind == 7:
            self._put(f"check/deregister/{_CHECK[1]}", None, {_CHECK: 0})
        elif kind == 8:
            self._put(f"check/update/service:{id_}", {"Status": stream.choice((PASSING, PASSING, CRITICAL))}, {})
        else:
            self._put(f"service/maintenance/{id_}?enable={stream.choice(('true', 'false'))}", None, {})
        pause = stream.around(MILLISECOND if stream.chance(0.3) else self._world.options["think"])
        self._world.scheduler.after(pause, self._next)

    def _put(self, target: str, body: object, changes: dict[Item, int]) -> None:
        positions: dict[Item, int] = {}

        def received() -> None:
            for item, number in changes.items():
                positions[item] = len(self._history[item])
                self._history[item].append(number)

        def responded(response: Response | None) -> None:
            if response is not None and response.status == 200:
                self._world.probe("change acknowledged")
                for item, position in positions.items():
                    self._acknowledged[item] = max(self._acknowledged[item], position)

        self._world.request(self._sid, f"PUT /v1/agent/{target}", body, responded, received)

    def _watch(self, index: int) -> None:
        def responded(response: Response | None) -> None:
            if response is None or response.status != 200:
                self._world.scheduler.after(SECOND, self._watch, index)
                return
            self._watched = sorted((one["Node"], one["ServicePort"]) for one in json.loads(response.body))
            self._world.scheduler.after(SECOND, self._watch, int(dict(response.headers)["X-Consul-Index"]))

        self._world.request(self._sid, f"GET /v1/catalog/service/web?index={index}&wait=10m", None, responded)

    # ---- the checker

    def leaving(self) -> None:
        """Allow the removal of all items from the catalog."""
        for history in self._history.values():
            history.append(0)

    def started(self, process: Process) -> None:
        """Check what this host's agent has restored, and follow the catalog of a server."""
        if process.sid == self._sid:
            state = process.agent.state
            restored = {(one.service, one.id): one.port for one in state.services()} | {_CHECK: _number(state.node())}
            for item, history in self._history.items():
                number, allowed = restored.get(item, 0), history[self._acknowledged[item] :]
                if number not in allowed:
                    self._world.report_violation(
                        f"durability: {self._node} restores {_describe(item, number)}, expected one of {allowed}"
                    )
                history.append(number)
        if process.is_server:
            positions = dict.fromkeys(_ITEMS, 0)
            process.registry.catalog.listeners.append(partial(self._instance_changed, positions))
            process.registry.catalog.node_listeners.append(partial(self._node_changed, positions))

    def _instance_changed(
        self, positions: dict[Item, int], key: Key, before: Instance | None, after: Instance | None
    ) -> None:
        if key.node == self._node:
            self._seen(positions, (key.service, key.id), 0 if after is None else after.port)

    def _node_changed(self, positions: dict[Item, int], name: str, before: Node | None, after: Node | None) -> None:
        if name == self._node:
            self._seen(positions, _CHECK, _number(after))

    def _seen(self, positions: dict[Item, int], item: Item, number: int) -> None:
        history, shown = self._history[item], f"the catalog has {_describe(item, number)} on {self._node}"
        if number in history[positions[item] :]:
            positions[item] = history.index(number, positions[item])
        elif number in history:
            self._world.report_violation(f"order: {shown} after number {history[positions[item]]}")
        else:
            self._world.report_violation(f"isolation: {shown}, which its agent never had")

    def difference(self, catalog: Catalog) -> str:
        """Describe how a catalog differs from the agent's state, or return ""."""
        process, node = self._world.process(self._sid), catalog.nodes().get(self._node)
        if process is None or node is None or node.check(SERF_HEALTH) is None:
            return f"{self._node} has not joined"
        local = _summary(process.agent.state.node(), process.agent.state.services())
        if (shown := _summary(node, catalog.on_node(self._node))) != local:
            return f"the catalog has {shown} on {self._node}, but its agent has {local}"
        return ""

    def missed_change(self, catalog: Catalog) -> str:
        """Describe how a catalog differs from the last result of the host's blocking query, or return ""."""
        web = sorted((one.node, one.port) for one in catalog.instances("web"))
        if self._sid in self._world.clients and self._watched != web:
            return f"the blocking query on {self._node} has returned {self._watched}, expected {web}"
        return ""


def _number(node: Node | None) -> int:
    check = None if node is None else node.check(_CHECK[1])
    return 0 if check is None else int(check.notes)


def _describe(item: Item, number: int) -> str:
    name = "/".join(filter(None, item))
    return f"{name} with number {number}" if number else f"no {name}"


def _summary(node: Node, services: Iterable[Instance]) -> object:
    def checks(record: Node | Instance) -> list[tuple[str, str, str]]:
        return sorted((one.id, one.status, one.notes) for one in record.checks if one.id != SERF_HEALTH)

    return checks(node), sorted((one.service, one.id, one.port, one.override, checks(one)) for one in services)
