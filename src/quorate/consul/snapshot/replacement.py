"""Replaces the state with a snapshot's. Every step can be repeated, also by several members at once."""

import json
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, TypeVar

from quorate.consul.catalog.backend import INTERNAL_PREFIX, CatalogBackend
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.json import session_meta, sessions_of
from quorate.consul.link.membership import is_alive, member_of
from quorate.consul.link.protocol import AGENT
from quorate.consul.query.prepared_queries import QUERIES
from quorate.consul.session.bindings import FIELD, bind, binding_of
from quorate.consul.snapshot.archive import Snapshot, grant_body, is_saved
from quorate.consul.snapshot.steps import Call, Steps, in_batches
from quorate.kv.protocol import commands
from quorate.kv.protocol.items import StoredItem
from quorate.kv.protocol.results import Result
from quorate.kv.server.service import KvService
from quorate.kv.store.backup import SKIPPED
from quorate.kv.store.state_machine import StoredLease
from quorate.registry.catalog.records import Instance, Key, Node
from quorate.registry.registry import Done, EditRejectedError

_BATCH_ITEMS: Final = 1000
_BATCH_BYTES: Final = 512 << 10
_Record = TypeVar("_Record", Instance, Node)


def sync(store: KvBackend, catalog: CatalogBackend) -> list[Call]:
    """Return the calls that bring this member's shards and catalog up to date."""
    shards = [partial(_sync, service.read) for service in store.server.shards.services]
    return [*shards, partial(_sync, partial(catalog.registry.sync_read, quorum=True))]


def _sync(read: Callable[[Callable[[bool], None]], None], done: Done) -> None:
    read(lambda fresh: done("" if fresh else NO_LEADER))


class Replacement:
    """One attempt to apply a snapshot.

    Args:
        store: The store to change.
        catalog: The catalog to change.
        floor: The revision at which this restore starts in every shard. It fences the commands of late attempts.
        in_progress: Returns whether the catalog still shows this restore as unfinished. It fences the other writes.
    """

    def __init__(self, store: KvBackend, catalog: CatalogBackend, floor: int, in_progress: Callable[[], bool]) -> None:
        self._store = store
        self._catalog = catalog
        self._floor = floor
        self._in_progress = in_progress

    def apply(self, snapshot: Snapshot) -> Steps[None]:
        """Replace the catalog, then the sessions, which depend on it, and then the keys and queries of sessions."""
        yield sync(self._store, self._catalog)
        yield from self._replace_catalog(snapshot)
        yield sync(self._store, self._catalog)
        sessions: dict[int, bytes] = {}
        for lease in snapshot.sessions:
            if (rebound := self._rebound(lease)) is not None:
                sessions[lease.id] = grant_body(rebound)
            yield None
        deleting = {lease.id for lease in snapshot.sessions if lease.behaviour == commands.DELETE_LOCKED}
        items = [item for item in snapshot.items if item.holder in sessions or item.holder not in deleting]
        for service in self._store.server.shards.services:
            # Sessions end in the usual way, so their lock delays protect the keys that they held.
            ended = [lease.id for lease in sessions_of(service.machine.leases.values()) if lease.id not in sessions]
            yield [self._command(service, commands.REVOKE_LEASES, commands.numbers_body(ended))]
            yield from in_batches(self._command(service, commands.GRANT_LEASE, body) for body in sessions.values())
            for body in _ranges(items, service.start, service.end):
                yield [self._command(service, commands.REPLACE_RANGE, body)]
            yield [self._command(service, commands.REVOKE_LEASES, b"", self._floor + commands.RESTORE_SPAN)]
        yield [self._replace_node(QUERIES, next((node for node in snapshot.nodes if node.name == QUERIES), None))]

    def _replace_catalog(self, snapshot: Snapshot) -> Steps[None]:
        registry, catalog = self._catalog.registry, self._catalog.catalog
        if catalog.index < snapshot.catalog_index:
            # This is another cluster, and the old one went on counting after the snapshot.
            yield [partial(registry.raise_index, snapshot.catalog_index + SKIPPED)]
        nodes = {node.name: node for node in snapshot.nodes if node.name != QUERIES}
        instances = {instance.key: instance for instance in snapshot.instances}
        old_nodes = [
            name for name, node in catalog.nodes().items() if is_saved(node) and name not in nodes and name != QUERIES
        ]
        old_instances = [key for key, one in catalog.all().items() if is_saved(one) and key not in instances]
        yield from in_batches(self._replace_node(name, node) for name, node in nodes.items())
        yield from in_batches(self._replace_instance(key, instances.get(key)) for key in (*instances, *old_instances))
        yield from in_batches(self._replace_node(name, None) for name in old_nodes)

    def _replace_node(self, name: str, saved: Node | None) -> Call:
        return partial(self._catalog.registry.change_node, name, self._fenced(partial(_restored_node, saved)))

    def _replace_instance(self, key: Key, saved: Instance | None) -> Call:
        return partial(self._catalog.registry.change, key, self._fenced(lambda before: saved))

    def _fenced(self, edit: Callable[[_Record | None], _Record | None]) -> Callable[[_Record | None], _Record | None]:
        def fenced(before: _Record | None) -> _Record | None:
            if not self._in_progress():
                raise EditRejectedError("another member has finished the restore")
            return edit(before)

        return fenced

    def _rebound(self, lease: StoredLease) -> StoredLease | None:
        """Return the session, bound to the restored records, or None if its node or a check has failed."""
        meta = session_meta(lease) or {}
        binding = binding_of(meta)
        if binding is None:
            return lease
        try:
            meta[FIELD] = bind(self._catalog, binding.node, binding.checks, implicit=not binding.created)
        except HttpError:
            return None
        encoded = json.dumps(meta, separators=(",", ":")).encode()
        if len(encoded) > commands.META_MAX:
            return None
        return StoredLease(lease.id, lease.ttl_ms, lease.behaviour, lease.lock_delay_ms, encoded, 0)

    def _command(self, service: KvService, kind: int, body: bytes, floor: int = 0) -> Call:
        """Return the call that sends one step. A step that is fenced or finds its session in place has succeeded."""

        def call(done: Done) -> None:
            def applied(result: Result | HttpError) -> None:
                done(str(result) if isinstance(result, HttpError) else "")

            step = commands.restore_body(floor or self._floor, kind, body)
            self._store.command(service, commands.RESTORE, step, applied)

        return call


def _restored_node(saved: Node | None, current: Node | None) -> Node | None:
    """Return the record that replaces ``current``."""
    if is_alive(current):
        # The saved node may be another host's, whose name would lock the agent out until that node expires.
        return current
    if saved is None:
        # An internal record is emptied, because its index would go back if it were removed.
        return Node(current.name) if current is not None and current.name.startswith(INTERNAL_PREFIX) else None
    member = member_of(saved)
    if member is not None and member.server and member != member_of(current):
        # Agents must not fail over to the servers of the cluster that saved the snapshot.
        return saved._replace(extra={**saved.extra, AGENT: {"member": list(member._replace(server=False))}})
    return saved


def _ranges(items: Sequence[StoredItem], start: bytes, end: bytes) -> Iterator[bytes]:
    """Yield the bodies of REPLACE_RANGE that cover a shard. ``items`` are in key order."""
    first = bisect_left(items, start, key=lambda item: item.key)
    last = bisect_left(items, end, key=lambda item: item.key) if end else len(items)
    batch: list[StoredItem] = []
    size = 0
    for item in items[first:last]:
        if len(batch) >= _BATCH_ITEMS or size >= _BATCH_BYTES:
            yield commands.replace_range_body(start, item.key, batch)
            start, batch, size = item.key, [], 0
        batch.append(item)
        size += len(item.key) + len(item.value)
    yield commands.replace_range_body(start, end, batch)
