"""The interface between the search and the data on one service."""

from abc import ABC, abstractmethod

from quorate.errors import QuorateError
from quorate.explore.data import DataEntry


class StoreError(QuorateError):
    """The data of a service could not be read or restored."""


class StoreBusyError(StoreError):
    """The application holds a lock that prevents the restore. It will succeed once the processes are stopped."""


class Store(ABC):
    """The data on one service. A store talks to the server directly, so its requests get no faults.

    Every method raises a ``QuorateError`` if it fails. On an upstream server, call only ``mark`` and ``read``, which
    change nothing.
    """

    @abstractmethod
    async def save_seed(self) -> None:
        """Remember the present data. Call it once, after the set-up."""

    @abstractmethod
    async def restore(self) -> None:
        """Put the seed back while the application is running, and ``mark``. Call it before every run."""

    @abstractmethod
    async def read(self) -> list[DataEntry]:
        """Return the present data."""

    async def mark(self) -> None:
        """Begin a run: ``read`` leaves out all earlier messages."""
        return

    async def age(self, seconds: float) -> None:
        """Make the data expire as if this much time had passed."""
        return

    async def close(self) -> None:
        """Close the connections."""
        return
