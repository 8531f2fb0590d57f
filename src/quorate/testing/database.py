"""The base class of the database servers in a test cluster."""

import json
import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from quorate.cluster.services.database import CREATION, DATA, NEW
from quorate.testing.members import Member, Service, SharedState
from quorate.testing.specs import DatabaseSpec
from quorate.testing.urls import server_url


class DatabaseService(Service):
    """A real database server. Its one member, ``leader``, can be killed, stopped and paused."""

    leader_roles = ("primary",)

    def __init__(self, service_set: SharedState) -> None:
        super().__init__(service_set)
        self._schema_accounts: set[str] = set()
        """The roles or users that the schema has created. They outlive its database, but it creates them again."""

    @property
    def leader(self) -> Member:
        """The server, also while it is down."""
        return self.members[0] if len(self.members) == 1 else super().leader

    @property
    def url(self) -> str:
        """The URL of the database, with the user's name and password."""
        return server_url(self.name, self.addresses[0], self._credentials)

    def reset(self) -> None:
        """Drop all databases, with their sessions and prepared transactions, and create one with the schema.

        PostgreSQL's database ``postgres`` is created again too.

        Roles and users remain, unless the schema has created them. A server with init files is instead started again
        without its data, as a new container is, so that those files run again.
        """
        for member in self.members:
            folder = Path(member.log).parent
            if (folder / CREATION).exists() and json.loads((folder / CREATION).read_bytes())["init_files"]:
                member.kill()
                with suppress(FileNotFoundError):  # An init file has failed in the previous reset.
                    (folder / DATA).rename(folder / NEW)
                member.start()
            else:
                self._drop_databases(member.address)
        self._load_schema()
        super().reset()

    def _prepare(self) -> None:
        # A kept data folder has its schema from an earlier start.
        if isinstance(self._spec, DatabaseSpec) and self._spec.schema and not self._has_tables():
            self._load_schema()
            super().reset()

    def _load_schema(self) -> None:
        if not isinstance(self._spec, DatabaseSpec) or not self._spec.schema:
            return
        if self._schema_accounts:
            self._drop_accounts(self._schema_accounts)
        before = self._accounts()
        try:
            for step in self._spec.schema_steps:
                if callable(step):
                    step(self.url)
                else:
                    self._run_file(os.fspath(step))
        finally:
            self._schema_accounts = self._accounts() - before

    def _drop_databases(self, address: str) -> None:
        """Replace all databases of a server with an empty one."""
        raise NotImplementedError

    def _accounts(self) -> set[str]:
        """Return the quoted names of the server's roles or users."""
        raise NotImplementedError

    def _drop_accounts(self, names: Collection[str]) -> None:
        raise NotImplementedError

    def _run_file(self, path: str) -> None:
        """Run an SQL file in the database of ``url``. Raises ClusterError."""
        raise NotImplementedError

    def _has_tables(self) -> bool:
        raise NotImplementedError

    def _has_clients(self) -> bool:
        raise NotImplementedError

    def _server_state(self) -> str:
        """Return a snapshot of the state that ``reset`` does not restore, to detect whether a test changed it."""
        raise NotImplementedError
