"""The instances by application, as Eureka clients fetch it: in full, or as a delta with a hash code of the whole.

Like Eureka's ``ResponseCache``, this module builds each response once for all clients until the next change. It also
caches the encoding of each instance, and of each block of the full list and the delta (see ``listing``), until that
instance or block changes.
"""

import json
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Mapping
from itertools import count
from typing import Any, Final, NamedTuple, TypeVar

from quorate.common.environment import Environment
from quorate.common.net.backlog import Backlog
from quorate.servers.eureka.instance_info import (
    DELETED,
    MODIFIED,
    InstanceId,
    address_of,
    app_name,
    compact,
    instance_info,
    lease_duration,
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
from quorate.servers.eureka.timings import DELTA_RETENTION, ENCODING_RETENTION
from quorate.servers.eureka.xml_codec import element
from quorate.servers.registry.state.records import CRITICAL, UP, Instance, Key, Node

_DROP_BATCH_SIZE: Final = 500
"""The number of old changes that are dropped in one time slice."""
_FULL_VERSION: Final = 1
_PARTIAL_VERSION: Final = -1
_NO_NODE: Final = Node("")

BodyCallback = Callable[[bytes], None]
Name = TypeVar("Name")
Index = dict[Name, dict[Key, None]]


class ListedInstance:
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
        self.renewal_ms = 0
        """Eureka's ``lastRenewalTimestamp``, or 0 if the lease was not renewed since the last change."""
        self.texts: dict[tuple[str, bool], str] = {}

    def fields(self) -> dict[str, Any]:
        """Return the instance's ``InstanceInfo`` fields."""
        fields = instance_info(self.instance, self.node.address, self._action)
        fields["status"] = self.status
        fields["leaseInfo"]["evictionTimestamp"] = self._evicted_ms
        if self.renewal_ms:
            fields["leaseInfo"]["lastRenewalTimestamp"] = self.renewal_ms
        return fields

    def text(self, format: Format) -> str:
        """Return the encoded instance."""
        kind = format.type, format.compact
        if kind not in self.texts:
            fields = compact(self.fields()) if format.compact else self.fields()
            self.texts[kind] = (
                json.dumps(fields, separators=(",", ":")) if format.type == JSON else element("instance", fields)
            )
        return self.texts[kind]


class _Change(NamedTuple):
    until: int
    position: Position


class Applications:
    """The instances that a server lists, and the responses that list them.

    They are the server's *own* instances, and the *foreign* ones that the catalog has from other APIs.
    """

    def __init__(self, env: Environment, backlog: Backlog) -> None:
        self._env = env
        self._backlog = backlog
        self._encoded: dict[Key, ListedInstance] = {}
        """All instances. The key of an own instance has no node."""
        self._by_app: Index[str] = {}
        self._by_id: Index[str] = {}
        """The instances by their Eureka ID."""
        self._names: dict[str, Counter[str]] = {}
        """The number of instances in the services of each application. Their names may differ in case."""
        self._by_address: Index[tuple[str, str]] = {}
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
        self._version = 0
        self._encodings_expire_at = env.now() + ENCODING_RETENTION

    # ---- one instance

    def find(self, id_: InstanceId) -> ListedInstance | None:
        """Return the instance, or None."""
        return next((entry for entry in self._with_id(id_[1]) if entry.app == id_[0]), None)

    def services(self, app: str) -> list[str]:
        """Return the services of an application. Their names differ only in case."""
        return list(self._names.get(app, ()))

    def with_id(self, id: str) -> ListedInstance | None:
        """Return the instance with this Eureka ID in any application, or None."""
        return next(iter(self._with_id(id)), None)

    def _with_id(self, id: str) -> list[ListedInstance]:
        """Return the instances with this Eureka ID, the own ones first."""
        return [self._encoded[key] for key in sorted(self._by_id.get(id, ()), key=lambda key: key.node)]

    def _remove(self, key: Key) -> ListedInstance | None:
        """Remove an instance from the full list, the counts and the indexes. Return it, or None."""
        old = self._encoded.pop(key, None)
        if old is not None:
            self._whole.remove((old.app, key))
            self._count(old.status, -1)
            _discard(self._by_app, old.app, key)
            _discard(self._by_id, old.instance.unique_id, key)
            for address in _addresses(old.instance):
                _discard(self._by_address, address, key)
            self._names[old.app] -= Counter([key.service])
            if not self._names[old.app]:
                del self._names[old.app]
        return old

    def _add(self, key: Key, new: ListedInstance) -> None:
        self._encoded[key] = new
        self._whole.add((new.app, key), new)
        self._count(new.status, 1)
        self._by_app.setdefault(new.app, {})[key] = None
        self._by_id.setdefault(new.instance.unique_id, {})[key] = None
        for address in _addresses(new.instance):
            self._by_address.setdefault(address, {})[key] = None
        if new.app not in self._names:
            self._names[new.app] = Counter()
        self._names[new.app][key.service] += 1

    def _count(self, status: str, change: int) -> None:
        self._statuses[status] = self._statuses.get(status, 0) + change
        if not self._statuses[status]:
            del self._statuses[status]

    # ---- responses

    def own_body(self, format: Format, callback: BodyCallback) -> None:
        """Pass the body that lists only the server's own instances to ``callback``. A peer copies them."""

        def write() -> Encoding:
            return _partial_body([entry for key, entry in self._encoded.items() if not key.node], format)

        self._cached("own", format, write, callback)

    def whole(self, format: Format, callback: BodyCallback) -> None:
        """Pass the body that lists all applications to ``callback``."""
        self._cached("whole", format, lambda: self._whole.body(_FULL_VERSION, self.hash_code(), format), callback)

    def one(self, app: str, format: Format, callback: BodyCallback) -> bool:
        """Pass the body for one application to ``callback``. Return False if it does not exist."""

        def write() -> Encoding:
            return application_body([self._encoded[key] for key in sorted(self._by_app[app])], format)

        if app in self._names:
            self._cached(("one", app), format._replace(gzip=False), write, callback)
        return app in self._names

    def with_address(self, field: str, address: str, format: Format, callback: BodyCallback) -> None:
        """Pass the body for a VIP address to ``callback``. ``field`` is "vipAddress" or "secureVipAddress"."""
        format, keys = format._replace(gzip=False), self._by_address.get((field, address), ())

        def write() -> Encoding:
            return _partial_body([self._encoded[key] for key in sorted(keys)], format)

        # Unknown addresses share one body, so that clients cannot fill the cache.
        self._cached((field, address) if keys else None, format, write, callback)

    def changes(self, format: Format, callback: BodyCallback) -> None:
        """Pass the delta to ``callback``: each instance that changed in the last three minutes, and the hash code.

        A client that sees the same version again, from any server, skips the delta. So the version is a timestamp.
        """
        if self._drop_old_changes():
            self._backlog.run(lambda: self.changes(format, callback))
            return
        version = self._version
        self._cached("changes", format, lambda: self._delta.body(version, self.hash_code(), format), callback)

    def hash_code(self) -> str:
        """Return the count of instances per status, which a client compares with its own copy."""
        return _hash_code(self._statuses)

    def _cached(self, name: object, format: Format, write: Callable[[], Encoding], callback: BodyCallback) -> None:
        """Pass the cached body to ``callback``, or build it first, in time slices because it may be large."""
        if self._env.now() >= self._encodings_expire_at:
            self._drop_encodings()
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

    def _drop_encodings(self) -> None:
        """Encode the instances anew, so that the lists show their recent heartbeats."""
        self._encodings_expire_at = self._env.now() + ENCODING_RETENTION
        self._responses = {}
        self._whole.drop_encodings()
        for entry in self._encoded.values():
            entry.texts = {}

    # ---- updates

    def renewed(self, id_: InstanceId) -> None:
        """Note that the lease of an own instance was renewed. As in Eureka, the time is one lease ahead."""
        entry = self._encoded[_own_key(id_)]
        entry.renewal_ms = self._env.wall_ms() + 1000 * lease_duration(entry.instance)

    def set_own(self, id_: InstanceId, instance: Instance | None) -> None:
        """Add, replace or remove one of the server's own instances."""
        self._set(_own_key(id_), instance, _NO_NODE)

    def set_foreign(self, key: Key, instance: Instance | None, node: Node = _NO_NODE) -> None:
        """Add, replace or remove an instance of the catalog, which is on ``node``."""
        self._set(key, instance, node)

    def set_node(self, key: Key, node: Node) -> None:
        """Replace the node of a foreign instance, which inherits its address and health."""
        old = self._encoded.get(key)
        if old is not None and (old.node.health, old.node.address) != (node.health, node.address):
            self._set(key, old.instance, node)

    def _set(self, key: Key, instance: Instance | None, node: Node) -> None:
        # Bodies that are still being built from older data go only to the clients that already wait.
        self._responses = {}
        self._version = max(self._version + 1, self._env.wall_ms())
        old = self._remove(key)
        if instance is None:
            assert old is not None, "a change must have an old or a new record"
            entry = ListedInstance(old.instance, old.node, DELETED, self._env.wall_ms())
        else:
            self._add(key, entry := ListedInstance(instance, node))
            # A record from Eureka stores its own action type.
            if old is not None and SOURCE not in instance.extra:
                entry = ListedInstance(instance, node, MODIFIED)
        if key in self._changes:
            self._delta.remove(self._changes.pop(key).position)
        change = self._changes[key] = _Change(self._env.now() + DELTA_RETENTION, (entry.app, next(self._sequence)))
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
            self._responses = {}
        return True


def _own_key(id_: InstanceId) -> Key:
    return Key(id_[0].lower(), id_[1], "")


def _discard[Name](index: Index[Name], name: Name, key: Key) -> None:
    del index[name][key]
    if not index[name]:
        del index[name]


def _partial_body(entries: list[ListedInstance], format: Format) -> Encoding:
    hash_code = _hash_code(Counter([entry.status for entry in entries]))
    return applications_body(sorted(entries, key=lambda entry: entry.app), _PARTIAL_VERSION, hash_code, format)


def _addresses(instance: Instance) -> set[tuple[str, str]]:
    fields = "vipAddress", "secureVipAddress"
    return {(field, address) for field in fields for address in address_of(instance, field).split(",") if address}


def _hash_code(counts: Mapping[str, int]) -> str:
    return "".join([f"{name}_{counts[name]}_" for name in sorted(counts)])
