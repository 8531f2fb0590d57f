"""The agent's log in Consul's forms: ``log_json``, ``log_file`` with its rotation, and ``enable_syslog``."""

import contextlib
import json
import logging
import os
import re
import syslog
import time
from datetime import UTC, datetime
from typing import Final

from quorate.errors import ConfigError
from quorate.servers.consul.config.model import LogConfig

_LEVEL_NAMES: Final = {logging.DEBUG: "DEBUG", logging.INFO: "INFO", logging.WARNING: "WARN"}


def format_line(record: logging.LogRecord, message: str, as_json: bool) -> str:
    """Return a line of Consul's log, as text or as JSON, without a newline."""
    stamp = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    name = _LEVEL_NAMES.get(record.levelno, "ERROR")
    if as_json:
        return json.dumps({"@level": name.lower(), "@message": message, "@module": record.name, "@timestamp": stamp})
    return f"{stamp} {f'[{name}]':7} {record.name}: {message}"


def configure(config: LogConfig) -> None:
    """Send the log to the configured file and syslog, as well as to standard error.

    Raises ConfigError if the file cannot be written.
    """
    root = logging.getLogger()
    if config.file:
        root.addHandler(RotatingFile(config))
    if config.syslog_facility:
        root.addHandler(_Syslog(config.syslog_facility))
    for handler in root.handlers:
        if config.json or handler.formatter is None:
            handler.setFormatter(_Lines(config.json))


class _Lines(logging.Formatter):
    def __init__(self, as_json: bool) -> None:
        super().__init__()
        self._as_json = as_json

    def format(self, record: logging.LogRecord) -> str:
        return format_line(record, super().format(record), self._as_json)


class RotatingFile(logging.Handler):
    """Writes ``NAME-<nanoseconds since 1970>.log``, and starts a new file when that one is too old or too large."""

    def __init__(self, config: LogConfig) -> None:
        super().__init__()
        self._config = config
        folder, name = os.path.split(config.file)
        self._folder = folder or "."
        self._stem, extension = os.path.splitext(name or "consul")
        self._extension = extension or ".log"
        self._path = ""
        self._created = 0.0
        self._size = 0
        if not (os.path.isdir(self._folder) and os.access(self._folder, os.W_OK | os.X_OK)):
            raise ConfigError(f"log_file: expected a directory that this user may write to, found {self._folder}")

    def emit(self, record: logging.LogRecord) -> None:
        config = self._config
        line = f"{self.format(record)}\n".encode(errors="replace")
        try:
            old = record.created - self._created >= config.rotate_duration
            if not self._path or old or 0 < config.rotate_bytes <= self._size:
                self._rotate(record.created)
            with open(self._path, "ab") as file:
                self._size += file.write(line)
        except OSError:
            self.handleError(record)

    def _rotate(self, now: float) -> None:
        keep = self._config.rotate_max_files
        if keep:
            ours = re.compile(rf"{re.escape(self._stem)}-\d+{re.escape(self._extension)}")
            for name in sorted(filter(ours.fullmatch, os.listdir(self._folder)), reverse=True)[max(keep, 0) :]:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(os.path.join(self._folder, name))
        path = os.path.join(self._folder, f"{self._stem}-{time.time_ns()}{self._extension}")
        with open(path, "ab") as file:
            # As with Consul, a log shipper in the agent's group may read the file.
            os.fchmod(file.fileno(), 0o640)
        self._path, self._created, self._size = path, now, 0


class _Syslog(logging.Handler):
    def __init__(self, facility: str) -> None:
        super().__init__()
        self._priorities = {"DEBUG": syslog.LOG_INFO, "INFO": syslog.LOG_NOTICE, "WARN": syslog.LOG_WARNING}
        syslog.openlog("consul", syslog.LOG_PID, getattr(syslog, f"LOG_{facility}"))

    def emit(self, record: logging.LogRecord) -> None:
        text = self.format(record).replace("\0", " ").encode(errors="replace").decode()
        syslog.syslog(self._priorities.get(_LEVEL_NAMES.get(record.levelno, ""), syslog.LOG_ERR), text)
