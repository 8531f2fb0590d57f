"""The servers' record of the agents: their nodes, their liveness, and those that have left.

An agent's node has ``agent`` set, its ``AgentMember``, its secret's digest and its epoch in ``extra``, and the TTL
check ``serfHealth``. One internal record holds the cluster's ID and the agents that left recently.
"""

import logging
from collections.abc import Callable, Mapping
from functools import partial
from hashlib import sha256
from typing import Any, Final
from zlib import crc32

from quorate.common.address import join_host_port
from quorate.common.callbacks import recursive
from quorate.common.environment import MILLISECOND
from quorate.consul.agent.member import ALIVE, FAILED, LEFT, AgentMember
from quorate.consul.catalog.backend import INTERNAL_PREFIX, CatalogBackend
from quorate.consul.config import AgentConfig
from quorate.consul.link.protocol import AGENT, SERF_TTL_MS
from quorate.registry.catalog.records import CRITICAL, PASSING, SERF_HEALTH, TTL, Check, Instance, Key, Node
from quorate.registry.registry import UNAVAILABLE, UNKNOWN, Changes, Done, EditRejectedError

log = logging.getLogger(__name__)

_CLUSTER_RECORD: Final = f"{INTERNAL_PREFIX}cluster"
_SERF: Final = Check(
    SERF_HEALTH,
    "Serf Health Status",
    PASSING,
    "Agent alive and reachable",
    kind=TTL,
    ttl_ms=SERF_TTL_MS,
    definition={"type": ""},
)
_TOMBSTONE_MS: Final = 24 * 3_600_000
_TOMBSTONES_MAX: Final = 500
_REAP_INTERVAL: Final = 15_000 * MILLISECOND
_REMOVALS_MAX: Final = 128
"""The number of instances that one transaction removes."""


def member_of(node: Node | None) -> AgentMember | None:
    """Return the agent of a node, or None if it has none."""
    found = node.extra.get(AGENT) if node is not None and node.agent else None
    return AgentMember(*found["member"]) if isinstance(found, dict) else None


def epoch_of(node: Node | None) -> str:
    """Return the epoch that writes to the node must have, or an empty string."""
    return node.extra[AGENT].get("epoch", "") if node is not None and member_of(node) is not None else ""


def has_secret(node: Node | None, secret: str) -> bool:
    """Return whether the node's agent joined with this secret."""
    return node is not None and member_of(node) is not None and node.extra[AGENT].get("digest") == _digest(secret)


def _digest(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()


def is_alive(node: Node | None) -> bool:
    """Return whether the node has an agent that has not failed."""
    serf = node.check(SERF_HEALTH) if node is not None and node.agent else None
    return serf is not None and serf.status != CRITICAL


def _is_intact(node: Node, member: AgentMember) -> bool:
    """Return whether the node is as its agent registered it. ``/v1/catalog/register`` can overwrite these fields."""
    serf = node.check(SERF_HEALTH)
    expires = serf is not None and (serf.kind, serf.ttl_ms) == (TTL, SERF_TTL_MS)
    return expires and (member_of(node), node.id, node.address) == (member, member.id, member.address)


class Membership:
    """Admits, lists and removes agents, on one server."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._env = backend.env
        self._registry = backend.registry
        self._nodes = backend.catalog.nodes
        self._catalog = backend.catalog
        self.reconnect_timeout: float = AgentConfig._field_defaults["reconnect_timeout"]
        """The time that a failed node stays in the catalog, in seconds."""
        self._sums: dict[str, int] = {}
        """By node, the sum of the indexes of the instances that its agent wrote."""
        self._servers = backend.server_agents
        self._reaping: set[str] = set()
        for instance in self._catalog.all().values():
            self._instance_changed(instance.key, None, instance)
        for name, node in self._nodes().items():
            self._node_changed(name, None, node)
        self._catalog.listeners.append(self._instance_changed)
        self._catalog.node_listeners.append(self._node_changed)
        self._reap()

    def _instance_changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        old, new = (one.modified if one is not None and AGENT in one.extra else 0 for one in (before, after))
        if total := self._sums.pop(key.node, 0) - old + new:
            self._sums[key.node] = total

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        member = member_of(after)
        if member is not None and member.server:
            self._servers[name] = member.port
        else:
            self._servers.pop(name, None)

    # ---- reads

    @property
    def cluster(self) -> str:
        """The cluster's ID; empty until the first agent has joined."""
        return str(self._record().get("id", ""))

    def servers(self) -> list[AgentMember]:
        """Return the agents that are servers, alive or not."""
        return sorted(filter(None, (member_of(self._nodes().get(name)) for name in self._servers)))

    def fingerprint(self, name: str) -> int:
        """Return a number that changes whenever anything changes that the node's agent has written."""
        node = self._nodes().get(name) or Node(name)
        checks = [(one.id, one.status, one.output) for one in node.checks if AGENT in one.definition]
        return self._sums.get(name, 0) + crc32(ascii((epoch_of(node), node.meta, checks)).encode())

    def members(self) -> list[tuple[AgentMember, int]]:
        """Return the agents with their status, including those that left within a day."""
        found = {name: (AgentMember(*one["member"]), LEFT) for name, one in self._tombstones(self._record()).items()}
        for name, node in self._nodes().items():
            if (member := member_of(node)) is not None:
                found[name] = member, ALIVE if is_alive(node) else FAILED
        return sorted(found.values())

    def conflict(self, member: AgentMember, process: str, secret: str) -> str:
        """Return why the agent may not have its node, or an empty string."""
        if self._record().get("left", {}).get(member.name, {}).get("process") == process != "":
            return f"node {member.name!r} has left the cluster"
        own = self._nodes().get(member.name)
        is_owner = has_secret(own, secret)
        if is_owner and member_of(own) == member:
            return ""
        # Agents send their tokens to the servers, so an agent must not be able to pose as one.
        address = self._registry.members.alive.get(member.name)
        if address is not None and not (member.server and address == join_host_port(member.address, member.port)):
            return f"node name conflict: {member.name!r} is in use by the server at {address}"
        for node in self._nodes().values():
            other = member_of(node) if is_alive(node) else None
            if other is None or (node is own and is_owner and (other.id, other.address) == (member.id, member.address)):
                continue
            if other.name.lower() == member.name.lower():
                return f"node name conflict: {member.name!r} is in use by the live agent at {other.address}"
            if other.id == member.id and other.address != member.address:
                return f"Member '{member.name}' has conflicting node ID '{member.id}' with member '{other.name}'"
        return ""

    def _record(self) -> Mapping[str, Any]:
        found = self._nodes().get(_CLUSTER_RECORD)
        return {} if found is None else found.extra

    def _tombstones(self, record: Mapping[str, Any]) -> dict[str, Any]:
        oldest = self._env.wall_ms() - _TOMBSTONE_MS
        return {name: one for name, one in record.get("left", {}).items() if one["at"] > oldest}

    # ---- writes

    def heartbeat(self, member: AgentMember, process: str, secret: str, done: Done) -> None:
        """Renew an agent's ``serfHealth``, after registering its node if necessary. ``done`` may get a ``conflict``."""
        if not self.cluster:
            self.create_cluster(lambda error: done(error) if error else self.heartbeat(member, process, secret, done))
            return
        node = self._nodes().get(member.name)
        if node is not None and _is_intact(node, member) and has_secret(node, secret):
            self._registry.heartbeat_node(member.name, SERF_HEALTH, PASSING, _SERF.output, done)
            return

        def plan() -> Changes:
            if error := self.conflict(member, process, secret):
                raise EditRejectedError(error)
            if member.server and member.name not in self._registry.members.alive:
                raise EditRejectedError(UNAVAILABLE)
            before = self._nodes().get(member.name) or Node(member.name)
            joined = {"member": list(member), "digest": _digest(secret)}
            is_own = member_of(before) == member and has_secret(before, secret)
            extra = before.extra if is_own else {**before.extra, AGENT: joined}
            node = before._replace(id=member.id, address=member.address, agent=True, extra=extra)
            return Changes({member.name: node.with_check(_SERF)._replace(owner=self._registry.member)}, {})

        self._registry.transact(plan, lambda _: log.info("agent %s joined from %s", member.name, member.address), done)

    def create_cluster(self, done: Done) -> None:
        """Give the cluster an ID, unless it has one."""
        if self.cluster:
            done("")
            return
        new = Node(_CLUSTER_RECORD, extra={"id": self._env.secret(16).hex()})
        self._registry.change_node(
            _CLUSTER_RECORD, lambda before: before if before and before.extra.get("id") else new, done
        )

    def remove(self, name: str, allowed: Callable[[Node], bool], process: str | None, done: Done) -> None:
        """Remove an agent's node with its services, as long as ``allowed`` holds; ``done`` gets UNKNOWN otherwise.

        The agent is then listed as left, and its ``process`` cannot join again. With None, it is forgotten.
        """
        more = False

        def plan() -> Changes:
            nonlocal more
            node, record = self._nodes().get(name), self._nodes().get(_CLUSTER_RECORD)
            if node is not None and not allowed(node):
                raise EditRejectedError(UNKNOWN)
            keys = [] if node is None else [one.key for one in self._catalog.on_node(name)]
            more = len(keys) > _REMOVALS_MAX
            nodes = {name: node if more else None}
            if record is not None and not more and (node is not None or process is None):
                left = self._tombstones(record.extra)
                left.pop(name, None)
                if process is not None and (member := member_of(node)) is not None:
                    left[name] = {"member": list(member), "process": process, "at": self._env.wall_ms()}
                kept = dict(list(left.items())[-_TOMBSTONES_MAX:])
                nodes[_CLUSTER_RECORD] = record._replace(extra={**record.extra, "left": kept})
            return Changes(nodes, dict.fromkeys(keys[:_REMOVALS_MAX]))

        @recursive
        def removed(resume: Done, error: str) -> None:
            if error:
                done(error)
            elif more:
                self._registry.transact(plan, lambda index: None, resume)
            else:
                self._registry.remove_orphans([name], done)

        self._registry.transact(plan, lambda index: None, removed)

    def _reap(self) -> None:
        """Remove the failed nodes whose agent has been renamed, or has been failed for too long."""
        if self._registry.stopped:
            return
        self._env.call_at(self._env.next_period(_REAP_INTERVAL), self._reap)
        if not self._registry.loaded:
            return
        live_ids = {node.id for node in self._nodes().values() if node.id and is_alive(node)}

        def overdue(node: Node) -> bool:
            # The failure was the record's last write.
            expired = self._env.wall_ms() - node.modified_ms >= self.reconnect_timeout * 1000
            return node.agent and not is_alive(node) and (expired or node.id in live_ids)

        for name, node in list(self._nodes().items()):
            if overdue(node) and name not in self._reaping and self._registry.members.mine(node):
                log.info("removing node %s, whose agent has been renamed, or failed for reconnect_timeout", name)
                self._reaping.add(name)
                self.remove(name, overdue, None, partial(self._reaped, name))

    def _reaped(self, name: str, error: str) -> None:
        self._reaping.discard(name)
