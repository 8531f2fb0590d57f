"""Kafka's config providers (KIP-421), which replace ``${NAME:[PATH:]KEY}`` in a value.

``config.providers`` lists the names, and ``config.providers.NAME.class`` selects the file, directory or environment
provider. The values are often secrets, so no message contains one.
"""

import os
import re
from collections.abc import Callable, Mapping
from functools import partial

from quorate.common import properties
from quorate.common.settings import IgnoredSettings, Setting
from quorate.errors import ConfigError
from quorate.servers.kafka.config import security

PROVIDERS = "config.providers"
_PACKAGE = "org.apache.kafka.common.config.provider"
_FILE, _DIRECTORY, _ENVIRONMENT = (f"{_PACKAGE}.{kind}ConfigProvider" for kind in ("File", "Directory", "EnvVar"))
_REFERENCE = re.compile(r"\$\{(?P<name>[^}:]*):(?:(?P<path>[^}:]*):)?(?P<key>[^}]*)\}")

_Provider = Callable[[str, str], str]
"""Returns the value for a path and a key. Raises LookupError if it has none, and ValueError if it fails."""


def resolve(
    found: Mapping[str, Setting], environ: Mapping[str, str], ignored: IgnoredSettings
) -> tuple[dict[str, Setting], dict[str, str]]:
    """Replace the references in all values.

    As in Kafka, a reference that cannot be resolved stays as it is. In a security setting, such a reference is an
    error, because the text of the reference would otherwise serve as a password.

    Returns:
        The settings without those that configure the providers, and the original text of each value that has changed.

    Raises:
        ConfigError: A provider is invalid or cannot read its file.
    """
    resolved = dict(found)
    names = found[PROVIDERS].value.split(",") if PROVIDERS in found else []
    providers = {name: _provider(name, resolved, environ, ignored) for name in dict.fromkeys(map(str.strip, names))}

    def replace(setting: Setting, reference: re.Match[str]) -> str:
        provider = providers.get(reference["name"])
        if provider is None:
            if setting.key.startswith(security.PREFIXES):
                # The reference is not shown, because it may be part of a password that only looks like a reference.
                raise setting.error(f"has a reference ${{NAME:KEY}} to a provider that {PROVIDERS} does not list")
            return reference[0]
        try:
            return provider(reference["path"] or "", reference["key"])
        except ValueError as error:
            raise setting.error(f"{reference[0]}: {error}") from None
        except LookupError as error:
            if setting.key.startswith(security.PREFIXES):
                raise setting.error(f"{reference[0]}: {error.args[0]}") from None
            ignored.add(setting, f"{reference[0]} is not replaced: {error.args[0]}")
            return reference[0]

    references = {}
    for key, setting in resolved.items():
        value = _REFERENCE.sub(partial(replace, setting), setting.value)
        if value != setting.value:
            resolved[key] = setting._replace(value=value.strip())
            references[key] = ", ".join(reference[0] for reference in _REFERENCE.finditer(setting.value))
    return resolved, references


def _provider(name: str, found: dict[str, Setting], environ: Mapping[str, str], ignored: IgnoredSettings) -> _Provider:
    """Return a provider, and remove the settings that configure it from ``found``."""
    prefix = f"{PROVIDERS}.{name}"
    kind = found.pop(f"{prefix}.class", None)
    if kind is None:
        return partial(_fail, LookupError(f"{prefix}.class is missing"))
    if kind.value == _ENVIRONMENT:
        return partial(
            _from_environment, _allowed_variables(found.pop(f"{prefix}.param.allowlist.pattern", None), environ)
        )
    if kind.value in (_FILE, _DIRECTORY):
        allowed = _allowed_paths(found.pop(f"{prefix}.param.allowed.paths", None))
        return partial(_from_file if kind.value == _FILE else _from_directory, allowed)
    reason = f"{kind.value} is not supported, expected one of {_FILE}, {_DIRECTORY} and {_ENVIRONMENT}"
    ignored.add(kind, reason)
    return partial(_fail, ValueError(reason))


def _fail(error: Exception, path: str, key: str) -> str:
    raise error


def _allowed_variables(pattern: Setting | None, environ: Mapping[str, str]) -> Mapping[str, str]:
    if pattern is None:
        return environ
    try:
        allowed = re.compile(pattern.value)
    except re.error as error:
        raise pattern.error(f"invalid regular expression: {error}") from None
    return {name: value for name, value in environ.items() if allowed.fullmatch(name)}


def _from_environment(environ: Mapping[str, str], path: str, key: str) -> str:
    if path:
        raise ValueError("the environment has no paths, expected ${PROVIDER:VARIABLE}")
    if key not in environ:
        raise LookupError("the variable is not set, or does not match allowlist.pattern")
    return environ[key]


def _allowed_paths(setting: Setting | None) -> list[str]:
    if setting is None or not setting.value:
        return [os.sep]
    paths = [path.strip() for path in setting.value.split(",")]
    for path in paths:
        if not os.path.isabs(path) or not os.path.exists(path):
            raise setting.error(f"invalid path {path!r}, expected an absolute path that exists")
    return [os.path.realpath(path) for path in paths]


def _check_path(allowed: list[str], path: str) -> None:
    if not path:
        raise LookupError("the path is missing, expected ${PROVIDER:PATH:KEY}")
    real = os.path.realpath(path)
    if not any(os.path.commonpath((root, real)) == root for root in allowed):
        raise LookupError("the path is outside allowed.paths")


def _read(path: str) -> str:
    try:
        return properties.read(path)
    except ConfigError as error:
        raise ValueError(str(error)) from None


def _from_file(allowed: list[str], path: str, key: str) -> str:
    _check_path(allowed, path)
    try:
        values = {found.key: found.value for found in properties.parse(_read(path), path)}
    except ConfigError as error:
        raise ValueError(f"line {error.line} of the file has an invalid escape sequence") from None
    if key not in values:
        raise LookupError("the file has no such key")
    return values[key]


def _from_directory(allowed: list[str], path: str, key: str) -> str:
    _check_path(allowed, path)
    file = os.path.join(path, key)
    if os.sep in key or not os.path.isfile(file):
        raise LookupError("the directory has no such file")
    return _read(file)
