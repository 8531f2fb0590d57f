"""The settings with which a node starts, with their types and their origins."""

from collections.abc import Mapping
from typing import Any

from quorate.common.settings import Setting
from quorate.errors import ConfigError
from quorate.servers.kafka.config import definitions
from quorate.servers.kafka.protocol import KafkaError


class StaticSettings:
    """The settings from the file, the environment and the command line, after config providers were applied.

    Args:
        found: The settings by key.
        references: For each setting that a config provider has changed, the text as it was written. Errors show this
            text instead of the value, which may be a secret.
        file: The origin to report for a setting that is missing.

    Attributes:
        values: The values that ``parse`` has validated, with the types from ``config.definitions``.
    """

    def __init__(self, found: Mapping[str, Setting], references: Mapping[str, str], file: str) -> None:
        self.found = found
        self.file = file
        self.values: dict[str, Any] = {}
        self._references = references

    def __contains__(self, name: str) -> bool:
        return name in self.found

    def text(self, name: str) -> str:
        """Return a value as text, or an empty string if it is not set."""
        return self.found[name].value if name in self.found else ""

    def get(self, name: str) -> Any:
        """Return the parsed value of a Kafka setting, or its default. An empty value counts as set."""
        return self.values[name] if name in self.values else definitions.broker()[name].default

    def parse(self, name: str, definition: str) -> Any:
        """Return the value of a setting, parsed as the Kafka setting ``definition``. Raises ConfigError."""
        try:
            return definitions.parse_broker(definition, self.text(name))
        except KafkaError as error:
            if name not in self._references:
                raise self.error(name, str(error)) from None
            _, _, reason = str(error).rpartition(f" for configuration {definition}")
            reason = reason if reason.startswith(": ") else ""
            raise self.error(name, f"invalid value {self.shown(name, '')}{reason}") from None

    def shown(self, name: str, part: object) -> str:
        """Quote ``part`` of a setting's value for a message.

        If the value came from a config provider, return the reference instead.
        """
        return f"(from {self._references[name]})" if name in self._references else repr(part)

    def error(self, name: str, message: str) -> ConfigError:
        """Return an error that names the setting and its origin."""
        if name in self.found:
            return self.found[name].error(message)
        return ConfigError(f"{name}: {message}", self.file)

    def conflict(self, names: tuple[str, ...], message: str) -> ConfigError:
        """Return an error about settings that contradict each other.

        The error names the origin of the first one that is set.
        """
        if any(name in self._references for name in names):
            message = f"the values of {' and '.join(names)} contradict each other"
        return self.error(next((name for name in names if name in self.found), names[0]), message)

    def locate(self, error: ConfigError) -> ConfigError:
        """Add the origin to an error that reads ``FILE: KEY: MESSAGE``, and hide values from config providers.

        KEY may have been set for one listener only. Any other error is returned unchanged.
        """
        name, _, message = str(error).removeprefix(f"{self.file}: ").partition(": ")
        keys = [key for key in self.found if key == name or key.endswith(f".{name}")]
        if error.line is not None or error.file != self.file or not keys:
            return error
        for key in keys:
            if key in self._references and self.text(key):
                message = message.replace(self.text(key), self._references[key])
        return self.error(name if name in keys else keys[0], message)
