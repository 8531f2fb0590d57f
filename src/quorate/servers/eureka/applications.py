"""The catalog by application, as Eureka clients fetch it: in full, or as a delta with a hash code of the whole.

Like Eureka's ``ResponseCache``, this module builds each response once for all clients until the next change. It also
caches the encoding of each instance, and of each block of the full list and the delta (see ``listing``), until that
instance or block changes.
"""

import json
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Mapping
from itertools import count
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.common.net.backlog import Backlog
from quorate.servers.eureka.instance_info import (
    DELETED,
    MODIFIED,
    address_of,
    app_name,
    compact,
    instance_info,
)
from quorate.servers.eureka.listing import (
    JSON,
    Encoding,
    Format,
    Listing,
    Position,
    application_body,
    applications_body,
)
from quorate.servers.eureka.statuses import DOWN, SOURCE, status
from quorate.servers.eureka.xml_codec import element
from quorate.servers.registry.state.catalog import Catalog
from quorate.servers.registry.state.records import CRITICAL, UP, Instance, Key, Node
from quorate.servers.registry.timings import DELTA_RETENTION

_DROP_BATCH_SIZE: Final = 500
"""The number of old changes that are dropped in one time slice."""
_FULL_VERSION: Final = 1
_PARTIAL_VERSION: Final = -1


BodyCallback = Callable[[bytes], None]


class _EncodedInstance:
    """An instance as a list shows it, with its cached encodings.

    If ``action`` is empty, the action type in the instance's record is used.
    """

    def __init__(self, instance: Instance, node: Node, action: str = "", evicted_ms: int = 0) -> None:
        self.instance = instance
        self.node = node
        self.app = app_name(instance.service)
        # If a node is critical, its instances are down.
        lost = node.health == CRITICAL
        found = status(instance)
        self.status = DOWN if lost and found == UP else found
        self._action = action
        self._evicted_ms = evicted_ms
        self._texts: dict[tuple[str, bool], str] = {}

    def fields(self) -> dict[str, Any]:
        """Return the instance's ``InstanceInfo`` fields."""
        fields = instance_info(self.instance, self.node.address, self._action)
        fields["status"] = self.status
        fields["leaseInfo"]["evictionTimestamp"] = self._evicted_ms
        return fields

    def text(self, format: Format) -> str:
        """Return the encoded instance."""
        kind = format.type, format.compact
        if kind not in self._texts:
            fields = compact(self.fields()) if format.compact else self.fields()
            self._texts[kind] = (
                json.dumps(fields, separators=(",", ":")) if format.type == JSON else element("instance", fields)
            )
        return self._texts[kind]


class _Change(NamedTuple):
    until: int
    position: Position


class Applications:
    """Follows the catalog and builds the responses that list applications."""

    def __init__(self, env: Environment, catalog: Catalog, backlog: Backlog) -> None:
        self._env = env
        self._backlog = backlog
        self._catalog = catalog
        self._names: dict[str, dict[str, None]] = {}
        """The services of each application. Their names may differ in case."""
        self._encoded: dict[Key, _EncodedInstance] = {}
        self._qualified: dict[str, list[Key]] = {}
        """The instances whose Eureka ID includes the node and so differs from their own ID, keyed by Eureka ID."""
        self._by_address: dict[tuple[str, str], set[Key]] = {}
        """The instances by (field name, VIP address)."""
        self._whole = Listing()
        self._delta = Listing()
        """The delta. It keeps each application's changes in order.

        The order matters because an ID that moves to another node is first deleted and then added.
        """
        self._sequence = count()
        self._statuses: dict[str, int] = {}
        """The number of instances with each status."""
        self._changes: OrderedDict[Key, _Change] = OrderedDict()
        """The recent changes, oldest first."""
        self._responses: dict[tuple[object, Format], bytes | list[BodyCallback]] = {}
        """The cached bodies. A body that is still being built has a list of waiting callbacks instead."""
        self._responses_version = -1
        for key, instance in catalog.all().items():
            self._changed(key, None, instance)
        catalog.listeners.append(self._changed)
        catalog.node_listeners.append(self._node_changed)

    # ---- one instance

    def find(self, app: str, id: str) -> Instance | None:
        """Return the instance with this Eureka ID, or None. ``app`` is in upper case."""
        return next((instance for instance in self._with_id(id) if app_name(instance.service) == app), None)

    def services(self, app: str) -> list[str]:
        """Return the services of an application. Their names differ only in case."""
        return list(self._names.get(app, ()))

    def with_id(self, id: str) -> Instance | None:
        """Return the instance with this Eureka ID in any application, or None."""
        return next(iter(self._with_id(id)), None)

    def _with_id(self, id: str) -> list[Instance]:
        found = [instance for instance in self._catalog.with_id(id) if instance.unique_id == id]
        return found + [self._encoded[key].instance for key in self._qualified.get(id, ())]

    def fields(self, instance: Instance) -> dict[str, Any]:
        """Return the ``InstanceInfo`` fields of an instance, even if it has since changed or been removed."""
        known = self._encoded.get(instance.key)
        if known is None or known.instance is not instance:
            known = _EncodedInstance(instance, self._catalog.node_of(instance))
        return known.fields()

    def _write(self, key: Key, instance: Instance | None) -> None:
        """Discard the instance's cached encodings, and update the full list, the status counts and the indexes."""
        old = self._encoded.pop(key, None)
        if old is not None:
            self._whole.remove((old.app, key))
            self._count(old.status, -1)
            for address in _addresses(old.instance):
                self._by_address[address].remove(key)
                if not self._by_address[address]:
                    del self._by_address[address]
            if (id := old.instance.unique_id) != key.id:
                self._qualified[id].remove(key)
                if not self._qualified[id]:
                    del self._qualified[id]
        if instance is not None:
            new = self._encoded[key] = _EncodedInstance(instance, self._catalog.node_of(instance))
            self._whole.add((new.app, key), new)
            self._count(new.status, 1)
            for address in _addresses(instance):
                self._by_address.setdefault(address, set()).add(key)
            if (id := instance.unique_id) != key.id:
                self._qualified.setdefault(id, []).append(key)

    def _count(self, status: str, change: int) -> None:
        self._statuses[status] = self._statuses.get(status, 0) + change
        if not self._statuses[status]:
            del self._statuses[status]

    # ---- responses

    def whole(self, format: Format, callback: BodyCallback) -> None:
        """Pass the body that lists all applications to ``callback``."""
        self._cached("whole", format, lambda: self._whole.body(_FULL_VERSION, self.hash_code(), format), callback)

    def one(self, app: str, format: Format, callback: BodyCallback) -> bool:
        """Pass the body for one application to ``callback``. Return False if it does not exist."""

        def write() -> Encoding:
            instances = [instance for name in self._names[app] for instance in self._catalog.instances(name)]
            return application_body([self._encoded[instance.key] for instance in instances], format)

        if app in self._names:
            self._cached(("one", app), format._replace(gzip=False), write, callback)
        return app in self._names

    def with_address(self, field: str, address: str, format: Format, callback: BodyCallback) -> None:
        """Pass the body for a VIP address to ``callback``. ``field`` is "vipAddress" or "secureVipAddress"."""
        format, keys = format._replace(gzip=False), self._by_address.get((field, address), ())

        def write() -> Encoding:
            entries = sorted([self._encoded[key] for key in sorted(keys)], key=lambda entry: entry.app)
            hash_code = _hash_code(Counter([entry.status for entry in entries]))
            return applications_body(entries, _PARTIAL_VERSION, hash_code, format)

        # Unknown addresses share one body, so that clients cannot fill the cache.
        self._cached((field, address) if keys else None, format, write, callback)

    def changes(self, format: Format, callback: BodyCallback) -> None:
        """Pass the delta to ``callback``: each instance that changed in the last three minutes, and the hash code.

        Its version is the catalog's index. A client that sees the same version again, from any member, skips the delta.
        """
        if self._drop_old_changes():
            self._backlog.run(lambda: self.changes(format, callback))
            return
        version = self._catalog.index
        self._cached("changes", format, lambda: self._delta.body(version, self.hash_code(), format), callback)

    def hash_code(self) -> str:
        """Return the count of instances per status, which a client compares with its own copy."""
        return _hash_code(self._statuses)

    def _cached(self, name: object, format: Format, write: Callable[[], Encoding], callback: BodyCallback) -> None:
        """Pass the cached body to ``callback``, or build it first, in time slices because it may be large."""
        if self._responses_version != self._catalog.changes:
            # Bodies that are still being built from older data go only to the clients that already wait.
            self._responses = {}
            self._responses_version = self._catalog.changes
        responses, key = self._responses, (name, format)
        found = responses.get(key)
        if isinstance(found, bytes):
            callback(found)
        elif found is not None:
            found.append(callback)
        else:
            waiting = responses[key] = [callback]

            def make(encoding: Encoding) -> Iterator[None]:
                body = yield from encoding
                responses[key] = body
                for one in waiting:
                    one(body)

            self._backlog.run_steps(make(write()))

    # ---- updates from the catalog

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        app = app_name(key.service)
        if after is not None:
            self._names.setdefault(app, {})[key.service] = None
        elif key.service not in self._catalog.services():
            names = self._names.get(app, {})
            names.pop(key.service, None)
            if not names:
                self._names.pop(app, None)
        old = self._encoded.get(key)
        self._write(key, after)
        if after is None:
            assert old is not None, "a change must have an old or a new record"
            entry = _EncodedInstance(old.instance, old.node, DELETED, self._env.wall_ms())
        elif before is None or SOURCE in after.extra:
            # A record from Eureka stores its own action type, and a record from any other API is shown as added.
            entry = self._encoded[key]
        else:
            entry = _EncodedInstance(after, self._encoded[key].node, MODIFIED)
        if key in self._changes:
            self._delta.remove(self._changes.pop(key).position)
        change = self._changes[key] = _Change(self._env.now() + DELTA_RETENTION, (app, next(self._sequence)))
        self._delta.add(change.position, entry)
        # Dropping two old changes for each new one is enough to keep up. A higher limit would slow down a log entry
        # that has many changes.
        self._drop_old_changes(2)

    def _drop_old_changes(self, limit: int = _DROP_BATCH_SIZE) -> bool:
        """Drop up to ``limit`` changes that are too old for the delta, and return whether more may be left."""
        now = self._env.now()
        for _ in range(limit):
            if not self._changes or next(iter(self._changes.values())).until > now:
                return False
            self._delta.remove(self._changes.popitem(last=False)[1].position)
            self._responses_version = -1
        return True

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        """Encode the node's instances again, because they inherit its address and health."""
        for instance in self._catalog.on_node(name):
            old, node = self._encoded.get(instance.key), self._catalog.node_of(instance)
            if old is not None and (old.node.health, old.node.address) != (node.health, node.address):
                # Add the change to the delta too. Otherwise, clients would see it only when a mismatch of the hash code
                # makes them fetch the full list.
                self._changed(instance.key, instance, instance)


def _addresses(instance: Instance) -> set[tuple[str, str]]:
    fields = "vipAddress", "secureVipAddress"
    return {(field, address) for field in fields for address in address_of(instance, field).split(",") if address}


def _hash_code(counts: Mapping[str, int]) -> str:
    return "".join([f"{name}_{counts[name]}_" for name in sorted(counts)])
