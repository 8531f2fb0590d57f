"""Persists a sentinel's state by rewriting its configuration file on a worker thread."""

import contextlib
import logging
import os
import time
from collections.abc import Callable

from quorate.errors import ConfigError
from quorate.runtime.disk.atomic_write import replace, sync_rename
from quorate.runtime.process.worker import Worker
from quorate.sentinel.config.file import ConfigFile

_log = logging.getLogger(__name__)


class StateFile:
    """Writes the versions of the file in order. The constructor makes the loaded version durable."""

    def __init__(self, worker: Worker, file: ConfigFile) -> None:
        self._worker = worker
        self._file = file
        self._seen = _fingerprint(file.path)
        self._failed = False
        self.writes = 0
        self.failures = 0
        self.seconds = 0.0
        """The total duration of all writes."""
        try:
            sync_rename(file.path)
        except OSError as error:
            _log.warning("the directory of %s cannot be synced: %s", file.path, (error.strerror or str(error)).lower())

    def save(self, done: Callable[[str], None]) -> None:
        """Write the current configuration.

        Call ``done`` with "" once it is durable, or with the reason for a failure.
        """
        text = self._text()

        def written(result: tuple[str, float]) -> None:
            self._note(*result)
            done(result[0])

        self._worker.submit(lambda: self._replaced(text), written)

    def save_now(self) -> None:
        """Write the current configuration and wait. Failures are logged."""
        self._note(*self._replaced(self._text()))

    def _text(self) -> bytes:
        if _fingerprint(self._file.path) != self._seen:
            # If the edited file cannot be read, its previous version is used.
            with contextlib.suppress(ConfigError):
                self._file.reload()
        return self._file.render(self._file.config).encode("utf-8", "surrogateescape")

    def _replaced(self, text: bytes) -> tuple[str, float]:
        began = time.monotonic()
        try:
            replace(self._file.path, text)
            self._seen = _fingerprint(self._file.path)
        except OSError as error:
            return (error.strerror or str(error)).lower(), time.monotonic() - began
        return "", time.monotonic() - began

    def _note(self, error: str, seconds: float) -> None:
        self.writes += 1
        self.seconds += seconds
        if error:
            self.failures += 1
            if not self._failed:
                _log.warning(
                    "%s cannot be replaced: %s. This sentinel cannot vote or remember a failover until it can; "
                    "`sentinel state-config-file` may name a file elsewhere",
                    self._file.path,
                    error,
                )
        elif self._failed:
            _log.warning("%s is writable again", self._file.path)
        self._failed = bool(error)


def _fingerprint(path: str) -> tuple[int, int, int]:
    """Return a value that changes when the file is written."""
    try:
        status = os.stat(path)
    except OSError:
        return 0, 0, 0
    return status.st_ino, status.st_mtime_ns, status.st_size
