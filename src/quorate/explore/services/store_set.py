"""All stores of a cluster, which are saved, restored and read as one."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from quorate.explore.common.data import DataEntry, joined
from quorate.explore.common.footprints import Catalog, merged
from quorate.explore.services.schema import Schema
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


class _Prefixed:
    """Entries with their store's prefix. They are not copied, because they may be ``LiveData``."""

    def __init__(self, entries: Sequence[DataEntry], prefix: str) -> None:
        self._entries = entries
        self._prefix = prefix

    def __iter__(self) -> Iterator[DataEntry]:
        return (replace(each, resource=self._prefix + each.resource, prefix=self._prefix) for each in self._entries)


class StoreSet:
    """The stores of all servers, and of the databases that the application creates in them."""

    def __init__(self) -> None:
        self.servers: list[PlacedStore] = []
        self._advanced: set[SqlStore] = set()
        self._kept: set[str] | None = None
        """The names of the SQL stores at the latest ``keep_schemas``."""
        self._new_databases: set[str] = set()
        self._order_dependent: set[str] = set()

    @property
    def gaps(self) -> dict[str, str]:
        gaps = {subject: text for each in self.servers for subject, text in each.store.gaps.items()}
        for name in sorted(self._new_databases):
            gaps[f"database {name}"] = f"The runs after the application had created the database {name}, which stays."
        for name in sorted(self._order_dependent):
            gaps[f"order of {name}"] = (
                f"The rows of {name}, because equal runs have used different ones. The search cannot restore the "
                "order of this table, so let the query choose its rows with ORDER BY and a unique column."
            )
        return gaps

    def compare_repetitions(self, seed: Iterable[DataEntry], *runs: Iterable[DataEntry], is_unstable: bool) -> None:
        """Note a gap if equal fault-free runs have used different rows of a table whose order is not restored.

        ``is_unstable`` tells whether a query has found different rows in equal data.
        """
        for each in self.servers:
            for table in each.store.reordered_tables if isinstance(each.store, SqlStore) else ():
                name = each.prefix + table
                old = {entry for entry in seed if entry.resource == name}
                changed = [old.difference(data) for data in runs]
                common = old.intersection(*changed)
                if is_unstable or all(rows - common for rows in changed):
                    self._order_dependent.add(name)

    async def _all(self) -> list[PlacedStore]:
        found = list(self.servers)
        for server in self.servers:
            if isinstance(server.store, SqlStore) and not server.is_upstream:
                for name, store in (await server.store.other_databases()).items():
                    found.append(PlacedStore(server.service, store, f"{server.prefix}{name}."))
        return found

    async def _own(self) -> list[PlacedStore]:
        return [each for each in await self._all() if not each.is_upstream]

    async def _own_databases(self) -> dict[str, SqlStore]:
        return {each.name: each.store for each in await self._own() if isinstance(each.store, SqlStore)}

    async def schemas(self) -> dict[str, Schema]:
        return {name: await store.schema() for name, store in (await self._own_databases()).items()}

    async def keep_schemas(self) -> None:
        databases = await self._own_databases()
        self._kept = set(databases)
        for store in databases.values():
            await store.keep_schema()

    async def has_new_objects(self) -> bool:
        """Return whether there is a table or another object that ``keep_schemas`` has not seen."""
        return any([await store.read_schema() for store in (await self._own_databases()).values()])

    async def drop_new_objects(self) -> None:
        for store in (await self._own_databases()).values():
            await store.drop_new_objects()

    async def take_baselines(self) -> None:
        for each in await self._own():
            await each.store.take_baselines()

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
        for store in (await self._own_databases()).values():
            await store.clear_decision_log()

    async def read(self) -> Sequence[DataEntry]:
        parts: list[Iterable[DataEntry]] = []
        for each in await self._all():
            readings = [await each.store.read()]
            if isinstance(each.store, SqlStore) and not each.is_upstream:
                readings.append(await each.store.read_schema())
                if self._kept is not None and each.name not in self._kept and readings[0]:
                    self._new_databases.add(each.prefix.removesuffix("."))
            for entries in readings:
                part = _Prefixed(entries, each.prefix) if each.prefix else entries
                parts.append(list(part) if isinstance(entries, list) else part)
        return joined(parts)

    async def catalog(self) -> Catalog:
        return merged([await each.store.catalog() for each in await self._all() if isinstance(each.store, SqlStore)])
