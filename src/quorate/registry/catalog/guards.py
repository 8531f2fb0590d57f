"""Guards keep a write for one record away from a later record at the same path.

ZooKeeper compares only a znode's version, and a znode that is created again starts at version 0 again. So each path belongs to a guard, an empty znode that
is never deleted. A removal raises the guard's version. A write over an existing record fails if the guard has changed since the member read the record.
"""

from typing import Final
from zlib import crc32

from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.tree_cache import ChildData
from quorate.zookeeper.client import requests
from quorate.zookeeper.client.requests import Request

_FOLDER: Final = "guards"
_COUNT: Final = 1024
"""Part of the format. With fewer guards, removals repeat more often. With more, each new connection reads more znodes."""


class Guards:
    """A write is safe only if the catalogue's record is at least as new as the guard's version here.

    So ``found`` is called after the catalogue has the same findings, and no write is made while ``Ensemble.behind`` holds for its path.
    """

    def __init__(self, ensemble: Ensemble, root: str) -> None:
        self._ensemble = ensemble
        self._root = root
        self._versions: dict[str, int] = {}
        """Of the guards and their folder, by path below the root."""

    def found(self, found: list[ChildData], whole: bool) -> None:
        """As ``Mirror`` tells it."""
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
        return self._guarded(requests.set_data(path, data, version), removes=False)

    def delete(self, path: str, version: int) -> Request:
        return self._guarded(requests.delete(path, version), removes=True)

    def _guarded(self, write: Request, removes: bool) -> Request:
        name = f"{_FOLDER}/{crc32(write.path.encode()) % _COUNT}"
        guard, version = f"{self._root}/{name}", self._versions.get(name)
        if version is not None:
            first = [requests.set_data(guard, b"", version) if removes else requests.check(guard, version)]
        else:
            # this fails if a removal has created the guard meanwhile
            missing = [guard] if _FOLDER in self._versions else [f"{self._root}/{_FOLDER}", guard]
            first = [self._ensemble.create(path) for path in missing]
        return requests.multi([*first, write])
