"""The log levels of this process, as BROKER_LOGGER configs (KIP-412). Changes last until the process exits."""

import logging
from typing import Final

from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

ROOT: Final = "root"
_TRACE: Final = 5
LEVELS: Final = {
    "DEBUG": logging.DEBUG,
    "ERROR": logging.ERROR,
    "FATAL": logging.CRITICAL,
    "INFO": logging.INFO,
    "TRACE": _TRACE,
    "WARN": logging.WARNING,
}
_SET, _DELETE = 0, 1


def levels() -> dict[str, str]:
    """Return the effective level of each logger."""
    names = [name for name, logger in logging.root.manager.loggerDict.items() if isinstance(logger, logging.Logger)]
    return {ROOT: _name(logging.root), **{name: _name(logging.getLogger(name)) for name in sorted(names)}}


def _name(logger: logging.Logger) -> str:
    level = logger.getEffectiveLevel()
    return min(LEVELS, key=lambda name: abs(LEVELS[name] - level))


def alter(changes: list[Message], validate_only: bool) -> None:
    """Apply the ``configs`` of IncrementalAlterConfigs atomically. Raises KafkaError if any is invalid."""
    known = logging.root.manager.loggerDict
    for change in changes:
        name, operation, value = change["name"], change["config_operation"], change["value"]
        if operation not in (_SET, _DELETE):
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Only SET and DELETE are allowed for BROKER_LOGGER resources")
        if name != ROOT and not isinstance(known.get(name), logging.Logger):
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Logger {name} does not exist!")
        if operation == _SET and value not in LEVELS:
            raise KafkaError(
                ErrorCode.INVALID_CONFIG,
                f"Cannot set the log level of {name} to {value} as it is not a supported log level. "
                f"Valid log levels are {', '.join(LEVELS)}",
            )
        if operation == _DELETE and name == ROOT:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "Removing the log level of the root logger is not allowed")
    if not validate_only:
        for change in changes:
            logger = logging.root if change["name"] == ROOT else logging.getLogger(change["name"])
            logger.setLevel(LEVELS[change["value"]] if change["config_operation"] == _SET else logging.NOTSET)
