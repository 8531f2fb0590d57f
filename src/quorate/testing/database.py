"""The base class of the database servers in a test cluster."""

import os

from quorate.testing.members import Service
from quorate.testing.specs import DatabaseSpec
from quorate.testing.urls import server_url


class DatabaseService(Service):
    """A real database server. Its one member, ``leader``, can be killed, stopped and paused."""

    leader_roles = ("primary",)

    @property
    def url(self) -> str:
        """The URL of the database, with the user's name and password."""
        return server_url(self.name, self.addresses[0], self._credentials)

    def reset(self) -> None:
        self._load_schema()
        super().reset()

    def _prepare(self) -> None:
        # A kept data folder has its schema from an earlier start.
        if isinstance(self._spec, DatabaseSpec) and self._spec.schema and not self._has_tables():
            DatabaseService.reset(self)

    def _load_schema(self) -> None:
        for step in self._spec.schema_steps if isinstance(self._spec, DatabaseSpec) else ():
            if callable(step):
                step(self.url)
            else:
                self._run_file(os.fspath(step))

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
