"""Configuration settings with their source location, and the handling of settings that a server ignores.

Kafka and ZooKeeper ignore keys that they do not know, so real files are full of them. Quorate warns about each one and
starts; ``--strict-config`` makes each an error. A parser refuses a key itself if ignoring it would be unsafe.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from quorate.common import properties
from quorate.errors import ConfigError

JAVA_OPTIONS = (
    "JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "KAFKA_HEAP_OPTS", "KAFKA_JVM_PERFORMANCE_OPTS", "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS", "KAFKA_OPTS", "EXTRA_ARGS", "SERVER_JVMFLAGS", "JVMFLAGS", "_JAVA_OPTIONS",
)  # fmt: skip
"""The environment variables that Java or the originals' start scripts turn into JVM options. Later ones override.

Their ``-D`` properties configure a server even if it has a configuration file.
"""
_SIMILARITY = 0.7
_BASE64 = re.compile(r"[A-Za-z0-9+/]{40,}")


class Setting(NamedTuple):
    """One key and its value.

    Attributes:
        source: The path of a file, the name of an environment variable, or a command-line option.
        line: The line in the file, starting at 1, or None for any other source.
    """

    key: str
    value: str
    source: str
    line: int | None = None

    def error(self, message: str) -> ConfigError:
        """Return an error that reads ``SOURCE[:LINE]: KEY: MESSAGE``. It does not show the value."""
        return ConfigError(f"{self.key}: {message}", self.source, self.line)


def from_properties(text: str, file: str) -> list[Setting]:
    """Return the settings of a Java properties file in order, including repeated keys. Raises ConfigError."""
    return [Setting(found.key, found.value, file, found.line) for found in properties.parse(text, file)]


def closest(key: str, known: Iterable[str], similarity: float = _SIMILARITY) -> str | None:
    """Return the known key that is most like ``key``, ignoring case, or None if none reaches ``similarity`` (0..1)."""
    from difflib import get_close_matches  # imported only for an unknown key

    lowered = {name.lower(): name for name in known}
    close = get_close_matches(key.lower(), lowered, 1, similarity)
    return lowered[close[0]] if close else None


def did_you_mean(key: str, known: Iterable[str]) -> str:
    """Return ``; did you mean KEY?`` for the end of a message, or an empty string if no known key is similar."""
    close = closest(key, known)
    return "" if close is None else f"; did you mean {close}?"


class IgnoredSettings:
    """Collects a warning for each setting that is ignored, or refuses the setting if ``strict`` is set.

    Attributes:
        warnings: One line for each ignored setting, as ``SOURCE[:LINE]: KEY: REASON``.
    """

    def __init__(self, strict: bool = False) -> None:
        self._strict = strict
        self.warnings: list[str] = []

    def add(self, setting: Setting, reason: str) -> None:
        """Record that a setting has no effect. Raises ConfigError if strict."""
        if self._strict:
            raise setting.error(f"{reason} (refused because of --strict-config)")
        self.warnings.append(str(setting.error(reason)))

    def add_unknown(self, setting: Setting, known: Iterable[str]) -> None:
        """Record an unknown key, with the most similar of the ``known`` keys. Raises ConfigError if strict.

        A password or a line of a private key parses as a key if the line before it lacks its backslash. So a key is not
        shown if it has no value, or looks like Base64.
        """
        hint = did_you_mean(setting.key, known)
        if not setting.value.strip("=") or _BASE64.fullmatch(setting.key):
            setting = setting._replace(key="(not shown)")
        self.add(setting, f"unknown setting, which has no effect{hint}")
