"""The catalog by application, as Eureka clients fetch it: in full, or as a delta with a hash code of the whole.

Like Eureka's ``ResponseCache``, it builds each response once for all clients until the next change. An instance is
encoded once while it is unchanged.
"""

import json
import zlib
from collections import Counter, OrderedDict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.common.environment import Environment
from quorate.eureka.instance_info import (
    ADDED,
    DELETED,
    MODIFIED,
    address_of,
    app_name,
    compact,
    instance_info,
)
from quorate.eureka.statuses import DOWN, SOURCE, status
from quorate.eureka.xml_codec import element
from quorate.net.backlog import Backlog
from quorate.registry.state.catalog import Catalog
from quorate.registry.state.records import CRITICAL, UP, Instance, Key, Node
from quorate.registry.timings import DELTA_RETENTION

JSON: Final = "application/json"
XML: Final = "application/xml"
_ENCODE_BATCH_SIZE: Final = 20
_GZIP_CHUNK_SIZE: Final = 64 << 10
"""The number of bytes that are compressed in one time slice."""
_FULL_VERSION: Final = 1
_PARTIAL_VERSION: Final = -1


BodyCallback = Callable[[bytes], None]
Encoding = Generator[None, None, bytes]
"""A generator that yields between time slices and returns a response body."""


class Format(NamedTuple):
    """The format of a response: its media type, and whether it is compact or compressed."""

    type: str
    compact: bool = False
    gzip: bool = False
    """True for gzip compression."""


class _EncodedInstance:
    """The cached encodings of an instance, valid while the instance and its node are unchanged."""

    def __init__(self, instance: Instance, node: Node) -> None:
        self.instance = instance
        self.node = node
        # If a node is critical, its instances are down.
        lost = node.health == CRITICAL
        found = status(instance)
        self.status = DOWN if lost and found == UP else found
        self.json = ""
        self.xml = ""

    def fields(self, action: str = "") -> dict[str, Any]:
        """Return the instance's ``InstanceInfo`` fields."""
        fields = instance_info(self.instance, self.node.address, action)
        fields["status"] = self.status
        return fields

    def text(self, format: Format) -> str:
        """Return the encoded instance."""
        if format.compact:
            return _text("instance", compact(self.fields()), format)
        if format.type == JSON:
            self.json = self.json or _text("instance", self.fields(), format)
            return self.json
        self.xml = self.xml or _text("instance", self.fields(), format)
        return self.xml


class _Change(NamedTuple):
    until: int
    at_ms: int
    encoded: _EncodedInstance
    action: str
    """The action type; empty to use the one in the record."""

    def text(self, format: Format) -> str:
        """Return the encoded instance with its action type."""
        if self.action in ("", ADDED):
            # The encoding of the full fetch is reused, because after a member's start all instances are new.
            return self.encoded.text(format)
        fields = self.encoded.fields(self.action)
        if self.action == DELETED:
            fields["leaseInfo"]["evictionTimestamp"] = self.at_ms
        return _text("instance", compact(fields) if format.compact else fields, format)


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
        """The instances whose Eureka ID is not their own ID, because it includes the node, by that Eureka ID."""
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

    def _instances(self, app: str) -> Iterator[Instance]:
        for name in self._names.get(app, ()):
            yield from self._catalog.instances(name)

    def _entry(self, instance: Instance) -> _EncodedInstance:
        return self._encoded[instance.key]

    def _write(self, key: Key, instance: Instance | None) -> None:
        """Discard the instance's cached encodings and update the status counts and the index of IDs."""
        old = self._encoded.pop(key, None)
        if old is not None:
            self._count(old.status, -1)
            if (id := old.instance.unique_id) != key.id:
                self._qualified[id].remove(key)
                if not self._qualified[id]:
                    del self._qualified[id]
        if instance is not None:
            new = self._encoded[key] = _EncodedInstance(instance, self._catalog.node_of(instance))
            self._count(new.status, 1)
            if (id := instance.unique_id) != key.id:
                self._qualified.setdefault(id, []).append(key)

    def _count(self, status: str, change: int) -> None:
        self._statuses[status] = self._statuses.get(status, 0) + change
        if not self._statuses[status]:
            del self._statuses[status]

    # ---- responses

    def whole(self, format: Format, callback: BodyCallback) -> None:
        """Pass the body that lists all applications to ``callback``."""

        def write() -> Encoding:
            apps = [(app, [self._entry(instance) for instance in self._instances(app)]) for app in sorted(self._names)]
            return _applications(apps, _FULL_VERSION, self.hash_code(), format)

        self._cached("whole", format, write, callback)

    def one(self, app: str, format: Format, callback: BodyCallback) -> bool:
        """Pass the body for one application to ``callback``. Return False if it does not exist."""

        def write() -> Encoding:
            texts = yield from _texts([self._entry(instance) for instance in self._instances(app)], format)
            return _application(app, texts, format, alone=True).encode()

        if app in self._names:
            self._cached(("one", app), format._replace(gzip=False), write, callback)
        return app in self._names

    def with_address(self, field: str, address: str, format: Format, callback: BodyCallback) -> None:
        """Pass the body for a VIP address to ``callback``. ``field`` is "vipAddress" or "secureVipAddress"."""

        def write() -> Encoding:
            apps = []
            for app in sorted(self._names):
                entries = [
                    entry
                    for entry in map(self._entry, self._instances(app))
                    if address in address_of(entry.instance, field).split(",")
                ]
                if entries:
                    apps.append((app, entries))
            statuses = [entry.status for _, entries in apps for entry in entries]
            return _applications(apps, _PARTIAL_VERSION, _hash_code(Counter(statuses)), format)

        self._cached((field, address), format._replace(gzip=False), write, callback)

    def changes(self, format: Format, callback: BodyCallback) -> None:
        """Pass the delta to ``callback``: each instance that changed in the last three minutes, and the hash code.

        Its version is the catalog's index. A client that sees the same version again, from any member, skips the delta.
        """
        self._drop_old_changes()

        def write() -> Encoding:
            apps: dict[str, list[_Change]] = {}
            for change in self._changes.values():
                apps.setdefault(app_name(change.encoded.instance.service), []).append(change)
            return _applications(apps.items(), self._catalog.index, self.hash_code(), format)

        self._cached("changes", format, write, callback)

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

            if format.gzip:
                plain = format._replace(gzip=False)
                self._cached(name, plain, write, lambda body: self._backlog.run_parts(make(_gzip(body))))
            else:
                self._backlog.run_parts(make(write()))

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
        instance = after or before
        assert instance is not None, "a change must have an old or a new record"
        # An instance that was registered through Eureka stores its own action type.
        own = SOURCE in instance.extra
        action = DELETED if after is None else "" if own else ADDED if before is None else MODIFIED
        encoded = self._encoded[key] if after is None else None
        self._write(key, after)
        self._changes.pop(key, None)
        self._changes[key] = _Change(
            self._env.now() + DELTA_RETENTION, self._env.wall_ms(), encoded or self._encoded[key], action
        )
        self._drop_old_changes()

    def _drop_old_changes(self) -> None:
        now = self._env.now()
        while self._changes and next(iter(self._changes.values())).until <= now:
            self._changes.popitem(last=False)
            self._responses_version = -1

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        """Encode the node's instances again, because they inherit its address and health."""
        for instance in self._catalog.on_node(name):
            old, node = self._encoded.get(instance.key), self._catalog.node_of(instance)
            if old is not None and (old.node.health, old.node.address) != (node.health, node.address):
                # The change must be in the deltas too, or clients see it only after a wrong hash code.
                self._changed(instance.key, instance, instance)


def _gzip(body: bytes) -> Encoding:
    compressor = zlib.compressobj(1, zlib.DEFLATED, 16 + zlib.MAX_WBITS)
    parts = []
    for start in range(0, len(body), _GZIP_CHUNK_SIZE):
        parts.append(compressor.compress(body[start : start + _GZIP_CHUNK_SIZE]))
        yield
    return b"".join([*parts, compressor.flush()])


def _hash_code(counts: Mapping[str, int]) -> str:
    return "".join([f"{name}_{counts[name]}_" for name in sorted(counts)])


def _text(name: str, fields: dict[str, Any], format: Format) -> str:
    return json.dumps(fields, separators=(",", ":")) if format.type == JSON else element(name, fields)


def _application(app: str, instances: Iterable[str], format: Format, alone: bool = False) -> str:
    if format.type != JSON:
        return f"<application>{element('name', app)}{''.join(instances)}</application>"
    text = f'{{"name":{json.dumps(app)},"instance":[{",".join(instances)}]}}'
    return f'{{"application":{text}}}' if alone else text


def _texts(entries: Sequence[_EncodedInstance | _Change], format: Format) -> Generator[None, None, list[str]]:
    texts = []
    for start in range(0, len(entries), _ENCODE_BATCH_SIZE):
        texts += [entry.text(format) for entry in entries[start : start + _ENCODE_BATCH_SIZE]]
        yield
    return texts


def _applications(
    apps: Iterable[tuple[str, Sequence[_EncodedInstance | _Change]]], version: int, hash_code: str, format: Format
) -> Encoding:
    encoded = []
    for app, entries in apps:
        texts = yield from _texts(entries, format)
        encoded.append(_application(app, texts, format))
    return _envelope(encoded, version, hash_code, format)


def _envelope(apps: list[str], version: int, hash_code: str, format: Format) -> bytes:
    if format.type == JSON:
        head = f'"versions__delta":"{version}","apps__hashcode":"{hash_code}"'
        body = f'"application":[{",".join(apps)}]'
        empty = '"registeredApplicationsEmpty":' + ("false" if apps else "true")
        fields = f"{body},{empty},{head}" if format.compact else f"{head},{body}"
        return f'{{"applications":{{{fields}}}}}'.encode()
    head = element("versions__delta", version) + element("apps__hashcode", hash_code)
    body = "".join(apps)
    empty = element("registeredApplicationsEmpty", "false" if apps else "true")
    return f"<applications>{body + empty + head if format.compact else head + body}</applications>".encode()
