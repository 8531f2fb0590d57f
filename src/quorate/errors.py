"""Quorate's exception hierarchy. Any other exception that escapes is a bug."""


class QuorateError(Exception):
    """The base class of all errors that Quorate raises deliberately. The message is one sentence for the user."""

    def __reduce__(self) -> tuple[object, ...]:
        # By default, unpickling calls the constructor with ``args``, but most subclasses take other arguments.
        return _unpickle, (type(self), self.args), self.__dict__


def _unpickle(kind: type[QuorateError], args: tuple[object, ...]) -> QuorateError:
    error = kind.__new__(kind)
    error.args = args
    return error


class UsageError(QuorateError):
    """The user's request is invalid. The command exits with status 2."""


class UnavailableError(UsageError):
    """A port or directory is in use, or an address does not exist, possibly only for a moment.

    The command exits with status 75, so that a service manager retries.
    """


class NewerFormatError(UsageError):
    """A later Quorate has written a file in a format that this one cannot read. The file is not damaged."""

    def __init__(self, file: str, found: int, supported: int) -> None:
        super().__init__(
            f"{file} has format version {found}, but this Quorate reads only up to version {supported}."
            " The file was not changed. Upgrade Quorate to open it"
        )


class MissingExtraError(UsageError, ModuleNotFoundError):
    """An optional dependency is not installed. The message has the command that installs it."""


class ConfigError(UsageError):
    """A configuration file is invalid. The message starts with ``file:line:`` if the line is known."""

    def __init__(self, message: str, file: str | None = None, line: int | None = None) -> None:
        where = "" if file is None else f"{file}: " if line is None else f"{file}:{line}: "
        super().__init__(where + message)
        self.reason = message
        self.file = file
        self.line = line


class StorageError(QuorateError):
    """A disk read or write failed. The member must stop and must not acknowledge anything more."""


class TooManyOpenFilesError(StorageError):
    """No file descriptor was left. This says nothing about the file or the disk, and a later attempt may succeed."""


class CorruptionError(StorageError):
    """Data on disk is damaged in a way that a torn write during a crash does not explain."""

    def __init__(self, file: str, offset: int, message: str) -> None:
        super().__init__(f"{file}: offset {offset}: {message}")
        self.file = file
        self.offset = offset


class RemoteProtocolError(QuorateError):
    """A peer or client violated the protocol. Its connection is closed."""


class LocalProtocolError(QuorateError):
    """This process was about to violate a protocol. This is a bug, and is raised before anything is sent."""
