"""Typed access to TOML configuration files. Errors name the file and the key, and unknown keys are rejected."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from quorate.common import user_files
from quorate.common.address import is_host_port
from quorate.errors import ConfigError

_SECRETS = ("password", "secret", "tokens", "credentials", "conninfo")
"""Words that mark a key as secret, so that its value is left out of error messages."""


def read(file: str) -> Table:
    """Read a TOML file and return its top-level table. Raises ConfigError, which names the file."""
    return Table(user_files.read_toml(file), "", file)


class Table:
    """A TOML table that tracks which keys have been read.

    Its getters raise ConfigError for missing or invalid values.
    """

    def __init__(self, values: Mapping[str, Any], name: str, file: str) -> None:
        self.file = file
        self._values = values
        self._name = name
        self._known_keys: set[str] = set()

    def key(self, key: str) -> str:
        """Return the dotted name of ``key``, for error messages."""
        return f"{self._name}.{key}" if self._name else key

    def _get(self, key: str, default: Any, expected: str, is_valid: Callable[[Any], bool]) -> Any:
        self._known_keys.add(key)
        value = self._values.get(key, default)
        if value is None:
            raise ConfigError(f"{self.key(key)} is missing, expected {expected}", self.file)
        if not is_valid(value):
            secret = any(word in f"{self.key(key)} {value}" for word in _SECRETS)
            found = "another value, which may be a secret" if secret else repr(value)
            raise ConfigError(f"{self.key(key)}: expected {expected}, found {found}", self.file)
        return value

    def has(self, key: str) -> bool:
        self._known_keys.add(key)
        return key in self._values

    def names(self) -> list[str]:
        """Return all keys, for a table whose keys are chosen by the user."""
        return list(self._values)

    def table(self, key: str) -> Table:
        return Table(self._get(key, None, "a table", lambda value: isinstance(value, dict)), self.key(key), self.file)

    def tables(self, key: str) -> list[Table]:
        found = self._get(
            key,
            None,
            "tables",
            lambda value: isinstance(value, list) and len(value) > 0 and all(isinstance(item, dict) for item in value),
        )
        return [Table(item, f"{self.key(key)}[{index}]", self.file) for index, item in enumerate(found)]

    def number(self, key: str, minimum: int, maximum: int, default: int | None = None) -> int:
        expected = f"a number from {minimum} to {maximum}"
        return int(self._get(key, default, expected, lambda value: type(value) is int and minimum <= value <= maximum))

    def boolean(self, key: str, default: bool) -> bool:
        return bool(self._get(key, default, "true or false", lambda value: isinstance(value, bool)))

    def seconds(self, key: str, minimum: float, maximum: float, default: float) -> float:
        expected = f"a number of seconds from {minimum:g} to {maximum:g}"
        return float(
            self._get(key, default, expected, lambda value: type(value) in (int, float) and minimum <= value <= maximum)
        )

    def one_of(self, key: str, choices: Sequence[str], default: str | None = None) -> str:
        expected = f"one of {', '.join(choices)}"
        return str(self._get(key, default, expected, lambda value: value in choices))

    def text(self, key: str, default: str | None = None) -> str:
        return str(self._get(key, default, "a non-empty string", lambda value: isinstance(value, str) and value != ""))

    def texts(self, key: str, default: list[str]) -> list[str]:
        return list(
            self._get(
                key,
                default,
                "a list of strings",
                lambda value: isinstance(value, list) and all(isinstance(item, str) for item in value),
            )
        )

    def address(self, key: str) -> str:
        return str(self._get(key, None, '"host:port"', is_host_port))

    def reject_unknown_keys(self) -> None:
        """Raise ConfigError if the table has a key that has not been read."""
        unknown = sorted(set(self._values) - self._known_keys)
        if unknown:
            raise ConfigError(
                f"{self.key(unknown[0])} is not known; the keys here are: {', '.join(sorted(self._known_keys))}",
                self.file,
            )
