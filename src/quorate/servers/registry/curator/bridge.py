"""Synchronizes the catalog with Curator's service discovery (curator-x-discovery), in both directions.

Curator's znodes are::

    <base>/<service>/<id>     one instance, in Curator's JSON

An instance that a Curator client registers is imported into the catalog, for as long as its znode exists. It is placed
on a catalog node that is named after its address (see ``state.hosts``).

A catalog instance that is not critical is published as a znode, with its ``unique_id`` as the ``<id>``. That znode is
persistent, so a member's failure does not affect it. It has the field ``registry``, which keeps it from being imported
again. If both sides register the same instance (see ``_is_twin``), the Curator client keeps the znode and the catalog
shows its own record. Every member follows the znodes, and the leader writes in both directions.

Other frameworks, such as Dubbo, keep their own payloads under the same base, and their clients cannot read our
payloads. So if other programs have znodes for a service, the registry publishes in their format. A format that the
registry cannot write is *foreign*. A foreign znode is never imported, because its port may speak any protocol. A
service with foreign znodes is *withheld*: the registry publishes nothing there and deletes its own znodes.

Curator deletes and recreates each znode when its client reconnects, so removals are delayed briefly.

New znodes that follow each other closely are created in one multi. Updates and deletions are sent at once. Before a
deletion, any queued new znodes of the same service are sent.
"""

import json
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from ipaddress import ip_address
from itertools import islice
from typing import Any, Final, NamedTuple

from quorate.clients.zookeeper import Reply, UnsentError, requests
from quorate.clients.zookeeper.requests import Request, Stat
from quorate.common.net.http import json_body
from quorate.common.net.time_slicing import in_steps
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.servers.registry.curator.ensemble import Ensemble
from quorate.servers.registry.curator.tree_cache import ChildData
from quorate.servers.registry.registry import OUTCOME_UNKNOWN, UNAVAILABLE, Done, Registry, Transaction
from quorate.servers.registry.state.hosts import node_name
from quorate.servers.registry.state.records import (
    CRITICAL,
    CURATOR,
    SECURE_TAG,
    Instance,
    Key,
    Node,
    compact_json,
    encode_name,
    is_imported,
    to_fields,
)
from quorate.servers.zookeeper.protocol.constants import Code

log = logging.getLogger(__name__)

_MARKER: Final = ("registry", "quorate")
_REMOVAL_DELAY: Final = 1 * SECOND
_FOREIGN_HOLD: Final = 10 * MINUTE
"""How long a service stays withheld after its last foreign znode is gone, in case its providers are restarting."""
_BATCH_INTERVAL: Final = 50 * MILLISECOND
"""The minimum time between two batches of new znodes."""
_BATCH_BYTES: Final = 64 << 10
"""The maximum size of the paths and data in a multi that creates several znodes."""
_STEP_ZNODES: Final = 250
_PORT_MAX: Final = 0xFFFF
_SPRING: Final = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance"
"""The payload class in which Spring Cloud clients keep an instance's metadata."""
_PLAIN: Final = "plain"
"""The format of instances without a payload, which Spring Cloud clients can read too."""
_WRITABLE: Final = (_PLAIN, _SPRING)
_URI: Final = {
    "parts": [
        {"value": "scheme", "variable": True},
        {"value": "://", "variable": False},
        {"value": "address", "variable": True},
        {"value": ":", "variable": False},
        {"value": "port", "variable": True},
    ]
}
_START: Final = b'{"name":'
_END: Final = b"," + compact_json({"serviceType": "DYNAMIC", "uriSpec": _URI, _MARKER[0]: _MARKER[1]})[1:].encode()
"""The constant suffix of each published znode. It is encoded only once, and identifies our znodes without decoding."""


class _Published(NamedTuple):
    """A znode that the registry published."""

    data: bytes
    version: int


class CuratorBridge:
    """Imports Curator's instances and publishes the catalog's.

    ``base`` is a path without a trailing slash. With ``spring``, metadata is published in a payload that only Spring
    Cloud clients can read, unless the service has znodes without a payload.
    """

    def __init__(
        self,
        registry: Registry,
        servers: Sequence[tuple[str, int]],
        base: str,
        credentials: str = "",
        spring: bool = False,
    ) -> None:
        self._spring = spring
        self._env = registry.env
        self._registry = registry
        self._catalog = catalog = registry.catalog
        self._base = base
        self._ensemble = Ensemble(registry.env, servers, credentials, base, self._found, self._settle_all)
        self._published: dict[str, _Published] = {}
        """The published znodes, by path relative to the base."""
        self._imported: dict[str, Instance] = {}
        self._paths: dict[Key, dict[str, None]] = {}
        """The paths of each imported instance. DYNAMIC_SEQUENTIAL clients leave several znodes with one ID."""
        self._gone_until: dict[Key, int] = {}
        """The time until which an imported instance stays although its znodes are gone."""
        self._importing: dict[Key, bool] = {}
        """The instances whose import is being written, each with whether it must be looked at again afterwards."""
        self._desired: dict[str, Key] = {}
        """The instances that should be published, by path."""
        self._queued: dict[str, None] = {}
        """The paths that wait for the next batch of new znodes."""
        self._next_batch = 0
        """The earliest time of that batch, in nanoseconds."""
        self._creating: dict[str, bytes] = {}
        """The data of the znodes being created. It is dropped when the znode is seen or its inputs change."""
        self._formats: dict[str, str] = {}
        """The format of each znode of another program, by path. See ``_format``."""
        self._counts: dict[str, Counter[str]] = {}
        """The number of those znodes, by service and format."""
        self._held: dict[str, int] = {}
        """The time until which a service is withheld although its foreign znodes are gone, in nanoseconds."""
        self._reported: set[str] = set()
        """The withheld services for which a warning has been logged."""
        catalog.listeners.append(self._changed)
        catalog.node_listeners.append(self._node_changed)
        registry.service.role_listeners.append(self._settle_all)
        registry.removers[CURATOR] = self._remove
        for instance in catalog.all().values():
            self._changed(instance.key, None, instance)
        self._ensemble.client.start()

    def stop(self, stopped: Callable[[], None]) -> None:
        """Close the ZooKeeper session, then call ``stopped``."""
        self._ensemble.stop(stopped)

    @property
    def _active(self) -> bool:
        """Whether this member writes: it leads, and it has read the znodes on its current connection."""
        return self._registry.service.leading and self._ensemble.current

    def _remove(self, key: Key, done: Done) -> None:
        """Delete the znodes of an imported instance, and then its record."""

        def plan(transaction: Transaction) -> None:
            found = transaction.instance(key)
            if found is not None and is_imported(found):
                transaction.set(key, None)

        def deleted(reply: Reply) -> None:
            if reply.code in (0, Code.NO_NODE):
                self._remove(key, done)
            else:
                done(f"the znode of {key.id} cannot be deleted: error {reply.code}")

        def synced(current: bool) -> None:
            paths = list(self._paths.get(_twin(key), ()))
            if not current:
                done(f"{key.id} was registered by a Curator client, and its ZooKeeper ensemble cannot be reached")
            elif not paths:
                self._registry.transact(plan, done)
            else:
                try:
                    self._ensemble.client.send(requests.delete(f"{self._base}/{paths[0]}"), deleted)
                except UnsentError as error:
                    done(str(error))

        self._ensemble.sync(synced)

    # ---- importing

    def _found(self, found: list[ChildData], whole: bool) -> Iterator[None]:
        """Apply one batch from ``TreeCache``. A whole subtree is applied in steps, with no writes meanwhile."""
        nodes = {node.path: node for node in found if node.path}
        if whole:
            for path in (*self._published, *self._formats):
                if path not in nodes:
                    nodes[path] = ChildData(path, b"", None)
                elif self._is_as_published(nodes[path]):
                    del nodes[path]  # Skip the unchanged znode, because ``_settle_all`` runs after the load.
        left = iter(nodes.items())
        while batch := dict(islice(left, _STEP_ZNODES if whole else None)):
            self._apply(batch)
            if whole:
                yield

    def _is_as_published(self, node: ChildData) -> bool:
        stat = node.stat
        known = self._published.get(node.path)
        return stat is not None and not stat.ephemeral_owner and known == (node.data, stat.version)

    def _apply(self, nodes: dict[str, ChildData]) -> None:
        touched: dict[Key, None] = {}
        before = {service: self._service_format(service) for service in {_service(path) for path in nodes}}
        for node in nodes.values():
            self._update_znode(node, touched)
        changed = {service for service, was in before.items() if self._format_changed(service, was)}
        for key in touched:
            if not self._paths[key]:
                del self._paths[key]
                until = self._gone_until[key] = self._env.now() + _REMOVAL_DELAY
                self._env.call_at(until, partial(self._gone, key, until))
            self._import(key)
        # Writes come last, because any znode of the batch may forbid them.
        for path, node in nodes.items():
            as_sent = self._creating.pop(path, None) == node.data and path in self._published
            if not as_sent and _service(path) not in changed:
                self._reconcile(path)
        if changed:
            self._settle(changed)

    def _update_znode(self, node: ChildData, touched: dict[Key, None]) -> None:
        path, service = node.path, _service(node.path)
        before = self._imported.pop(path, None)
        if before is not None:
            touched[before.key] = None
            self._paths[before.key].pop(path)
        self._published.pop(path, None)
        if path in self._formats:
            self._counts[service] -= Counter([self._formats.pop(path)])
            if not self._counts[service]:
                del self._counts[service]
        if node.stat is None:
            return
        is_instance = path.count("/") == 1
        if is_instance and not node.stat.ephemeral_owner and _is_marked(node.data):
            self._published[path] = _Published(node.data, node.stat.version)
            return
        fields = _fields(node.data) if is_instance else None
        if found := _format(node, fields):
            self._formats[path] = found
            self._counts.setdefault(service, Counter())[found] += 1
        instance = None if fields is None or found not in _WRITABLE else _instance(service, fields, node.stat)
        if instance is not None:
            self._imported[path] = instance
            self._paths.setdefault(instance.key, {})[path] = None
            touched[instance.key] = None

    def _service_format(self, service: str) -> str:
        """Return the format that the service's znodes require. One foreign znode makes the format foreign."""
        formats = self._counts.get(service, ())
        if not formats:
            return _SPRING if self._spring else _PLAIN
        return min((one for one in formats if one not in _WRITABLE), default=_PLAIN if _PLAIN in formats else _SPRING)

    def _format_changed(self, service: str, before: str) -> bool:
        """Return whether the service's format differs from ``before``.

        If the last foreign znode has gone, keep withholding the service for ``_FOREIGN_HOLD``.
        """
        now = self._service_format(service)
        if now in _WRITABLE and before not in _WRITABLE:
            until = self._held[service] = self._env.now() + _FOREIGN_HOLD

            def release() -> None:
                if self._held.get(service) == until:
                    del self._held[service]
                    self._reported.discard(service)
                    self._settle({service})

            self._env.call_at(until, release)
        return now != before

    def _gone(self, key: Key, until: int) -> None:
        if self._gone_until.get(key) == until:
            del self._gone_until[key]
            self._import(key)

    def _import(self, key: Key) -> None:
        """Update the catalog from the instance's znodes, and republish other APIs' records with the same ID."""
        for record in self._in_catalog(key)[1]:
            self._publish(record, True)
        if key in self._importing:
            self._importing[key] = True
        elif self._active and self._import_changes(key):
            self._importing[key] = False
            # Sync with ZooKeeper first, because another member may have just deleted the znodes and the record.
            self._ensemble.sync(partial(self._write_import, key))

    def _write_import(self, key: Key, current: bool) -> None:
        def plan(transaction: Transaction) -> None:
            for changed, instance in self._import_changes(key).items() if current and self._active else ():
                transaction.set(changed, instance)

        def written(error: str | None) -> None:
            again = self._importing.pop(key)
            if error and error not in (UNAVAILABLE, OUTCOME_UNKNOWN):
                log.warning("%s/%s/%s is not imported: %s", self._base, key.service, key.id, error)
            elif again or error:
                self._import(key)

        self._registry.transact(plan, written)

    def _import_changes(self, key: Key) -> dict[Key, Instance | None]:
        """Return the records to write or remove for a Curator client's instance."""
        imported, records = self._in_catalog(key)
        if key not in self._paths and key in self._gone_until:
            return {}
        changes: dict[Key, Instance | None] = dict.fromkeys(one.key for one in imported)
        if key in self._paths and not any(map(self._is_twin, records)):
            newest = self._newest(key)
            changes[newest.key] = newest
            if _content(newest) in map(_content, imported):
                del changes[newest.key]
        return changes

    def _newest(self, key: Key) -> Instance:
        """Return the instance in a Curator client's latest znode, placed on the node that stands for its address."""
        newest = max((self._imported[path] for path in self._paths[key]), key=lambda instance: instance.modified)
        return newest._replace(node=node_name(newest.address))

    def _is_twin(self, record: Instance) -> bool:
        """Return whether a Curator client has registered the record's ID, with the same znode name or host."""
        key = _twin(record.key)
        if not self._paths.get(key):
            return False
        addresses = filter(None, (record.address, self._catalog.node_of(record).address))
        return record.unique_id == record.id or self._newest(key).node in map(node_name, addresses)

    def _in_catalog(self, key: Key) -> tuple[list[Instance], list[Instance]]:
        """Return the instances with the key's service and ID, as two lists: imported, and from other APIs."""
        found = [one for one in self._catalog.with_id(key.id) if one.service == key.service]
        return list(filter(is_imported, found)), [one for one in found if not is_imported(one)]

    # ---- publishing

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        """Handle a change in the catalog."""
        if _twin(key) in self._paths or (after is not None and is_imported(after)):
            self._env.call_soon(partial(self._import, _twin(key)))
        before, after = (None if one is None or is_imported(one) else one for one in (before, after))
        if before is not None and (after is None or after.unique_id != before.unique_id):
            self._publish(before, False)
        if after is not None:
            self._publish(after, True)

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        """Publish the node's instances again, because they inherit its address and health."""
        for instance in self._catalog.on_node(name):
            if not is_imported(instance):
                self._publish(instance, True)

    def _publish(self, instance: Instance, exists: bool) -> None:
        """Decide whether a record of the registry has a znode."""
        key, path = instance.key, _path(instance)
        if not path:
            return
        healthy = exists and CRITICAL not in (instance.health, self._catalog.node_of(instance).health)
        if healthy and instance.port and not self._is_twin(instance):
            self._desired[path] = key
        elif path in self._desired and (self._desired[path] == key or not self._catalog.instance(self._desired[path])):
            del self._desired[path]
        self._reconcile(path)

    def _settle_all(self) -> None:
        """Reconcile everything, because this member may have become the one that writes."""
        if self._active:
            imported = dict.fromkeys(_twin(key) for key, one in self._catalog.all().items() if is_imported(one))
            in_steps(self._env, list({**self._paths, **imported}), self._import)
            in_steps(self._env, list({**self._published, **self._desired}), self._reconcile)

    def _settle(self, services: set[str]) -> None:
        for path in {**self._published, **self._desired}:
            if _service(path) in services:
                self._reconcile(path)

    def _withheld(self, service: str) -> bool:
        """Return whether the service's subtree belongs to another program. The first time, log why."""
        found = self._service_format(service)
        if found in _WRITABLE and service not in self._held:
            return False
        if service not in self._reported:
            self._reported.add(service)
            log.warning(
                "%s/%s is not updated with the instances of Consul's and Eureka's clients: it %s, and that program's"
                " clients could not read ours. To publish them, set zookeeper.curator_path to another path",
                self._base,
                service,
                "recently held data of another program" if found in _WRITABLE else f"holds {found}",
            )
        return True

    def _reconcile(self, path: str, new: dict[str, bytes] | None = None) -> None:
        """Create, update or delete the znode as needed, if this member leads.

        A missing znode is added to ``new``, or queued if ``new`` is None. The queue holds only paths, so each path is
        reconciled again when its batch is sent.
        """
        self._creating.pop(path, None)
        if path in self._imported or not self._active:
            return
        key, published = self._desired.get(path), self._published.get(path)
        if key is not None and self._withheld(_service(path)):
            key = None
        if key is None and published is not None and _service(path) in map(_service, self._queued):
            # Create the queued znodes first. One of them may replace this instance, and clients must always see at
            # least one of the two.
            self._create_queued()
        if key is None and published is None:
            return
        instance = self._catalog.instance(key) if key is not None else None
        if instance is None:
            if published is not None:
                self._send(requests.delete(f"{self._base}/{path}", published.version), path)
        elif published is not None:
            if published.data != (data := self._data(instance)):
                self._send(requests.set_data(f"{self._base}/{path}", data, published.version), path)
        elif new is not None:
            new[path] = self._data(instance)
        else:
            if not self._queued:
                self._env.call_at(max(self._env.now(), self._next_batch), self._create_queued)
            self._queued[path] = None

    def _create_queued(self) -> None:
        self._next_batch = self._env.now() + _BATCH_INTERVAL
        queued, self._queued = self._queued, {}
        batch: dict[str, bytes] = {}
        size = 0
        for path, data in self._missing(queued).items():
            if batch and size + len(path) + len(data) > _BATCH_BYTES:
                self._create(batch)
                batch, size = {}, 0
            batch[path] = data
            size += len(path) + len(data)
        if batch:
            self._create(batch)

    def _missing(self, paths: Iterable[str]) -> dict[str, bytes]:
        """Reconcile the paths, and return the data of the znodes that must be created."""
        new: dict[str, bytes] = {}
        for path in paths:
            self._reconcile(path, new)
        return new

    def _create(self, batch: dict[str, bytes]) -> None:
        """Create the znodes in one multi. If that is refused, create each alone, so that none holds up the others."""

        def done(reply: Reply) -> None:
            if reply.code == 0:
                return
            for path in batch:
                self._creating.pop(path, None)
            if len(batch) == 1:
                self._on_reply(next(iter(batch)), reply)
            elif not reply.unknown:
                for path, data in self._missing(batch).items():
                    self._create({path: data})

        written = {f"{self._base}/{path}": data for path, data in batch.items()}
        # Create each znode and then set its data, so that it never has version 0. That distinguishes it from a znode
        # that a Curator client has created in its place.
        operations = [requests.create(whole) for whole in written]
        operations += [requests.set_data(whole, data, 0) for whole, data in written.items()]
        try:
            for whole in written:
                self._ensemble.prepare_parent(whole)
            request = requests.multi(operations)
            self._ensemble.client.send(request, self._ensemble.cache.track(request, written, 2, done))
        except UnsentError:
            return  # The next connection reconciles everything.
        self._creating.update(batch)

    def _data(self, instance: Instance) -> bytes:
        payload = None
        if self._service_format(instance.service) == _SPRING:
            metadata = {"instance_status": "UP", **instance.meta}
            payload = {"@class": _SPRING, "id": instance.service, "name": instance.service, "metadata": metadata}
        fields = {
            "name": instance.service,
            "id": instance.unique_id,
            "address": instance.address or self._catalog.node_of(instance).address,
            "port": instance.port,
            "sslPort": instance.port if instance.secure else None,
            "payload": payload,
            "registrationTimeUTC": instance.created_ms,
        }
        return compact_json(fields)[:-1].encode() + _END

    def _send(self, request: Request, path: str) -> None:
        try:
            self._ensemble.client.send(request, partial(self._on_reply, path))
        except UnsentError:
            return  # The next connection reconciles everything.

    def _on_reply(self, path: str, reply: Reply) -> None:
        """Handle the result of a write to one znode. After a conflict, a watch event leads to the next attempt."""
        if reply.code == Code.NO_NODE and path in self._desired:
            self._create_parents(f"{self._base}/{_service(path)}", path)
        elif reply.code not in (0, Code.NO_NODE, Code.NODE_EXISTS, Code.BAD_VERSION, Code.CONNECTION_LOSS):
            log.warning("%s/%s cannot be written: error %d", self._base, path, reply.code)

    def _create_parents(self, parent: str, path: str) -> None:
        """Create the parents as container znodes, as Curator does."""

        def on_created(reply: Reply) -> None:
            nearest = f"{self._base}/{_service(path)}"
            if reply.code == Code.NO_NODE:
                self._create_parents(parent.rpartition("/")[0], path)
            elif reply.code not in (0, Code.NODE_EXISTS):
                return
            elif parent != nearest and path in self._desired:
                # Create the service's znode too, because the next batch would fail as a whole without it.
                self._create_parents(nearest, path)
            else:
                self._reconcile(path)

        try:
            self._ensemble.client.send(requests.create(parent, container=True), on_created)
        except UnsentError:
            return


def _path(instance: Instance) -> str:
    """Return the instance's path relative to the base; empty if Curator clients could not name the service."""
    name, id = instance.service, instance.unique_id
    if "/" in name or not name.isprintable() or name in (".", "..", ""):
        return ""
    return f"{name}/{encode_name(id) if '/' in id or not id.isprintable() or id in ('.', '..') else id}"


def _twin(key: Key) -> Key:
    """Return the bridge's own key for the service and ID."""
    return Key(key.service, key.id, CURATOR)


def _service(path: str) -> str:
    return path.partition("/")[0]


def _format(node: ChildData, fields: dict[str, Any] | None) -> str:
    """Return ``_PLAIN``, ``_SPRING`` or a description of foreign data for a znode; empty for a mere parent.

    ``fields`` is the znode's JSON object, if it is at the depth of an instance.
    """
    if "/" not in node.path:
        assert node.stat is not None
        return "data of another program" if node.stat.ephemeral_owner or not _is_blank(node.data) else ""
    if fields is None or not all(isinstance(fields.get(name), str) for name in ("id", "address")):
        return "znodes that are not in Curator's format"
    payload = fields.get("payload")
    if payload is None:
        return _PLAIN
    name = payload.get("@class") if isinstance(payload, dict) else None
    return _SPRING if name == _SPRING else f"instances with a payload of the class {name or 'unknown'!r:.200}"


def _is_marked(data: bytes) -> bool:
    """Return whether a znode's data has the registry's marker."""
    return (data.endswith(_END) and data.startswith(_START)) or (_fields(data) or {}).get(_MARKER[0]) == _MARKER[1]


def _is_blank(data: bytes) -> bool:
    """Return whether a znode was created without data. Curator then stores the IP address of its host."""
    try:
        return not data or bool(ip_address(data.decode()))
    except ValueError:
        return False


def _fields(data: bytes) -> dict[str, Any] | None:
    try:
        found = json_body.loads(data)
    except ValueError, RecursionError:
        return None
    return found if isinstance(found, dict) else None


def _instance(service: str, fields: dict[str, Any], stat: Stat) -> Instance | None:
    """Convert Curator's JSON to an instance. Return None if it is disabled or has no usable address."""
    id, address = fields.get("id"), fields.get("address")
    port = fields.get("sslPort") or fields.get("port") or 0
    if not isinstance(id, str) or not isinstance(address, str) or type(port) is not int or not 0 <= port <= _PORT_MAX:
        return None
    if fields.get("enabled") is False:
        return None
    payload = fields.get("payload")
    metadata = payload.get("metadata") if isinstance(payload, dict) else None
    meta = metadata if isinstance(metadata, dict) else {}
    return Instance(
        service,
        id,
        CURATOR,
        address,
        port,
        tags=(SECURE_TAG,) if fields.get("sslPort") else (),
        meta={name: value for name, value in meta.items() if isinstance(value, str)},
        source=CURATOR,
        extra={CURATOR: fields},
        modified=stat.mzxid,
    )


def _content(instance: Instance) -> str:
    return json.dumps(to_fields(instance))
