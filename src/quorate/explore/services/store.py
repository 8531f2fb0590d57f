"""The interface between the search and the data on one service."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from quorate.errors import QuorateError
from quorate.explore.common.data import DataEntry
from quorate.explore.common.footprints import Catalog
from quorate.explore.services.schema import Schema, new_entries, new_objects, schema_gaps
from quorate.faults.request import Request

Contents = Mapping[str, bytes]
"""The saved data of a store, by table or key."""


DECISION_LOG: Final = "('quorate_decisions', 'quorate_registers', 'quorate_txn')"
"""The tables of Quorate's two-phase commit, in SQL. They are not restored, because a coordinator would reject that."""


class StoreError(QuorateError):
    """The data of a service could not be read or restored."""


class StoreBusyError(StoreError):
    """The application holds a lock that prevents a restore. Stop its processes, and then restore again."""


class Store(ABC):
    """The data on one service. A store talks to the server directly, so its requests get no faults.

    Every method raises a ``QuorateError`` if it fails. On an upstream server, call only ``mark`` and ``read``, which
    change nothing.
    """

    async def take_baselines(self) -> None:
        """Begin to track the large tables that are new. ``read`` then shows less of them, so no run may be open."""
        return

    async def save(self) -> Contents:
        """Return the current data for ``restore``. Stores of messages return nothing, because they are not restored."""
        return {}

    async def restore(self, contents: Contents) -> None:
        """Put saved data back while the application is running. It may come from another server of this kind."""
        return

    @abstractmethod
    async def read(self) -> Sequence[DataEntry]:
        """Return the present data."""

    def observe(self, request: Request) -> None:
        """Learn from an app's request to this kind of service, before the server sees it."""
        return

    def take_messages(self) -> list[DataEntry]:
        """Return the messages since the previous call, if the server passes them on without storing them."""
        return []

    @property
    def gaps(self) -> Mapping[str, str]:
        """For each kind of data that the application has used, and that is not compared or restored, a description."""
        return {}

    async def volatile_settings(self) -> object:
        """Return the state that neither ``save`` nor a data directory holds, in a form that can be compared."""
        return None

    async def mark(self) -> None:
        """Begin a run: ``read`` leaves out all earlier messages."""
        return

    async def age(self, seconds: float) -> None:
        """Make the data expire as if this much time had passed."""
        return

    async def close(self) -> None:
        """Close the connections."""
        return


class SqlStore(Store):
    """The tables that one connection to a SQL server reaches.

    Sequences move to ``FIRST_NEW_ID`` once, and are never put back: a running application may have reserved a block of
    ids, or may remember the last id that it has processed.
    """

    spared_tables: Collection[str] = ()
    """The tables that ``restore`` leaves alone, because the running processes have registered in them."""

    def __init__(self) -> None:
        self._gaps: dict[str, str] = {}
        self._kept_schema: Schema | None = None
        self._created: Collection[str] = ()
        """The new objects that the latest ``read_schema`` has found after a run."""

    @property
    def gaps(self) -> Mapping[str, str]:
        return self._gaps

    @property
    def reordered_tables(self) -> Collection[str]:
        """The tables in which ``restore`` moves rows, so that a query without a full ORDER BY may find others."""
        return ()

    @abstractmethod
    async def schema(self) -> Schema:
        """Return the present definitions. This is fast unless they have changed."""

    @abstractmethod
    async def execute(self, statements: Iterable[str]) -> None:
        """Run statements that drop objects."""

    async def keep_schema(self) -> None:
        """Make the present objects permanent, because a snapshot may need them."""
        self._kept_schema = await self.schema()
        for name in sorted(self._kept_schema.keys() & self._created):
            self._gaps[name] = (
                f"The creation of the {name} by a recorded request. It stays, because later requests may need it."
            )
        self._created = ()

    async def read_schema(self) -> list[DataEntry]:
        """Return an entry for each object that is new since ``keep_schema``, and note the other changes as gaps."""
        if self._kept_schema is None:
            return []
        present = await self.schema()
        if present is self._kept_schema:
            return []
        self._gaps.update(schema_gaps(self._kept_schema, present))
        self._created = new_objects(self._kept_schema, present)
        return new_entries(self._created)

    async def drop_new_objects(self) -> None:
        if self._kept_schema is not None and (new := new_objects(self._kept_schema, await self.schema())):
            await self.execute(each.removal for each in new.values())
        self._created = ()

    @abstractmethod
    async def catalog(self) -> Catalog:
        """Return the ways in which a statement can reach tables that it does not name."""

    @abstractmethod
    async def advance_sequences(self) -> None:
        """Advance the sequences to ``FIRST_NEW_ID`` or above, so that new ids can be recognized.

        This happens only after the traffic is recorded, because the user's tests may expect ids to start at 1.
        """

    @abstractmethod
    async def clear_decision_log(self) -> None:
        """Empty the tables of Quorate's two-phase commit, which ``restore`` leaves alone. No app may be running."""

    async def other_databases(self) -> Mapping[str, SqlStore]:
        """Return a store for each database that needs its own connection. ``close`` closes these stores too."""
        return {}
