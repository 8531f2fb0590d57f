"""Persists a sentinel's state by rewriting its configuration file on a worker thread."""

import contextlib
import logging
import os
import tempfile
import time
from collections.abc import Callable
from typing import Protocol

from quorate.errors import ConfigError, StorageError
from quorate.runtime.disk.atomic_write import REAL_FILES, FileSystem, replace, sync_rename
from quorate.servers.sentinel.config.file import ConfigFile
from quorate.servers.sentinel.monitor.persistence import SaveCallback

_log = logging.getLogger(__name__)

_WriteResult = tuple[StorageError | None, float]
"""The error of a write, if it failed, and its duration in seconds."""


class JobQueue(Protocol):
    """A ``runtime.process.worker.Worker``, or its counterpart in a simulation."""

    def submit(self, work: Callable[[], _WriteResult], done: Callable[[_WriteResult], None]) -> None:
        """Run ``work`` after all earlier jobs, and then call ``done`` with its result."""


class StateFile:
    """Writes the versions of the file in order. The constructor makes the loaded version durable."""

    def __init__(self, worker: JobQueue, file: ConfigFile, files: FileSystem = REAL_FILES) -> None:
        self._worker = worker
        self._file = file
        self._files = files
        self._seen = files.fingerprint(file.path)
        self._failed = False
        self.writes = 0
        self.failures = 0
        self.seconds = 0.0
        """The total duration of all writes."""
        try:
            sync_rename(file.path, files)
        except OSError as error:
            _log.warning("the directory of %s cannot be synced: %s", file.path, (error.strerror or str(error)).lower())

    def save(self, done: SaveCallback) -> None:
        """Write the current configuration, and call ``done`` once it is durable or the write has failed."""
        text = self._text()

        def written(result: _WriteResult) -> None:
            self._note(*result)
            done(result[0])

        self._worker.submit(lambda: self._replaced(text), written)

    def save_now(self) -> None:
        """Write the current configuration and wait. Failures are logged."""
        self._note(*self._replaced(self._text()))

    def check(self, done: SaveCallback) -> None:
        """Find out whether the disk has room for another version. The file itself is not touched."""
        self._worker.submit(self._try_write, lambda result: done(result[0]))

    def _try_write(self) -> _WriteResult:
        path = os.path.realpath(self._file.path)
        try:
            with tempfile.TemporaryFile(dir=os.path.dirname(path)) as probe:
                probe.write(bytes(os.path.getsize(path) if os.path.exists(path) else 1))
        except OSError as error:
            return StorageError(str(error)), 0.0
        return None, 0.0

    def _text(self) -> bytes:
        if self._files.fingerprint(self._file.path) != self._seen:
            # If the edited file cannot be read, its previous version is used.
            with contextlib.suppress(ConfigError):
                self._file.reload()
        return self._file.render(self._file.config).encode("utf-8", "surrogateescape")

    def _replaced(self, text: bytes) -> _WriteResult:
        began = time.monotonic()
        try:
            replace(self._file.path, text, files=self._files)
            self._seen = self._files.fingerprint(self._file.path)
        except OSError as error:
            return StorageError((error.strerror or str(error)).lower()), time.monotonic() - began
        return None, time.monotonic() - began

    def _note(self, error: StorageError | None, seconds: float) -> None:
        self.writes += 1
        self.seconds += seconds
        if error is not None:
            self.failures += 1
            if not self._failed:
                _log.warning(
                    "%s cannot be replaced: %s. This sentinel cannot remember a failover, or vote in strict mode; "
                    "`sentinel state-config-file` may name a file elsewhere",
                    self._file.path,
                    error,
                )
        elif self._failed:
            _log.warning("%s is writable again", self._file.path)
        self._failed = error is not None
