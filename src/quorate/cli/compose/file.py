"""The services of a compose file, by the rules of the Compose Specification. Errors are ConfigError."""

import os
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from quorate.errors import ConfigError
from quorate.zookeeper.config.parser import read_file

_REFERENCE = re.compile(r"\$(?:\$|([^\W\d]\w*)|\{(\w+)(?:(:?)([-+?])((?:[^{}]|\{[^{}]*\})*))?\})")
_ASSIGNMENT = re.compile(
    r"""(?m)^[ \t]*(?:export +)?([\w.-]+) *(?:([=:]) *|\r?$)(?:'([^']*)'|"((?:\\.|[^"\\])*)"|(.*))"""
)
_ADDRESS = r"|\d+\.\d+\.\d+\.\d+|\[?[\da-fA-F]*:[\da-fA-F]*:[\da-fA-F:.]*\]?"
_PORTS = re.compile(rf"(?:(?:(?:{_ADDRESS}):)?(\d*)(?:-(\d+))?:)?(\d+)(?:-(\d+))?(?:/(tcp|udp|sctp))?")
_LAST_PORT = 65535


class _Loader(yaml.SafeLoader):  # type: ignore[misc]
    """Keeps scalars as text. YAML 1.1 would turn ``yes`` into True, and the ports ``22:22`` into a number."""

    yaml_implicit_resolvers = {key: yaml.SafeLoader.yaml_implicit_resolvers[key][-1:] for key in ("<", "~", "n", "")}  # noqa: RUF012


def read_text(path: Path) -> str:
    return read_file(str(path)).decode("utf-8-sig", "replace")


def load(path: Path) -> tuple[dict[str, Any], dict[str, str]]:
    """Return a compose file's content, and its variables: those of the environment, and of ``.env`` beside it."""
    try:
        content = yaml.load(read_text(path), _Loader)
    except yaml.YAMLError as error:
        line = error.problem_mark.line + 1 if hasattr(error, "problem_mark") else None
        raise ConfigError(f"invalid YAML: {getattr(error, 'problem', error)}", str(path), line) from None
    if not isinstance(content, dict) or not isinstance(content.get("services"), dict):
        raise ConfigError("expected a compose file, with a mapping under `services`", str(path))
    defaults = path.parent / ".env"
    return content, {**(_env_file(defaults, os.environ) if defaults.is_file() else {}), **os.environ}


def interpolate(value: Any, variables: Mapping[str, str], warnings: list[str]) -> Any:
    """Return ``value`` with ``$NAME``, ``${NAME:-default}`` and the like replaced in all of its strings."""

    def replace(match: re.Match[str]) -> str:
        name, (colon, operator, word) = match[1] or match[2], match.group(3, 4, 5)
        is_set = name in variables and bool(variables[name] or not colon)
        if operator == "?" and not is_set:
            raise ConfigError(f"the variable {name} is required: {word}".rstrip(": "))
        if operator == ("+" if is_set else "-"):
            return str(interpolate(word, variables, warnings))
        if name and not operator and not is_set:
            warnings.append(f"the variable {name} is not set, so it is empty")
        return variables.get(name, "") if name else "$"

    if isinstance(value, dict):
        return {key: interpolate(item, variables, warnings) for key, item in value.items()}
    if isinstance(value, list):
        return [interpolate(item, variables, warnings) for item in value]
    return _REFERENCE.sub(replace, value) if isinstance(value, str) else value


def _env_file(path: Path, variables: Mapping[str, str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for name, operator, literal, quoted, plain in _ASSIGNMENT.findall(read_text(path)):
        text = re.sub(r'\\(["\\])', r"\1", quoted.replace(r"\n", "\n")) or plain.partition(" #")[0].strip()
        if operator or name in variables:
            found[name] = (literal or interpolate(text, found | {**variables}, [])) if operator else variables[name]
    return found


def _environment(service: Mapping[str, Any], folder: Path, variables: Mapping[str, str]) -> dict[str, str]:
    found: dict[str, str] = {}
    files = service.get("env_file") or []
    for entry in [files] if isinstance(files, str) else files:
        if isinstance(entry, str):
            found |= _env_file(folder / entry, variables)
        elif entry.get("required") != "false" or (folder / entry["path"]).exists():
            found |= _env_file(folder / entry["path"], variables)
    own = service.get("environment") or {}
    if isinstance(own, list):
        parts = [entry.partition("=") for entry in own]
        own = {name: value if equals else None for name, equals, value in parts}
    for name, value in own.items():
        if value is not None:
            found[name] = value
        elif name in variables:
            found[name] = variables[name]
    return found


def _words(command: str | list[str] | None) -> list[str]:
    return shlex.split(command) if isinstance(command, str) else command or []


def _ports(service: Mapping[str, Any]) -> dict[int, int]:
    found: dict[int, int] = {}
    for entry in service.get("ports") or ():
        if not isinstance(entry, str):
            entry = f"{entry.get('published', '')}:{entry['target']}/{entry.get('protocol', 'tcp')}"
        match = _PORTS.fullmatch(entry)
        if not match or any(int(number or 0) > _LAST_PORT for number in match.group(1, 2, 3, 4)):
            raise ConfigError(f"invalid port {entry!r}, expected a form such as 6379:6379")
        published, last_published, first, last, protocol = match.groups()
        if int(published or 0) and protocol in (None, "tcp"):
            outer = range(int(published), int(last_published or published) + 1)
            # A range of the host's ports for a single port gives one to each replica.
            own = range(int(first), int(last) + 1) if last else [int(first)] * len(outer)
            if not outer or len(own) != len(outer):
                raise ConfigError(f"invalid port {entry!r}, expected ascending ranges of the same length")
            found |= zip(outer, own, strict=True)
    return found


def _hosts(name: str, service: Mapping[str, Any]) -> set[str]:
    found = {name, service.get("hostname"), service.get("container_name")}
    networks = service.get("networks")
    for network in filter(None, networks.values() if isinstance(networks, dict) else ()):
        found |= {network.get("ipv4_address"), *(network.get("aliases") or ())}
    return set(filter(None, found)) - {"localhost"}


def _mounts(service: Mapping[str, Any], folder: Path) -> dict[str, Path | None]:
    found: dict[str, Path | None] = {}
    for key, parent in (("configs", "/"), ("secrets", "/run/secrets")):
        for entry in service.get(key) or ():
            target = entry if isinstance(entry, str) else entry.get("target") or entry["source"]
            found[os.path.join(parent, target)] = None
    for entry in service.get("volumes") or ():
        if isinstance(entry, str) and ":" not in entry:
            continue  # An anonymous volume has only the image's own files.
        source, target = entry.split(":")[:2] if isinstance(entry, str) else (entry.get("source", ""), entry["target"])
        if source.startswith((".", "/", "~")) or (isinstance(entry, dict) and entry.get("type") == "bind"):
            found[target] = folder / os.path.expanduser(source)
        elif source:
            found[target] = None
    return {os.path.normpath(target): source for target, source in found.items()}


class Container:
    """One service of a compose file in ``folder``.

    Attributes:
        hosts: The names and addresses under which other containers reach it.
        words: The entry point and the command.
        ports: The container's port for each fixed port of the host.
        mounts: The host's path for each path in the container, or None for a named volume, a config or a secret.
        used_mounts: The mounts from which ``host_path`` has returned a path.
        unread: The names of all that is neither carried out nor known to be harmless, each with its description.
    """

    def __init__(self, name: str, service: Mapping[str, Any], folder: Path, variables: Mapping[str, str]) -> None:
        self.warnings: list[str] = []
        service = interpolate(service, variables, self.warnings)
        self.name = name
        self.hosts = _hosts(name, service)
        self.keys = [key for key, value in service.items() if value]
        self.image = service["image"]
        self.count = int(service.get("scale") or (service.get("deploy") or {}).get("replicas", 1))
        self.environment = _environment(service, folder, variables)
        self.words = _words(service.get("entrypoint")) + _words(service.get("command"))
        self.on_host = service.get("network_mode") == "host"
        self.shares_network = bool(re.match(r"host|service:", service.get("network_mode") or ""))
        self.has_ports = self.on_host or "ports" in self.keys
        self.ports = _ports(service)
        self.mounts = _mounts(service, folder)
        self.used_mounts: set[str] = set()
        self.used_variables: list[str] = []
        self.unread: dict[str, str] = {}

    def published(self, port: int, replica: int = 0) -> int:
        """Return the host's port for one of the container's, or 0 if it has no fixed one. Replicas count from 0."""
        found = [port] if self.on_host else [host for host, own in self.ports.items() if own == port]
        return found[replica] if replica < len(found) else 0

    def mount_of(self, path: str) -> str:
        """Return the innermost mount that contains ``path``, or an empty string."""
        return max(filter(Path(path).is_relative_to, self.mounts), default="")

    def has_file(self, path: str) -> bool:
        """Return whether a mount puts a file or folder of this machine at ``path``."""
        target = self.mount_of(path)
        source = self.mounts.get(target)
        return source is not None and os.path.exists(source / Path(path).relative_to(target))

    def host_path(self, path: str) -> Path:
        """Return the path on this machine of a file that the caller is going to read."""
        target = self.mount_of(path)
        source = self.mounts.get(target)
        if source is None:
            raise ConfigError(f"{path} is not mounted from this machine, so its settings are unknown")
        self.used_mounts.add(target)
        return source / Path(path).relative_to(target)
