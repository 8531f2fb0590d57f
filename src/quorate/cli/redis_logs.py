"""Logging for sentinels, with Redis's destinations and line format.

    4711:X 18 Dec 2026 16:41:45.233 # +switch-master mymaster 127.0.0.1 6379 127.0.0.1 6380

The level marks are ``.`` debug, ``-`` verbose, ``*`` notice and ``#`` warning. The role ``X`` means sentinel.
"""

import logging
import os
import sys

from quorate.errors import UsageError
from quorate.servers.sentinel.config.directives import LOG_LEVELS
from quorate.servers.sentinel.config.model import SentinelConfig


class _Lines(logging.Formatter):
    def __init__(self) -> None:
        super().__init__("%(head)s %(message)s")
        self._process = os.getpid()

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:  # noqa: N802
        return f"{super().formatTime(record, '%d %b %Y %H:%M:%S')}.{int(record.msecs):03}"

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802
        mark = "#" if record.levelno >= 30 else "*" if record.levelno >= 20 else "-" if record.levelno > 10 else "."
        record.head = f"{self._process}:X {self.formatTime(record)} {mark}"
        return super().formatMessage(record)


def configure(config: SentinelConfig) -> None:
    """Set up logging in the serving process. Raises UsageError if the log file cannot be written."""
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False
    handlers: list[logging.Handler] = []
    if config.logfile:
        # Imported here because it is slow to load, and the members of ``quorate up`` do not need it.
        from logging.handlers import WatchedFileHandler

        path = os.path.join(config.directory, config.logfile)
        try:
            # This handler reopens the file after log rotation.
            handlers.append(WatchedFileHandler(path, encoding="utf-8", errors="surrogateescape"))
        except OSError as error:
            raise UsageError(f"the log file {path} cannot be written: {(error.strerror or '').lower()}") from None
    else:
        handlers.append(logging.StreamHandler(sys.stdout))
    if config.syslog:
        handlers.append(_syslog(config))
    for handler in handlers:
        if handler.formatter is None:
            handler.setFormatter(_Lines())
    logging.basicConfig(level=LOG_LEVELS[config.loglevel], handlers=handlers, force=True)


def _syslog(config: SentinelConfig) -> logging.Handler:
    from logging.handlers import SysLogHandler

    path = "/dev/log" if os.path.exists("/dev/log") else "/var/run/syslog"
    handler = SysLogHandler(path, SysLogHandler.facility_names[config.syslog_facility])
    handler.setFormatter(logging.Formatter(f"{config.syslog_ident}[{os.getpid()}]: %(message)s"))
    return handler
