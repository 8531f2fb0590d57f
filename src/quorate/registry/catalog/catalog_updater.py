"""Applies changes of the registry's znodes to the catalog and the member list."""

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.index_offset import IndexOffset
from quorate.registry.catalog.members import Members
from quorate.registry.catalog.records import (
    Instance,
    InvalidRecordError,
    Key,
    Node,
    decode_name,
    split_instance_name,
    unpack_instance,
    unpack_node,
)
from quorate.registry.catalog.tree_cache import ChildData
from quorate.zookeeper.client.requests import Stat

log = logging.getLogger(__name__)

STEP_RECORDS: Final = 250
"""The number of records that one step decodes, or applies to a hidden catalog."""
_WARNINGS_MAX: Final = 1000

_Change = Callable[[], None]


class CatalogUpdater:
    """Decodes znodes into records. An invalid record is logged and treated as absent."""

    def __init__(self, catalog: Catalog, members: Members, offset: IndexOffset) -> None:
        self._offset = offset
        self._catalog = catalog
        self._members = members
        self._failures: set[str] = set()

    def found(self, found: list[ChildData], whole: bool, hidden: bool = False) -> Iterator[None]:
        """Apply one batch from ``TreeCache``, yielding between steps. With ``whole``, other records are removed.

        The znodes are decoded and compared in steps. The changes are then applied in one step, so that readers see
        them together. If the catalog is still ``hidden`` from readers, they are applied in steps too.
        """
        catalog = self._catalog
        changes: list[_Change | None] = []
        parents = []
        instances: set[Key] = set()
        nodes: set[str] = set()
        members: set[str] = set()
        for count, node in enumerate(found, 1):
            section, _, rest = node.path.partition("/")
            part, _, last = rest.partition("/")
            name = decode_name(part)
            if section == "services" and last:
                key = Key(name, *split_instance_name(last))
                instances.add(key)
                changes.append(self._instance(key, node))
            elif section == "nodes" and name:
                nodes.add(name)
                changes.append(self._node(name, node))
            elif section == "members" and name:
                members.add(name)
                address = None if node.stat is None else node.data.decode(errors="replace")
                changes.append(partial(self._member, name, address, node.zxid))
            elif whole and section in ("services", "nodes", "members"):
                parents.append((name, node.zxid))
            elif section == "services" and node.stat is not None and node.stat.version:
                # The removal of a node's record has touched it.
                parents.append((name, node.stat.mzxid))
            if not count % STEP_RECORDS:
                yield
        shown = catalog.index
        catalog.begin()
        self._offset.found(found, whole)
        for count, change in enumerate(filter(None, changes), 1):
            change()
            if hidden and not count % STEP_RECORDS:
                yield
                catalog.begin(shown)  # The Curator bridge may have begun a batch meanwhile.
        if whole:
            self._remove_others(instances, nodes, members)
        for service, zxid in parents:
            catalog.reached(zxid, service)

    def _remove_others(self, instances: set[Key], nodes: set[str], members: set[str]) -> None:
        catalog = self._catalog
        for key in [key for key, known in catalog.all().items() if known.version >= 0 and key not in instances]:
            catalog.remove(key, 0)
        for gone in [name for name, known in catalog.nodes().items() if known.version >= 0 and name not in nodes]:
            catalog.remove_node(gone, 0)
        for gone in [name for name in self._members.alive if name not in members]:
            self._member(gone, None, 0)

    def _member(self, name: str, address: str | None, zxid: int) -> None:
        if address != self._members.alive.get(name):
            self._members.found(name, address)
            self._catalog.member_changed(name, zxid)
        elif address is not None:
            # The member may have replaced its znode after a restart.
            self._catalog.reached(zxid, "")

    def _instance(self, key: Key, node: ChildData) -> _Change | None:
        stat = node.stat
        if stat is None:
            return partial(self._instance_deleted, key, node.zxid)
        if _is_unchanged(self._catalog.instance(key), stat):
            return None
        try:
            if not key.node:
                raise InvalidRecordError("the znode's name has no node, expected <id>@<node>")
            record = unpack_instance(node.data, **_stat_fields(stat))
            if record.key != key:
                raise InvalidRecordError(f"the record belongs to {record.key}")
        except InvalidRecordError as error:
            self._warn(node.path, error)
            return partial(self._catalog.remove, key, node.zxid)
        return partial(self._catalog.put, record)

    def _instance_deleted(self, key: Key, zxid: int) -> None:
        self._catalog.remove(key, zxid)
        # Clients of other members may have seen a record that was gone before this member could read it.
        self._catalog.reached(zxid, key.service)

    def _node(self, name: str, node: ChildData) -> _Change | None:
        stat = node.stat
        if stat is None:
            return partial(self._node_deleted, name, node.zxid)
        if _is_unchanged(self._catalog.nodes().get(name), stat):
            return None
        try:
            record = unpack_node(node.data, **_stat_fields(stat))
            if record.name != name:
                raise InvalidRecordError(f"the record belongs to {record.name}")
        except InvalidRecordError as error:
            self._warn(node.path, error)
            return partial(self._catalog.remove_node, name, node.zxid)
        return partial(self._catalog.put_node, record)

    def _node_deleted(self, name: str, zxid: int) -> None:
        self._catalog.remove_node(name, zxid)
        self._catalog.reached(zxid, "")

    def _warn(self, path: str, error: InvalidRecordError) -> None:
        """Log an invalid record, once per znode."""
        if path not in self._failures and len(self._failures) < _WARNINGS_MAX:
            self._failures.add(path)
            log.warning("ignoring %s: %s", path, error)


def _is_unchanged(known: Instance | Node | None, stat: Stat) -> bool:
    """Return whether ``known`` was decoded from this state of the znode, as most records are after a reconnect.

    The time is compared too, because an ensemble that was restored from a backup uses zxids again.
    """
    if known is None:
        return False
    return (known.modified, known.modified_ms, known.version) == (stat.mzxid, stat.mtime, stat.version)


def _stat_fields(stat: Stat) -> dict[str, int]:
    return {
        "created": stat.czxid,
        "modified": stat.mzxid,
        "created_ms": stat.ctime,
        "modified_ms": stat.mtime,
        "version": stat.version,
    }
