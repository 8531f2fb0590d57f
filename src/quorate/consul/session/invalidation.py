"""Ends the sessions whose node or checks have failed, as Consul does, so that a failed host loses its locks.

Every member does this, so it works while any member reaches both the ensemble and the store's leaders. Ending a session
twice is harmless. A member looks at a node's sessions when the node or one of its services changes, and at all sessions
periodically: a session may be created while its check fails, and an attempt may find no leader.
"""

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from quorate.common.environment import MILLISECOND, Environment
from quorate.consul.kv.backend import KvBackend, gather
from quorate.consul.kv.json import session_meta
from quorate.consul.session.bindings import FIELD, Binding, binding_of
from quorate.kv.protocol import commands
from quorate.kv.server.service import KvService
from quorate.kv.store.state_machine import StoredLease
from quorate.registry.registry import Registry

log = logging.getLogger(__name__)

_POLL_INTERVAL: Final = 2_000 * MILLISECOND
_BATCH_DELAY: Final = 20 * MILLISECOND
"""Changes of the catalog are collected for this time."""

_Bindings = Mapping[int, Binding]
"""By lease number."""


class SessionInvalidator:
    """Revokes the leases of sessions whose binding no longer holds."""

    def __init__(self, env: Environment, store: KvBackend, registry: Registry) -> None:
        self._env = env
        self._store = store
        self._registry = registry
        self._bindings: dict[int, Binding | None] = {}
        """The bindings of the leases in any shard. A session may have ended in only some shards."""
        self._revisions: list[int] = []
        """The lease revisions of the shards when ``_bindings`` was read."""
        self._changed_nodes: set[str] = set()
        self._ending: set[int] = set()
        self._verified: object = None
        """The state of the catalog and the leases in which no session had failed."""
        registry.catalog.listeners.append(lambda key, before, after: self._changed(key.node, before))
        registry.catalog.node_listeners.append(lambda name, before, after: self._changed(name, before))
        self._timer = env.call_at(env.now() + _POLL_INTERVAL, self._tick)

    def _tick(self) -> None:
        self._timer = self._env.call_at(self._env.now() + _POLL_INTERVAL, self._tick)
        self._read_leases()
        state = self._registry.catalog.changes, self._revisions
        if state != self._verified and self._registry.loaded and not self._check(None):
            self._verified = state

    def _changed(self, node: str, before: object) -> None:
        if before is not None:
            if not self._changed_nodes:
                self._env.call_at(self._env.now() + _BATCH_DELAY, self._check_changed)
            self._changed_nodes.add(node)

    def _check_changed(self) -> None:
        nodes, self._changed_nodes = self._changed_nodes, set()
        if not self._registry.stopped:
            self._read_leases()
            self._check(nodes)

    def _read_leases(self) -> None:
        machines = [service.machine for service in self._store.server.shards.services]
        revisions = [machine.lease_revision for machine in machines]
        if revisions != self._revisions:
            # A restored snapshot creates a session again, with a new binding.
            known, seen, self._revisions = self._bindings, self._revisions or revisions, revisions
            self._bindings = {
                id_: known[id_] if id_ in known and lease.created <= revision else _binding_of_new(lease)
                for machine, revision in zip(machines, seen, strict=True)
                for id_, lease in machine.leases.items()
            }

    def _check(self, nodes: set[str] | None) -> bool:
        """Start to end the failed sessions of these nodes, or of all. Return whether there are any."""
        catalog = self._registry.catalog
        failed = {
            lease: binding
            for lease, binding in self._bindings.items()
            if binding is not None and (nodes is None or binding.node in nodes) and binding.failure(catalog)
        }
        suspects = {lease: binding for lease, binding in failed.items() if lease not in self._ending}
        if suspects:
            self._ending.update(suspects)
            # This member's catalog may be older than the one with which another member created a session.
            self._registry.sync_read(partial(self._end, suspects), quorum=True)
        return bool(failed)

    def _end(self, suspects: _Bindings, fresh: bool) -> None:
        failed = {}
        for lease, binding in suspects.items():
            if fresh and (reason := binding.failure(self._registry.catalog)):
                log.info("a session of node %s ends: %s", binding.node, reason)
                failed[lease] = binding

        def ended(result: object) -> None:
            self._ending.difference_update(suspects)

        if failed:
            gather(self._store.server.shards.services, partial(self._revoke, failed), ended)
        else:
            ended(None)

    def _revoke(self, failed: _Bindings, service: KvService, done: Callable[[object], None]) -> None:
        """Revoke the sessions in one shard, except those that a restored snapshot has created again meanwhile."""

        def synced(fresh: bool) -> None:
            leases = [lease for id_ in failed if (lease := service.machine.leases.get(id_)) is not None]
            same = [lease.id for lease in leases if binding_of(session_meta(lease) or {}) == failed[lease.id]]
            if fresh and same:
                self._store.command(service, commands.REVOKE_LEASES, commands.numbers_body(same), done)
            else:
                done(None)

        service.read(synced)

    def close(self) -> None:
        """Stop the periodic check."""
        self._timer.cancel()


def _binding_of_new(lease: StoredLease) -> Binding | None:
    """Return the binding of a lease that this member has not seen before, and warn of a session without one."""
    session = session_meta(lease) or {}
    if session and FIELD not in session:
        log.warning("the session of lease %d ignores its node and checks: expected %r in its metadata", lease.id, FIELD)
    return binding_of(session)
