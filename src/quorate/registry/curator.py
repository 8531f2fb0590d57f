"""Synchronizes the catalog with Curator's service discovery (curator-x-discovery), in both directions.

Curator's znodes are::

    <base>/<service>/<id>     one instance, in Curator's JSON

An instance that a Curator client registers is imported into the catalog, on the node ``CURATOR``, while its znode
exists. A catalog instance that is not critical is published as a znode. That znode is persistent, so a member's failure
does not affect it, and has the field ``registry``, which keeps it from being imported again. If both sides register the
same ID, the Curator client keeps the znode and the catalog shows its own record.

Curator deletes and recreates each znode when its client reconnects, so removals are delayed briefly.
"""

import json
import logging
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from quorate.common.environment import MILLISECOND, Environment
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.members import Members
from quorate.registry.catalog.records import CRITICAL, Instance, Key, Node, encode_name
from quorate.registry.catalog.tree_cache import ChildData
from quorate.zookeeper.client import Reply, UnsentError, requests
from quorate.zookeeper.client.requests import Request, Stat
from quorate.zookeeper.protocol.constants import Code

log = logging.getLogger(__name__)

CURATOR: Final = "curator"
"""The node and the source of instances that Curator clients registered."""
_MARKER: Final = ("registry", "quorate")
_REMOVAL_DELAY: Final = 1000 * MILLISECOND
_PORT_MAX: Final = 0xFFFF
_SPRING: Final = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance"
"""The payload class in which Spring Cloud clients keep an instance's metadata."""
_URI: Final = {
    "parts": [
        {"value": "scheme", "variable": True},
        {"value": "://", "variable": False},
        {"value": "address", "variable": True},
        {"value": ":", "variable": False},
        {"value": "port", "variable": True},
    ]
}


class _Published(NamedTuple):
    """A znode that the registry published."""

    data: bytes
    version: int


class CuratorBridge:
    """Imports Curator's instances and publishes the catalog's.

    ``base`` is a path without a trailing slash. With ``spring``, metadata is published in a payload that only Spring
    Cloud clients can read.
    """

    def __init__(
        self,
        env: Environment,
        ensemble: Ensemble,
        members: Members,
        catalog: Catalog,
        base: str,
        spring: bool = False,
    ) -> None:
        self._spring = spring
        self._env = env
        self._ensemble = ensemble
        self._members = members
        self._catalog = catalog
        self._base = base
        self._published: dict[str, _Published] = {}
        """The published znodes, by path relative to the base."""
        self._imported: dict[str, Instance] = {}
        self._paths: dict[Key, dict[str, None]] = {}
        """The paths of each imported instance. DYNAMIC_SEQUENTIAL clients leave several znodes with one ID."""
        self._wanted: dict[str, Key] = {}
        """The instances that should be published, by path."""
        ensemble.follow(base, self._found)
        catalog.listeners.append(self._changed)

    def remove(self, key: Key, done: Callable[[str], None]) -> None:
        """Delete the znodes of an imported instance."""
        paths = list(self._paths.get(key, ()))

        def deleted(reply: Reply) -> None:
            if reply.code not in (0, Code.NO_NODE):
                done(f"{self._base}/{paths[0]} cannot be deleted: error {reply.code}")
            elif len(paths) > 1:
                paths.pop(0)
                submit()
            else:
                self._ensemble.after(removed)

        def removed(_: bool) -> None:
            self._remove_imported(key, 0)
            done("")

        def submit() -> None:
            try:
                self._ensemble.submit(requests.delete(f"{self._base}/{paths[0]}"), deleted)
            except UnsentError as error:
                done(str(error))

        if paths:
            submit()
        else:
            done("")

    # ---- importing

    def _found(self, found: list[ChildData], whole: bool) -> None:
        self._catalog.begin()
        touched: dict[Key, int] = {}
        seen: set[str] = set()
        for node in found:
            if node.path.count("/") == 1:
                seen.add(node.path)
                self._update_znode(node, touched)
        if whole:
            for path in [path for path in (*self._published, *self._imported) if path not in seen]:
                self._update_znode(ChildData(path, b"", None, 0), touched)
        for key, zxid in touched.items():
            self._import(key, zxid)

    def _update_znode(self, node: ChildData, touched: dict[Key, int]) -> None:
        path = node.path
        before = self._imported.pop(path, None)
        if before is not None:
            touched[before.key] = node.zxid
            self._paths[before.key].pop(path)
        self._published.pop(path, None)
        if node.stat is not None:
            fields = _fields(node.data)
            if fields is not None and fields.get(_MARKER[0]) == _MARKER[1]:
                self._published[path] = _Published(node.data, node.stat.version)
            elif fields is not None:
                instance = _instance(path.partition("/")[0], fields, node.stat)
                if instance is not None:
                    self._imported[path] = instance
                    self._paths.setdefault(instance.key, {})[path] = None
                    touched[instance.key] = node.zxid
        self._reconcile(path)

    def _import(self, key: Key, zxid: int) -> None:
        """Update the catalog from the instance's current znodes."""
        paths = self._paths.get(key, {})
        known = self._catalog.instance(key)
        if not paths:
            self._paths.pop(key, None)
            if known is not None:
                self._env.call_at(self._env.now() + _REMOVAL_DELAY, lambda: self._remove_imported(key, zxid))
            return
        newest = max((self._imported[path] for path in paths), key=lambda instance: instance.modified)
        if self._catalog.instance(Key(key.service, key.id)) is not None:
            self._catalog.remove(key, zxid)
        elif known is None or _content(known) != _content(newest):
            if CURATOR not in self._catalog.nodes():
                self._catalog.put_node(Node(CURATOR, modified=newest.modified, created=newest.created))
            self._catalog.put(newest)

    def _remove_imported(self, key: Key, zxid: int) -> None:
        if key not in self._paths:
            self._catalog.begin()
            self._catalog.remove(key, zxid)
            if not self._catalog.on_node(CURATOR):
                self._catalog.remove_node(CURATOR, zxid)

    # ---- publishing

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        """Handle a change in the catalog."""
        if key.node == CURATOR:
            return
        twin = Key(key.service, key.id, CURATOR)
        if twin in self._paths and (before is None) != (after is None):
            # Update the twin at once, so that readers always see one of the two.
            self._import(twin, 0)
        path = _path(key)
        if not path:
            return
        if after is not None and after.health != CRITICAL and after.port:
            self._wanted[path] = key
        elif self._wanted.get(path) == key:
            del self._wanted[path]
        self._reconcile(path)

    def settle(self) -> None:
        """Reconcile all published znodes, because another member may have left work undone."""
        for path in {**self._published, **self._wanted}:
            self._reconcile(path)

    def _reconcile(self, path: str) -> None:
        """Create, update or delete the znode as needed, if this member is responsible for it."""
        if path in self._imported or not self._ensemble.loaded or not self._members.chosen(path):
            return
        key, published = self._wanted.get(path), self._published.get(path)
        instance = self._catalog.instance(key) if key is not None else None
        whole = f"{self._base}/{path}"
        if instance is None:
            if published is not None:
                self._send(requests.delete(whole, published.version), path)
            return
        data = self._data(instance)
        if published is None:
            # A published znode never has version 0, which is that of a replacement by a Curator client.
            operations = [self._ensemble.create(whole, data), requests.set_data(whole, data, 0)]
            self._send(requests.multi(operations), path)
        elif published.data != data:
            self._send(requests.set_data(whole, data, published.version), path)

    def _data(self, instance: Instance) -> bytes:
        node = self._catalog.nodes().get(instance.node)
        payload = None
        if self._spring:
            metadata = {"instance_status": "UP", **instance.meta}
            payload = {"@class": _SPRING, "id": instance.service, "name": instance.service, "metadata": metadata}
        fields = {
            "name": instance.service,
            "id": instance.id,
            "address": instance.address or (node.address if node is not None else ""),
            "port": instance.port,
            "sslPort": None,
            "payload": payload,
            "registrationTimeUTC": instance.created_ms,
            "serviceType": "DYNAMIC",
            "uriSpec": _URI,
            _MARKER[0]: _MARKER[1],
        }
        return json.dumps(fields, separators=(",", ":"), ensure_ascii=False).encode()

    def _send(self, request: Request, path: str) -> None:
        def done(reply: Reply) -> None:
            if reply.code == Code.NO_NODE and path in self._wanted:
                self._create_parents(f"{self._base}/{path}".rpartition("/")[0], path)
            elif reply.code not in (0, Code.NO_NODE, Code.NODE_EXISTS, Code.BAD_VERSION, Code.CONNECTION_LOSS):
                log.warning("%s/%s cannot be written: error %d", self._base, path, reply.code)

        try:
            self._ensemble.submit(request, done)
        except UnsentError:
            return  # The next connection reconciles everything.

    def _create_parents(self, parent: str, path: str) -> None:
        """Create the parents as container znodes, as Curator does."""

        def on_created(reply: Reply) -> None:
            if reply.code in (0, Code.NODE_EXISTS):
                self._reconcile(path)
            elif reply.code == Code.NO_NODE:
                self._create_parents(parent.rpartition("/")[0], path)

        try:
            self._ensemble.submit(self._ensemble.create(parent, container=True), on_created)
        except UnsentError:
            return


def _path(key: Key) -> str:
    """Return the instance's path relative to the base; empty if Curator clients could not name the service."""
    name, id = key.service, key.id
    if "/" in name or not name.isprintable() or name in (".", "..", ""):
        return ""
    return f"{name}/{encode_name(id) if '/' in id or not id.isprintable() or id in ('.', '..') else id}"


def _fields(data: bytes) -> dict[str, Any] | None:
    try:
        found = json.loads(data)
    except (ValueError, RecursionError):
        return None
    return found if isinstance(found, dict) else None


def _instance(service: str, fields: dict[str, Any], stat: Stat) -> Instance | None:
    """Convert Curator's JSON to an instance. Return None if it is disabled or has no usable address."""
    id, address = fields.get("id"), fields.get("address")
    port = fields.get("port") or fields.get("sslPort") or 0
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
        meta={name: value for name, value in meta.items() if isinstance(value, str)},
        source=CURATOR,
        extra={CURATOR: fields},
        created=stat.czxid,
        modified=stat.mzxid,
        created_ms=stat.ctime,
        modified_ms=stat.mtime,
    )


def _content(instance: Instance) -> Instance:
    return instance._replace(created=0, modified=0, created_ms=0, modified_ms=0)
