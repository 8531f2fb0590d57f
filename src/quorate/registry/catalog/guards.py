"""Guards keep a write that was meant for one record from changing a later record at the same path.

ZooKeeper compares only a znode's version, and a recreated znode starts at version 0 again. So each path is assigned to
a guard, an empty znode that is never deleted. A removal increments the guard's version. A write to an existing record
fails if the guard has changed since the member read the record.

A removal also touches the znodes that must keep its zxid, because a member that starts later derives indexes from them.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final
from zlib import crc32

from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.tree_cache import ChildData
from quorate.zookeeper.client import requests
from quorate.zookeeper.client.requests import Request

_FOLDER: Final = "guards"
_COUNT: Final = 1024
"""The number of guards, which is part of the format. Fewer cause more retries; more slow down each connection."""
_TOUCHED_MAX: Final = 128 << 10
"""The limit of the requests that touch znodes in one multi, in bytes. It keeps the multi below ZooKeeper's limit."""


class Guards:
    """Builds guarded writes. A write is safe only if the catalog's record is at least as new as the guard's version.

    So ``found`` must be called after the catalog has applied the same batch, and no write may be sent while
    ``Ensemble.behind`` is true for its path.

    Args:
        ensemble: The connection.
        root: The parent of the guards' folder.
        touched: Returns the paths that the removal of a record's path touches. Their data must be empty.
    """

    def __init__(self, ensemble: Ensemble, root: str, touched: Callable[[str], Iterable[str]]) -> None:
        self._touched = touched
        self._ensemble = ensemble
        self._root = root
        self._versions: dict[str, int] = {}
        """The versions of the guards and their parent, by path relative to the root."""

    def found(self, found: list[ChildData], whole: bool) -> None:
        """Apply one batch from ``TreeCache``."""
        if whole:
            self._versions.clear()
        for node in found:
            if not node.path.startswith(_FOLDER):
                continue
            if node.stat is None:
                self._versions.pop(node.path, None)
            else:
                self._versions[node.path] = node.stat.version

    def set_data(self, path: str, data: bytes, version: int) -> Request:
        """Return a request that sets the data if the guard is unchanged."""
        return self._guarded(requests.set_data(path, data, version), removes=False)

    def delete(self, path: str, version: int) -> Request:
        """Return a request that deletes the znode and increments the guard's version."""
        return self._guarded(requests.delete(path, version), removes=True)

    def _guarded(self, write: Request, removes: bool) -> Request:
        return requests.multi([*self.protect({write.path: removes}), write])

    def protect(self, paths: Mapping[str, bool]) -> list[Request]:
        """Return the first requests of a multi that uses these existing znodes. True means that it deletes one."""
        removals: dict[str, bool] = {}
        for path, removes in paths.items():
            name = f"{_FOLDER}/{crc32(path.encode()) % _COUNT}"
            removals[name] = removes or removals.get(name, False)
        first = [self._ensemble.create(f"{self._root}/{_FOLDER}")] if paths and _FOLDER not in self._versions else []
        for name, removes in removals.items():
            guard, version = f"{self._root}/{name}", self._versions.get(name)
            if version is None:
                # This fails if a removal has created the guard meanwhile.
                first.append(self._ensemble.create(guard))
            else:
                first.append(requests.set_data(guard, b"", version) if removes else requests.check(guard, version))
        size = 0
        for znode in dict.fromkeys(one for path, removes in paths.items() if removes for one in self._touched(path)):
            touch = requests.set_data(znode, b"")
            size += len(touch.body)
            if size <= _TOUCHED_MAX:
                first.append(touch)
        return first
