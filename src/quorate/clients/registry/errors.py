"""The errors that the registry's clients raise, besides UsageError."""

from quorate.errors import QuorateError


class RegistryError(QuorateError):
    """The base class of the client's errors."""


class UnreachableError(RegistryError):
    """No member responded in time. A write may or may not have been applied; it is safe to repeat the call."""


class RequestRejectedError(RegistryError):
    """A member rejected the request. ``status`` is the HTTP status, and the text gives the reason."""

    def __init__(self, status: int, text: str) -> None:
        self.status = status
        super().__init__(text)


class LockTimeoutError(RegistryError):
    """Another client still held the lock when the wait time ended."""
