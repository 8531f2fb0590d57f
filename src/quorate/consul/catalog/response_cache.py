"""Caches the encoded JSON of each instance for the responses that list a service.

An entry is encoded once while its instance and node are unchanged. A change of one instance among thousands therefore
encodes only that one, however many clients wait.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from quorate.consul.catalog.json import JsonObject, is_passing
from quorate.registry.state.catalog import Catalog
from quorate.registry.state.records import Instance, Key, Node

_BATCH_SIZE: Final = 50
"""The number of entries that are encoded in one time slice."""


class _Entry(NamedTuple):
    instance: Instance
    node: Node
    text: bytes
    passing: bool


class EntryCache:
    """The encoded entries of one endpoint.

    ``node_of`` returns an instance's node, ``entry`` builds the JSON object of both, and ``encode`` encodes it.
    """

    def __init__(
        self,
        catalog: Catalog,
        node_of: Callable[[Instance], Node],
        entry: Callable[[Instance, Node], JsonObject],
        encode: Callable[[object], bytes],
    ) -> None:
        self._catalog = catalog
        self._node_of = node_of
        self._build_entry = entry
        self._encode = encode
        self._entries: dict[Key, _Entry] = {}
        catalog.listeners.append(self._changed)

    def _changed(self, key: Key, before: Instance | None, after: Instance | None) -> None:
        self._entries.pop(key, None)

    def body(self, instances: Sequence[Instance], passing: bool = False) -> bytes:
        """Return the JSON list of the instances. With ``passing``, include only those whose checks all pass."""
        entries = [self._entry(instance) for instance in instances]
        return b"[%s]" % b",".join([entry.text for entry in entries if entry.passing or not passing])

    def parts(self, instances: Sequence[Instance]) -> Iterator[None] | None:
        """Return the encoding work to run in time slices before ``body``, or None if there is little."""
        if len(instances) <= _BATCH_SIZE:
            return None
        missing = [instance for instance in instances if not self._known(instance)]
        return self._write(missing) if len(missing) > _BATCH_SIZE else None

    def _write(self, instances: Sequence[Instance]) -> Iterator[None]:
        for start in range(0, len(instances), _BATCH_SIZE):
            for instance in instances[start : start + _BATCH_SIZE]:
                if self._catalog.instance(instance.key) is instance:
                    self._entry(instance)
            yield

    def _known(self, instance: Instance) -> _Entry | None:
        found = self._entries.get(instance.key)
        good = found is not None and found.instance is instance and found.node == self._node_of(instance)
        return found if good else None

    def _entry(self, instance: Instance) -> _Entry:
        found = self._known(instance)
        if found is None:
            node = self._node_of(instance)
            entry = self._build_entry(instance, node)
            found = _Entry(instance, node, self._encode(entry), is_passing(entry.get("Checks", ())))
            self._entries[instance.key] = found
        return found
