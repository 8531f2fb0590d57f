"""The base class of the database servers in a test cluster."""

from quorate.testing.members import Service
from quorate.testing.urls import server_url


class DatabaseService(Service):
    """A real database server. Its one member, ``leader``, can be killed, stopped and paused."""

    leader_roles = ("primary",)

    @property
    def url(self) -> str:
        """The URL of the database, with the user's name and password."""
        return server_url(self.name, self.addresses[0], self._credentials)

    def _has_clients(self) -> bool:
        raise NotImplementedError

    def _server_state(self) -> str:
        """Return a snapshot of the state that ``reset`` does not restore, to detect whether a test changed it."""
        raise NotImplementedError
