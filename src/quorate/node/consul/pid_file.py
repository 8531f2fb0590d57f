"""The ``pid_file`` of an agent."""

import contextlib
import os
from collections.abc import Iterator

from quorate.errors import ConfigError


@contextlib.contextmanager
def pid_file(path: str) -> Iterator[None]:
    """Keep this process's ID in the file ``path``, which all users may read. Raises ConfigError."""
    try:
        with open(path, "w") as file:
            os.fchmod(file.fileno(), 0o644)
            file.write(str(os.getpid()))
    except OSError as error:
        raise ConfigError(f"pid_file: {path} cannot be written: {(error.strerror or '').lower()}") from None
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            os.unlink(path)
