"""``quorate sentinel SENTINEL.CONF``: runs one sentinel, with the same file and arguments as redis-sentinel.

Directives may follow the file name: ``--port 26380 --sentinel announce-ip 10.0.0.1``.
"""

import argparse
import logging
import os
import sys
from collections.abc import Sequence

from quorate.cli import logs, redis_logs, strict_config
from quorate.errors import QuorateError, UsageError
from quorate.runtime.disk.secret_files import hide_arguments, serve_privately
from quorate.servers.sentinel.config import file as conffile
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.protocol.split_args import quoted

_LOG_LEVEL = "--log-level"
_STRICT = "--strict-config"
_LEVELS = {"debug": "debug", "info": "notice", "warning": "warning", "error": "warning"}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    strict_config.add_argument(parser)
    parser.add_argument("file", metavar="SENTINEL.CONF", help="configuration file in Redis's format; it is rewritten")
    parser.add_argument(
        "directives",
        metavar="--DIRECTIVE VALUE",
        nargs=argparse.REMAINDER,
        help="additional configuration directives, for example --port 26380",
    )


def run(arguments: argparse.Namespace) -> int:
    # Filter out --strict-config, because argparse treats everything after the file name as a directive.
    directive_text = directives([word for word in arguments.directives if word != _STRICT])
    if any(word in directive_text.lower() for word in ("pass", "user", "auth")):
        # Hide passwords from the process list. redis-sentinel hides them too, by replacing its whole command line.
        hide_arguments(word for word in arguments.directives if not word.startswith("--") or " " in word)
    file = conffile.load(arguments.file, directive_text, arguments.strict_config or _STRICT in arguments.directives)
    config = file.config
    if not os.access(file.path if os.path.exists(file.path) else os.path.dirname(file.path), os.W_OK):
        raise UsageError(f"{file.path} is not writable, but a sentinel keeps its state there")
    os.chdir(config.directory)
    if config.daemonize:
        _daemonize()
    redis_logs.configure(config)
    serve_privately(file.path)
    log = logging.getLogger(__name__)
    for warning in config.warnings:
        log.warning("%s", warning)
    # Imported late, so that configuration errors are reported without loading the server.
    from quorate.node.sentinel import process

    with _PidFile(config):
        try:
            return process.run(file)
        except QuorateError as error:
            if not config.logfile or sys.stderr.isatty():
                raise
            # As in redis-sentinel, errors go to the log file from here on.
            log.error("%s", error)
            return 1


def directives(words: Sequence[str]) -> str:
    """Convert command-line directives to configuration lines. Raises UsageError."""
    lines: list[str] = []
    rest = iter(words)
    for word in rest:
        if word == _LOG_LEVEL:
            # ``quorate up`` passes this option to all its members.
            level = next(rest, "")
            if level not in logs.LEVELS:
                raise UsageError(f"{_LOG_LEVEL}: expected one of {', '.join(logs.LEVELS)}, found {level!r}")
            lines.append(f"loglevel {_LEVELS[level]}")
        elif word.startswith("--"):
            lines.append(word[2:])
        elif lines:
            lines[-1] += f" {quoted(word)}"
        else:
            raise UsageError(f"expected --DIRECTIVE after the file, found {word!r}")
    return "\n".join(lines)


def _daemonize() -> None:
    """Detach from the terminal and the shell (daemon(7))."""
    if os.fork():
        os._exit(0)
    os.setsid()
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):
        os.dup2(null, descriptor)
    os.close(null)


class _PidFile:
    """The PID file, which exists while the sentinel runs. A failure to write it is only logged."""

    def __init__(self, config: SentinelConfig) -> None:
        self._path = config.pidfile or ("/var/run/redis.pid" if config.daemonize else "")

    def __enter__(self) -> None:
        if self._path:
            try:
                with open(self._path, "w") as file:
                    file.write(f"{os.getpid()}\n")
            except OSError as error:
                logging.getLogger(__name__).warning("the pidfile %s cannot be written: %s", self._path, error.strerror)
                self._path = ""

    def __exit__(self, *_: object) -> None:
        if self._path and os.path.exists(self._path):
            os.unlink(self._path)
