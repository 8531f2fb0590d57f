"""The servers' record of the agents: their nodes, their liveness, and those that have left.

An agent's node has the ``agent`` flag and the TTL check ``serfHealth``. Its ``extra`` field holds the ``AgentMember``,
the digest of the agent's secret, and the agent's epoch (see ``protocol`` for the last two). Two tables hold the
cluster's ID and the agents that left recently.
"""

import logging
from collections.abc import Callable
from hashlib import sha256
from typing import Final
from zlib import crc32

from quorate.common.address import join_host_port
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.rpc.member import ALIVE, FAILED, LEFT, AgentMember
from quorate.servers.consul.rpc.protocol import AGENT
from quorate.servers.consul.timings import REAP_INTERVAL, RECONNECT_TIMEOUT, SERF_TTL, TOMBSTONE_RETENTION
from quorate.servers.registry.registry import UNAVAILABLE, UNKNOWN, Done, EditRejectedError, Transaction
from quorate.servers.registry.state.records import CRITICAL, PASSING, SERF_HEALTH, TTL, Check, Instance, Key, Node
from quorate.servers.registry.state.rows import Document, Table

log = logging.getLogger(__name__)

CLUSTER: Final = Table("cluster")
LEFT_AGENTS: Final = Table("left")
_SERF: Final = Check(
    SERF_HEALTH,
    "Serf Health Status",
    PASSING,
    "Agent alive and reachable",
    kind=TTL,
    ttl_ms=SERF_TTL // MILLISECOND,
    definition={"type": ""},
)
_TOMBSTONES_MAX: Final = 500


def member_of(node: Node | None) -> AgentMember | None:
    """Return the agent of a node, or None if it has none."""
    found = node.extra.get(AGENT) if node is not None and node.agent else None
    return AgentMember(*found["member"]) if isinstance(found, dict) else None


def epoch_of(node: Node | None) -> str:
    """Return the epoch that the agent must send with each write to the node, or an empty string."""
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
    expires = serf is not None and (serf.kind, serf.ttl_ms) == (TTL, SERF_TTL // MILLISECOND)
    return expires and (member_of(node), node.id, node.address) == (member, member.id, member.address)


class AgentMembership:
    """Admits, lists and removes agents, on one server."""

    def __init__(self, backend: CatalogBackend) -> None:
        self._env = backend.env
        self._registry = backend.registry
        self._nodes = backend.catalog.nodes
        self._catalog = backend.catalog
        self.reconnect_timeout = RECONNECT_TIMEOUT / SECOND
        """The time that a failed node stays in the catalog, in seconds."""
        self._sums: dict[str, int] = {}
        """By node, the sum of the indexes of the instances that its agent wrote."""
        self._servers = backend.server_agents
        self._left = backend.catalog.documents(LEFT_AGENTS)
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
        return str(self._catalog.documents(CLUSTER).get("id", {}).get("ID", ""))

    def servers(self) -> list[AgentMember]:
        """Return the agents that are servers, alive or not."""
        return sorted(filter(None, (member_of(self._nodes().get(name)) for name in self._servers)))

    def fingerprint(self, name: str) -> int:
        """Return a number that changes whenever a record that the node's agent has written changes."""
        node = self._nodes().get(name) or Node(name)
        checks = [(one.id, one.status, one.output) for one in node.checks if AGENT in one.definition]
        return self._sums.get(name, 0) + crc32(ascii((epoch_of(node), node.meta, checks)).encode())

    def members(self) -> list[tuple[AgentMember, int]]:
        """Return the agents with their status, including those that left within a day."""
        found = {name: (AgentMember(*one["member"]), LEFT) for name, one in self._tombstones().items()}
        for name, node in self._nodes().items():
            if (member := member_of(node)) is not None:
                found[name] = member, ALIVE if is_alive(node) else FAILED
        return sorted(found.values())

    def conflict(self, member: AgentMember, process: str, secret: str) -> str | None:
        """Return why the agent may not register its node, or None."""
        if self._left.get(member.name, {}).get("process") == process != "":
            return f"node {member.name!r} has left the cluster"
        own = self._nodes().get(member.name)
        is_owner = has_secret(own, secret)
        if is_owner and member_of(own) == member:
            return None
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
            # A renamed agent replaces its old node. Its secret proves that the old node belongs to it.
            if other.id == member.id and (other.address != member.address or not has_secret(node, secret)):
                return f"Member '{member.name}' has conflicting node ID '{member.id}' with member '{other.name}'"
        return None

    def _tombstones(self) -> dict[str, Document]:
        """Return the agents that left within a day, oldest first."""
        oldest = self._env.wall_ms() - TOMBSTONE_RETENTION // MILLISECOND
        recent = [(name, one) for name, one in self._left.items() if one["at"] > oldest]
        return dict(sorted(recent, key=lambda item: item[1]["ModifyIndex"]))

    # ---- writes

    def heartbeat(self, member: AgentMember, process: str, secret: str, done: Done) -> None:
        """Renew an agent's ``serfHealth``, after registering its node if necessary.

        If the agent may not register the node, ``done`` receives the reason from ``conflict``.
        """

        def is_registered(node: Node | None) -> bool:
            return node is not None and _is_intact(node, member) and has_secret(node, secret)

        def plan(transaction: Transaction) -> None:
            node = transaction.node(member.name)
            if not self.cluster:
                self._create_cluster(transaction)
            if node is None or not is_registered(node):
                transaction.get(LEFT_AGENTS, member.name)
                node = self._joined(node or Node(member.name), member, process, secret)
            if node.check(SERF_HEALTH) != _SERF:
                node = node.with_check(_SERF)
            transaction.set(node.key, node)
            transaction.renew(node, SERF_HEALTH)

        def commit(current: bool) -> None:
            if current:
                self._registry.transact(plan, done, repeatable=True)
            else:
                done(UNAVAILABLE)

        if self._registry.service.leader and not is_registered(self._nodes().get(member.name)):
            # Wait for a current catalog, because the check for conflicts looks at all nodes.
            self._registry.barrier.wait(commit)
        else:
            # Without a leader, fail at once, so that the agent tries another server.
            commit(bool(self._registry.service.leader))

    def _joined(self, before: Node, member: AgentMember, process: str, secret: str) -> Node:
        """Return the node of an agent that joins. Raises EditRejectedError."""
        if error := self.conflict(member, process, secret):
            raise EditRejectedError(error)
        if member.server and member.name not in self._registry.members.alive:
            raise EditRejectedError(UNAVAILABLE)
        log.info("agent %s joins from %s", member.name, member.address)
        is_own = member_of(before) == member and has_secret(before, secret)
        extra = before.extra if is_own else {**before.extra, AGENT: {"member": list(member), "digest": _digest(secret)}}
        return before._replace(id=member.id, address=member.address, agent=True, extra=extra)

    def create_cluster(self, done: Done) -> None:
        """Give the cluster an ID, unless it has one."""
        if self.cluster:
            done(None)
        else:
            self._registry.transact(self._create_cluster, done)

    def _create_cluster(self, transaction: Transaction) -> None:
        if transaction.get(CLUSTER, "id") is None:
            transaction.put(CLUSTER, "id", {"ID": self._env.secret(16).hex()})

    def remove(self, name: str, allowed: Callable[[Node], bool], process: str | None, done: Done) -> None:
        """Remove an agent's node with its services, provided that ``allowed`` holds; ``done`` gets UNKNOWN otherwise.

        The agent is then listed as left, and its ``process`` cannot join again. If ``process`` is None, the agent is
        forgotten instead.
        """

        def plan(transaction: Transaction) -> None:
            node = transaction.node(name)
            if node is not None:
                if not allowed(node):
                    raise EditRejectedError(UNKNOWN)
                transaction.deregister_node(name)
            if process is None:
                transaction.delete(LEFT_AGENTS, name)
            elif (member := member_of(node)) is not None:
                kept = dict.fromkeys(list(self._tombstones())[1 - _TOMBSTONES_MAX :])
                for old in self._left:
                    if old not in kept:
                        transaction.delete(LEFT_AGENTS, old)
                left = {"member": list(member), "process": process, "at": self._env.wall_ms()}
                transaction.put(LEFT_AGENTS, name, left)

        self._registry.transact(plan, done)

    def _reap(self) -> None:
        """On the leader, remove each failed node if it has been down too long or a live agent has the same ID."""
        if self._registry.stopped:
            return
        self._env.call_at(self._env.next_period(REAP_INTERVAL), self._reap)
        if not self._registry.service.leading:
            return
        live_ids = {node.id for node in self._nodes().values() if node.id and is_alive(node)}

        def overdue(node: Node) -> bool:
            # ``modified_ms`` is the time of the failure, because that was the record's last write. Two nodes can share
            # an ID only after a snapshot restore.
            expired = self._env.wall_ms() - node.modified_ms >= self.reconnect_timeout * 1000
            return node.agent and not is_alive(node) and (expired or node.id in live_ids)

        for name in [name for name, node in self._nodes().items() if overdue(node)]:
            log.info("removing node %s, whose agent has been renamed, or failed for reconnect_timeout", name)
            self.remove(name, overdue, None, lambda error: None)
