"""All stores of a cluster, which are saved, restored and read as one."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import NamedTuple

from quorate.explore.common.data import DataEntry
from quorate.explore.common.footprints import Catalog, merged
from quorate.explore.services.store import Contents, SqlStore, Store


class PlacedStore(NamedTuple):
    """A store, with the service and the prefix that identify it in a cluster."""

    service: str
    store: Store
    prefix: str = ""
    """The prefix for the store's resource names, such as ``cache/``. It is empty for the first store of a kind."""
    is_upstream: bool = False
    """Whether the store is on one of the user's own servers, which the search reads but never restores."""

    @property
    def name(self) -> str:
        """The store's key in a snapshot. It begins with the name of the service."""
        return f"{self.service} {self.prefix}".strip()


class StoreSet:
    """The stores of all servers, and of the databases that the application creates in them."""

    def __init__(self) -> None:
        self.servers: list[PlacedStore] = []
        self._advanced: set[SqlStore] = set()

    async def _all(self) -> list[PlacedStore]:
        found = list(self.servers)
        for server in self.servers:
            if isinstance(server.store, SqlStore) and not server.is_upstream:
                for name, store in (await server.store.other_databases()).items():
                    found.append(PlacedStore(server.service, store, f"{server.prefix}{name}."))
        return found

    async def _own(self) -> list[PlacedStore]:
        return [each for each in await self._all() if not each.is_upstream]

    async def save(self) -> dict[str, Contents]:
        return {each.name: await each.store.save() for each in await self._own()}

    async def restore(
        self, saved: Mapping[str, Contents], spared_tables: Collection[str], *, advances_sequences: bool = True
    ) -> None:
        """Put a result of ``save`` back. Raises StoreBusyError if the application holds a lock."""
        for each in await self._own():
            store, prefix = each.store, each.prefix
            if isinstance(store, SqlStore):
                store.spared_tables = [name.removeprefix(prefix) for name in spared_tables if name.startswith(prefix)]
                if advances_sequences and store not in self._advanced:
                    await store.advance_sequences()
                    self._advanced.add(store)
            await store.restore(saved.get(each.name, {}))

    async def clear_decision_logs(self) -> None:
        for each in await self._own():
            if isinstance(each.store, SqlStore):
                await each.store.clear_decision_log()

    async def read(self) -> list[DataEntry]:
        return [
            replace(entry, resource=each.prefix + entry.resource, prefix=each.prefix) if each.prefix else entry
            for each in await self._all()
            for entry in await each.store.read()
        ]

    async def catalog(self) -> Catalog:
        return merged([await each.store.catalog() for each in await self._all() if isinstance(each.store, SqlStore)])
