"""Normalizes the names of the user's settings, and decides which settings are refused or secret."""

import re
from typing import Final

from quorate.cluster.services import ALIASES, SERVICES
from quorate.cluster.services.database import DATABASES
from quorate.errors import UsageError

KEY: Final = r"[\w-]+(?:\.[\w-]+)*"
VALUE: Final = r"[^\0\r\n]*"
"""The pattern of a value. It excludes line breaks, which would add another setting to the configuration file."""
SECRET: Final = re.compile(r"pass|auth$|secret|token|credentials|encrypt|jaas\.config|\.key$", re.IGNORECASE)
_PLAIN: Final = re.compile(r"-?[0-9.]+[a-z]{0,2}|true|false|yes|no")


def checked(service: str, key: str, value: str) -> tuple[str, str]:
    """Return ``canonical(service, key)`` if a user may set that. Raises UsageError, which never shows the value."""
    option = f"--set {service}.{key}"
    service, key = canonical(service, key)
    if service not in SERVICES or not re.fullmatch(KEY, key, re.ASCII) or not re.fullmatch(VALUE, value):
        raise UsageError(f"{option} is invalid, expected SERVICE.KEY=VALUE on one line")
    if re.fullmatch(SERVICES[service].managed, key):
        raise UsageError(f"{option}: `quorate up` manages this setting; see its options in `quorate up --help`")
    return service, key


def canonical(name: str, key: str) -> tuple[str, str]:
    """Return the canonical spelling of a setting's service and key."""
    if name == "eureka":
        key = f"eureka.{key}"
    name = ALIASES.get(name, name)
    if name in DATABASES:
        return name, key.lower().replace("-", "_")
    return name, key.lower() if name in ("sentinel", "redis") else key


def shown(name: str, value: str) -> str:
    """Format a setting for use in a message.

    The value is shown only if it is a number or a switch, because other values may hold secrets.
    """
    return f"{name}={value}" if _PLAIN.fullmatch(value) and not SECRET.search(name) else name
