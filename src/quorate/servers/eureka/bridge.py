"""Connects a Eureka server with the catalog of the Consul server in the same process.

Every server shows the catalog's instances from Consul's and Curator's clients in its lists, even without a majority.
In the other direction, the leader of the store keeps a copy of its own Eureka instances in the catalog. So Consul's and
Curator's clients see them whenever there is a majority. No Eureka server reads those copies.
"""

import logging
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from itertools import islice
from typing import Final

from quorate.common.environment import Timer
from quorate.servers.eureka.edits import Edit
from quorate.servers.eureka.instance_info import InstanceId, app_name, instance_id
from quorate.servers.eureka.replication_queue import Action
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.eureka.timings import RETRY_DELAY
from quorate.servers.kv.server.barrier import HOLD_TIMEOUT
from quorate.servers.registry.registry import OUTCOME_UNKNOWN, UNAVAILABLE, UNKNOWN, Done, Registry, Transaction
from quorate.servers.registry.state.records import EUREKA, Instance, Key, Node, is_copy
from quorate.servers.registry.state.rows import instance_row
from quorate.servers.registry.state.transaction import EditRejectedError

log = logging.getLogger(__name__)

_BATCH_MAX: Final = 50
"""The number of instances in one log entry. It takes about as long as a time slice."""
_STORED_FIELDS: Final = Instance._fields.index("created")
_STATUSES: Final = {
    None: HTTPStatus.OK,
    UNKNOWN: HTTPStatus.NOT_FOUND,
    UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
    OUTCOME_UNKNOWN: HTTPStatus.SERVICE_UNAVAILABLE,
}


class CatalogBridge:
    """The bridge of one server. The constructor starts it."""

    def __init__(self, server: EurekaServer, registry: Registry) -> None:
        self._env = registry.env
        self._server = server
        self._registry = registry
        self._catalog = catalog = registry.catalog
        self._changed: dict[InstanceId, None] = {}
        """On the leader, the instances whose copy may be outdated."""
        self._single_writes = 0
        """The number of instances to write one by one, to find the one for which a batch was rejected."""
        self._writing = False
        self._removals: dict[InstanceId, list[tuple[Done, Timer]]] = {}
        """The callers of ``_remove`` that wait until a copy is gone."""
        for key, instance in catalog.all().items():
            self._catalog_changed(key, None, instance)
        catalog.listeners.append(self._catalog_changed)
        catalog.node_listeners.append(self._node_changed)
        registry.service.role_listeners.append(self._compare_all)
        registry.removers[EUREKA] = self._remove
        server.leases.listeners.append(self._lease_changed)
        server.ready_listeners.append(self._compare_all)
        server.endpoints.change_foreign = self._change_foreign

    def stop(self) -> None:
        """Disconnect the server from this catalog. Call this after ``Registry.stop``."""
        self._catalog.listeners.remove(self._catalog_changed)
        self._catalog.node_listeners.remove(self._node_changed)
        self._server.leases.listeners.remove(self._lease_changed)
        self._server.ready_listeners.remove(self._compare_all)
        for key, instance in self._catalog.all().items():
            if instance.source != EUREKA:
                self._server.applications.set_foreign(key, None)

    # ---- from the catalog

    def _catalog_changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        if after is not None and after.source != EUREKA:
            self._server.applications.set_foreign(key, after, self._catalog.node_of(after))
        elif before is not None and before.source != EUREKA:
            self._server.applications.set_foreign(key, None)
        id_ = app_name(key.service), key.id
        self._compare(id_)
        if after is None:
            for done, timer in self._removals.pop(id_, ()):
                timer.cancel()
                self._env.call_soon(partial(done, None))

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        for instance in self._catalog.on_node(name):
            if instance.source != EUREKA:
                self._server.applications.set_node(instance.key, self._catalog.node_of(instance))

    def _change_foreign(self, key: Key, edit: Edit | None, respond: Callable[[HTTPStatus], None]) -> None:
        """Edit an instance of another API for a Eureka client, or remove it if ``edit`` is None."""

        def edit_existing(old: Instance | None) -> Instance:
            if old is None or edit is None:
                raise EditRejectedError(UNKNOWN)
            return edit(old)

        def done(error: str | None) -> None:
            respond(_STATUSES.get(error, HTTPStatus.INTERNAL_SERVER_ERROR))

        if edit is None:
            self._registry.deregister(key, done)
        else:
            self._registry.change(key, edit_existing, done)

    def _remove(self, key: Key, done: Done) -> None:
        """Cancel a lease for a Consul client, and wait until the leader has removed the copy."""
        id_ = app_name(key.service), key.id

        def give_up() -> None:
            self._removals[id_].pop(0)
            if not self._removals[id_]:
                del self._removals[id_]
            done(OUTCOME_UNKNOWN)

        self._removals.setdefault(id_, []).append((done, self._env.call_at(self._env.now() + HOLD_TIMEOUT, give_up)))
        self._server.leases.remove(id_)
        # The leader may have the lease even if this server has missed it.
        self._server.peers.replicate(id_, Action.CANCEL)

    # ---- to the catalog

    @property
    def _active(self) -> bool:
        return self._registry.service.leading and self._server.ready and not self._registry.stopped

    def _lease_changed(self, id_: InstanceId, instance: Instance | None) -> None:
        self._compare(id_)

    def _compare_all(self) -> None:
        """Compare everything, because this server may have become the one that writes."""
        self._changed.clear()
        if self._active:
            copies = [instance_id(one) for one in self._catalog.all().values() if one.source == EUREKA]
            for id_ in (*copies, *self._server.leases.instances):
                self._compare(id_)

    def _compare(self, id_: InstanceId) -> None:
        if self._active:
            self._changed[id_] = None
            if not self._writing:
                self._writing = True
                self._env.call_soon(self._write)

    def _write(self) -> None:
        """Write the next batch of copies that differ. Only one batch is in flight."""
        if not (self._active and self._changed):
            self._writing = False
            return
        ids = list(islice(self._changed, 1 if self._single_writes else _BATCH_MAX))
        self._single_writes = max(self._single_writes - 1, 0)
        for id_ in ids:
            del self._changed[id_]
        if outdated := list(filter(self._is_outdated, ids)):
            self._registry.transact(partial(self._plan, outdated), partial(self._written, outdated))
        else:
            self._env.call_soon(self._write)

    def _wanted(self, id_: InstanceId) -> Instance | None:
        """Return the copy that the catalog should have, or None."""
        instance = self._server.leases.instances.get(id_)
        if instance is None:
            return None
        for other in self._catalog.with_id(instance.id):
            if other.node == instance.node and app_name(other.service) == id_[0]:
                # The instance has registered through another API too. Keep one record, with that API's spelling.
                return instance._replace(service=other.service, extra={}) if is_copy(other) else None
        return instance._replace(extra={})

    def _is_outdated(self, id_: InstanceId) -> bool:
        stored, wanted = self._catalog.at(instance_row(Key(*id_, ""), EUREKA)), self._wanted(id_)
        if stored is None or wanted is None:
            return stored is not wanted
        return stored[:_STORED_FIELDS] != wanted[:_STORED_FIELDS]

    def _plan(self, ids: list[InstanceId], transaction: Transaction) -> None:
        if not self._active:
            raise EditRejectedError(UNAVAILABLE)
        for id_ in ids:
            if (wanted := self._wanted(id_)) is not None:
                transaction.set(wanted.key, wanted)
            elif (stored := transaction.with_id(Key(*id_, ""), EUREKA)) is not None:
                transaction.set(stored.key, None)

    def _written(self, ids: list[InstanceId], error: str | None) -> None:
        if error is None:
            self._env.call_soon(self._write)
            return
        is_rejected = error not in (UNAVAILABLE, OUTCOME_UNKNOWN)
        if is_rejected and len(ids) == 1:
            log.warning("the catalog lacks the last change of Eureka's instance %s/%s: %s", *ids[0], error)
        else:
            self._changed = dict.fromkeys(ids) | self._changed
            self._single_writes = len(ids) if is_rejected else 0
        self._env.call_at(self._env.now() + (0 if is_rejected else RETRY_DELAY), self._write)
