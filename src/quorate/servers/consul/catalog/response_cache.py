"""Lists the instances of a service, and caches the encoded JSON of each.

An entry is encoded once while its instance and node are unchanged. If one instance among thousands changes, only that
instance is encoded again, however many clients are waiting.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from quorate.common.net.http.message import Pending, Request
from quorate.servers.consul.catalog import topics
from quorate.servers.consul.catalog.backend import encode_json
from quorate.servers.consul.catalog.blocking_queries import Lists
from quorate.servers.consul.catalog.filters import Kind
from quorate.servers.consul.catalog.json import JsonObject, is_passing
from quorate.servers.consul.catalog.listing import Listing, Row
from quorate.servers.consul.catalog.near import origin_of
from quorate.servers.consul.catalog.query_params import filter_of, has_meta, has_tags, node_meta, tags
from quorate.servers.registry.state.records import Instance, Key, Node


class _Entry(NamedTuple):
    instance: Instance
    node: Node
    text: bytes
    passing: bool


class InstanceList:
    """An endpoint that lists the instances of a service.

    ``entry`` builds a JSON object from an instance, its node and the datacenter. ``kind`` is the object's type.
    """

    def __init__(self, lists: Lists, entry: Callable[[Instance, Node, str], JsonObject], kind: Kind) -> None:
        self._lists = lists
        self._backend = lists.backend
        self._build_entry = entry
        self._kind = kind
        self._entries: dict[Key, _Entry] = {}
        self._backend.catalog.listeners.append(self._changed)

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        self._entries.pop(key, None)

    def read(self, request: Request, service: str, passing: bool = False) -> Pending:
        """Serve one client. With ``passing``, list only the instances whose checks all pass. Raises HttpError."""
        backend, origin = self._backend, origin_of(request)
        required_tags, meta, predicate = tags(request), node_meta(request), filter_of(request, self._kind)

        def rows() -> Iterable[Row]:
            return backend.rows(backend.instances(service))

        def entries(record: tuple[Instance, Node]) -> list[tuple[bool, bytes]]:
            instance, node = record
            if (required_tags and not has_tags(instance, required_tags)) or (meta and not has_meta(node, meta)):
                return []
            if predicate is not None and not predicate(self._build_entry(instance, node, backend.datacenter)):
                return []
            entry = self._entry(instance, node)
            is_far = origin is not None and origin.is_far(node.name, node.address)
            return [(is_far, entry.text)] if entry.passing or not passing else []

        return self._lists.read(request, Listing(topics.of_service(service), rows, entries, service=service), origin)

    def _entry(self, instance: Instance, node: Node) -> _Entry:
        key = instance.key
        found = self._entries.get(key)
        if found is None or found.instance is not instance or found.node != node:
            entry = self._build_entry(instance, node, self._backend.datacenter)
            found = _Entry(instance, node, encode_json(entry), is_passing(entry.get("Checks", ())))
            # Cache only a current instance. If it was removed after the list began, nothing would remove its entry.
            if self._backend.catalog.instance(key) is instance:
                self._entries[key] = found
        return found
