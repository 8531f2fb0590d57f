"""The number that all members add to zxids to get indexes.

It is 0 until the ensemble is emptied or restored from a backup. Zxids then decrease, but clients still wait, at any
member, for an index above the last one that they saw. So a member that has served higher indexes writes the difference
to a znode, as a decimal number.
"""

import logging
from collections.abc import Callable
from typing import Final

from quorate.registry.catalog.catalog import Catalog
from quorate.registry.catalog.ensemble import Ensemble
from quorate.registry.catalog.tree_cache import ChildData
from quorate.zookeeper.client import Reply, UnsentError, requests
from quorate.zookeeper.protocol.constants import Code

log = logging.getLogger(__name__)

_NAME: Final = "offset"
_DIGITS_MAX: Final = 18


class IndexOffset:
    """Reads and raises the offset znode."""

    def __init__(self, ensemble: Ensemble, catalog: Catalog, root: str) -> None:
        self._ensemble = ensemble
        self._catalog = catalog
        self._path = f"{root}/{_NAME}"
        self._version: int | None = None
        """The znode's version, or None while it does not exist."""

    def found(self, found: list[ChildData], whole: bool) -> None:
        """Apply one batch from ``TreeCache``. Call this before the catalog receives the batch's records."""
        node = next((node for node in found if node.path == _NAME), None)
        if node is not None and node.stat is not None:
            self._version = node.stat.version
            valid = node.data.isdigit() and len(node.data) <= _DIGITS_MAX
            self._catalog.shift(int(node.data) if valid else 0, node.zxid)
        elif node is not None or whole:
            self._version = None
            self._catalog.shift(0, 0)

    def settle(self) -> None:
        """Raise the offset if this member's index is ahead of the ensemble."""
        ensemble = self._ensemble
        needed = self._catalog.index - ensemble.client.session.last_zxid
        if not ensemble.gave_up or ensemble.rereading or needed <= self._catalog.offset:
            return
        try:
            self._write(needed, self._written)
        except UnsentError:
            return  # The next connection tries again.

    def raise_index(self, index: int, done: Callable[[bool], None]) -> None:
        """Raise the offset so that the catalog reaches ``index``. ``done`` receives whether it has."""

        def written(reply: Reply) -> None:
            self._ensemble.after(lambda _: done(self._catalog.index >= index))

        try:
            self._write(max(index - self._ensemble.client.session.last_zxid, self._catalog.offset), written)
        except UnsentError:
            done(False)

    def _write(self, offset: int, written: Callable[[Reply], None]) -> None:
        data = b"%d" % offset
        if self._version is None:
            self._ensemble.submit(self._ensemble.create(self._path, data), written)
        else:
            self._ensemble.submit(requests.set_data(self._path, data, self._version), written)

    def _written(self, reply: Reply) -> None:
        """Handle the reply. If the parent is missing, ``settle`` runs again once this member has announced itself."""
        if reply.code in (Code.NODE_EXISTS, Code.BAD_VERSION):
            self._ensemble.after(lambda seen: self.settle() if seen else None)
        elif reply.code not in (0, Code.NO_NODE) and not reply.unknown:
            log.warning("%s cannot be written: error %d", self._path, reply.code)
