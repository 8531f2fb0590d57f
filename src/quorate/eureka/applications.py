"""The catalogue by application, as Eureka's clients fetch it: as a whole, or the changes of the last minutes with a hash code of the whole.

An answer is made once for all clients that ask for it before the next change, and an instance is written once while it stays as it is.
"""

import json
import zlib
from collections import Counter, OrderedDict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.common.environment import MILLISECOND, Environment
from quorate.eureka.instance_info import (
    ADDED,
    DELETED,
    MODIFIED,
    address_of,
    app_name,
    compact,
    eureka_id,
    instance_info,
)
from quorate.eureka.statuses import DOWN, SOURCE, status
from quorate.eureka.xml_codec import element
from quorate.net.backlog import Backlog
from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.records import CRITICAL, UP, Instance, Key, Node

DELTA_RETENTION: Final = 180_000 * MILLISECOND
"""For so long a change is told to those who ask for changes."""
JSON: Final = "application/json"
XML: Final = "application/xml"
_ENCODE_BATCH_SIZE: Final = 20
_GZIP_CHUNK_SIZE: Final = 64 << 10
"""Bytes."""
_WHOLE: Final = 1
_PART: Final = -1


BodyCallback = Callable[[bytes], None]
Encoding = Generator[None, None, bytes]
"""Gives an answer in the end, and stops often on the way."""


class Format(NamedTuple):
    """How an answer is written."""

    type: str
    compact: bool = False
    gzip: bool = False
    """With gzip."""


class _EncodedInstance:
    """An instance as it is told to clients, while it and its node stay the same."""

    __slots__ = ("instance", "json", "node", "status", "xml")

    def __init__(self, instance: Instance, node: Node | None) -> None:
        self.instance = instance
        self.node = node
        # a node's failure is that of its instances
        lost = node is not None and node.health == CRITICAL
        found = status(instance)
        self.status = DOWN if lost and found == UP else found
        self.json = ""
        self.xml = ""

    def fields(self, action: str = "") -> dict[str, Any]:
        fields = instance_info(self.instance, self.node.address if self.node is not None else "", action)
        fields["status"] = self.status
        return fields

    def text(self, format: Format) -> str:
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
    written: _EncodedInstance
    action: str
    """Empty for what the record says itself."""

    def text(self, format: Format) -> str:
        if self.action in ("", ADDED):
            # as in the whole: after a member's start all instances are new
            return self.written.text(format)
        fields = self.written.fields(self.action)
        if self.action == DELETED:
            fields["leaseInfo"]["evictionTimestamp"] = self.at_ms
        return _text("instance", compact(fields) if format.compact else fields, format)


class Applications:
    def __init__(self, env: Environment, catalog: Catalog, backlog: Backlog) -> None:
        self._env = env
        self._backlog = backlog
        self._catalog = catalog
        self._names: dict[str, dict[str, None]] = {}
        """The services of each application: their names may differ in case."""
        self._encoded: dict[Key, _EncodedInstance] = {}
        self._statuses: dict[str, int] = {}
        """How many instances have each."""
        self._changes: OrderedDict[Key, _Change] = OrderedDict()
        """The oldest first."""
        self._responses: dict[tuple[object, Format], bytes | list[BodyCallback]] = {}
        """Those that are being made have a list of who waits."""
        self._responses_version = -1
        for key, instance in catalog.all().items():
            self._changed(key, None, instance)
        catalog.listeners.append(self._changed)
        catalog.node_listeners.append(self._node_changed)

    # ---- one instance

    def find(self, app: str, id: str) -> Instance | None:
        """``app`` in upper case."""
        for instance in self._catalog.with_id(id):
            if app_name(instance.service) == app and eureka_id(instance) == id:
                return instance
        return next((instance for instance in self._instances(app) if eureka_id(instance) == id), None)

    def services(self, app: str) -> list[str]:
        """Their names differ only in case."""
        return list(self._names.get(app, ()))

    def with_id(self, id: str) -> Instance | None:
        """Of any application."""
        found = next((instance for instance in self._catalog.with_id(id) if eureka_id(instance) == id), None)
        if found is None and ":" in id:
            found = next(
                (instance for app in self._names for instance in self._instances(app) if eureka_id(instance) == id),
                None,
            )
        return found

    def fields(self, instance: Instance) -> dict[str, Any]:
        """It may be one that has changed since, or is gone."""
        known = self._encoded.get(instance.key)
        if known is None or known.instance is not instance:
            known = _EncodedInstance(instance, self._catalog.nodes().get(instance.node))
        return known.fields()

    def _instances(self, app: str) -> Iterator[Instance]:
        for name in self._names.get(app, ()):
            yield from self._catalog.instances(name)

    def _entry(self, instance: Instance) -> _EncodedInstance:
        return self._encoded[instance.key]

    def _write(self, key: Key, instance: Instance | None) -> None:
        """Forget how the instance was written, and count its status."""
        old = self._encoded.pop(key, None)
        if old is not None:
            self._count(old.status, -1)
        if instance is not None:
            new = self._encoded[key] = _EncodedInstance(instance, self._catalog.nodes().get(key.node))
            self._count(new.status, 1)

    def _count(self, status: str, change: int) -> None:
        self._statuses[status] = self._statuses.get(status, 0) + change
        if not self._statuses[status]:
            del self._statuses[status]

    # ---- answers

    def whole(self, format: Format, callback: BodyCallback) -> None:
        def write() -> Encoding:
            apps = [(app, [self._entry(instance) for instance in self._instances(app)]) for app in sorted(self._names)]
            return _applications(apps, _WHOLE, self.hash_code(), format)

        self._cached("whole", format, write, callback)

    def one(self, app: str, format: Format, callback: BodyCallback) -> bool:
        """False if there is no such application."""

        def write() -> Encoding:
            texts = yield from _texts([self._entry(instance) for instance in self._instances(app)], format)
            return _application(app, texts, format, alone=True).encode()

        if app in self._names:
            self._cached(("one", app), format._replace(gzip=False), write, callback)
        return app in self._names

    def with_address(self, field: str, address: str, format: Format, callback: BodyCallback) -> None:
        """``field``: "vipAddress" or "secureVipAddress"."""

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
            return _applications(apps, _PART, _hash_code(Counter(statuses)), format)

        self._cached((field, address), format._replace(gzip=False), write, callback)

    def changes(self, format: Format, callback: BodyCallback) -> None:
        """Those of the last three minutes, each instance once, and the hash code of the whole.

        Their version is the catalogue's index: a client that sees the same one again, perhaps at another member, looks no further.
        """
        self._drop_old_changes()

        def write() -> Encoding:
            apps: dict[str, list[_Change]] = {}
            for change in self._changes.values():
                apps.setdefault(app_name(change.written.instance.service), []).append(change)
            return _applications(apps.items(), self._catalog.index, self.hash_code(), format)

        self._cached("changes", format, write, callback)

    def hash_code(self) -> str:
        """The number of instances with each status: a client compares it with what it has."""
        return _hash_code(self._statuses)

    def _cached(self, name: object, format: Format, write: Callable[[], Encoding], callback: BodyCallback) -> None:
        """Tell the answer that was made since the last change, or that is made now: in parts, for it may be long."""
        if self._responses_version != self._catalog.changes:
            # what is being made from older news is for those who have asked already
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

            def make(writing: Encoding) -> Iterator[None]:
                body = yield from writing
                responses[key] = body
                for one in waiting:
                    one(body)

            if format.gzip:
                plain = format._replace(gzip=False)
                self._cached(name, plain, write, lambda body: self._backlog.run_parts(make(_gzip(body))))
            else:
                self._backlog.run_parts(make(write()))

    # ---- following the catalogue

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
        assert instance is not None, "a change has a record before it or after it"
        # this face says itself what it did to an instance of its own
        own = SOURCE in instance.extra
        action = DELETED if after is None else "" if own else ADDED if before is None else MODIFIED
        written = self._encoded[key] if after is None else None
        self._write(key, after)
        self._changes.pop(key, None)
        self._changes[key] = _Change(
            self._env.now() + DELTA_RETENTION, self._env.wall_ms(), written or self._encoded[key], action
        )
        self._drop_old_changes()

    def _drop_old_changes(self) -> None:
        now = self._env.now()
        while self._changes and next(iter(self._changes.values())).until <= now:
            self._changes.popitem(last=False)
            self._responses_version = -1

    def _node_changed(self, name: str, before: Node | None, after: Node | None) -> None:
        """Its address and its health are those of its instances."""
        for instance in self._catalog.on_node(name):
            self._write(instance.key, instance)


def _gzip(body: bytes) -> Encoding:
    packer = zlib.compressobj(1, zlib.DEFLATED, 16 + zlib.MAX_WBITS)
    parts = []
    for start in range(0, len(body), _GZIP_CHUNK_SIZE):
        parts.append(packer.compress(body[start : start + _GZIP_CHUNK_SIZE]))
        yield
    return b"".join([*parts, packer.flush()])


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
    written = []
    for app, entries in apps:
        texts = yield from _texts(entries, format)
        written.append(_application(app, texts, format))
    return _envelope(written, version, hash_code, format)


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
