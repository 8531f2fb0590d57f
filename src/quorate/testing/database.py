"""What the database servers of a test cluster have in common."""

from collections.abc import Mapping
from typing import ClassVar
from urllib.parse import quote

from quorate.testing.members import Service


class DatabaseService(Service):
    """A real database server. Its one member, ``leader``, can be killed, stopped and paused."""

    leader_roles = ("primary",)
    _scheme: ClassVar[str]

    @property
    def url(self) -> str:
        """The URL of the database, with the user's name and password."""
        return self._url(self.addresses[0], self._credentials)

    def _url(self, address: str, login: Mapping[str, str]) -> str:
        user, password, database = (quote(login[key], safe="") for key in ("user", "password", "database"))
        return f"{self._scheme}://{user}:{password}@{address}/{database}"

    def _has_clients(self) -> bool:
        raise NotImplementedError

    def _server_state(self) -> str:
        """Return what clients can change and ``reset`` does not restore, for comparison."""
        raise NotImplementedError
