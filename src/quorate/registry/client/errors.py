"""The errors that a client of the registry raises, besides UsageError."""

from quorate.errors import QuorateError


class RegistryError(QuorateError):
    """Base of the errors of a client."""


class UnreachableError(RegistryError):
    """No member answered in time. A change may have been made or not; the same call may be made again."""


class RequestRejectedError(RegistryError):
    """A member answered that it will not do that, and why."""

    def __init__(self, status: int, text: str) -> None:
        self.status = status
        super().__init__(text)


class LockTimeoutError(RegistryError):
    """The time was up, and another client still held the lock."""
