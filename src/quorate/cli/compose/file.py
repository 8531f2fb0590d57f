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
_ASSIGNMENT = re.compile(r"""(?m)^[ \t]*(?:export +)?([\w.-]+) *[=:] *(?:'([^']*)'|"((?:\\.|[^"\\])*)"|(.*))""")
_PORTS = re.compile(r"(?:.*:)??(\d*)(?:-\d+)?:(\d+)(?:-(\d+))?(?:/tcp)?")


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
    for name, literal, quoted, plain in _ASSIGNMENT.findall(read_text(path)):
        text = re.sub(r'\\(["\\])', r"\1", quoted.replace(r"\n", "\n")) or plain.partition(" #")[0].strip()
        found[name] = literal or interpolate(text, {**found, **variables}, [])
    return found


class Container:
    """One service of a compose file in ``folder``.

    Attributes:
        ports: The container's port for each fixed port of the host.
        mounts: The host's path for each path in the container, or None if it comes from ``configs`` or ``secrets``.
    """

    def __init__(self, name: str, service: Mapping[str, Any], folder: Path, variables: Mapping[str, str]) -> None:
        self.warnings: list[str] = []
        get = interpolate(service, variables, self.warnings).get
        self.name, self.image, self.on_host = name, get("image"), get("network_mode") == "host"
        self.warnings += ["its Dockerfile is not read"] * bool(get("build"))
        self.count = int(get("scale") or (get("deploy") or {}).get("replicas", 1))
        self.environment: dict[str, str] = {}
        for entry in [get("env_file")] if isinstance(get("env_file"), str) else get("env_file") or ():
            file = folder / (entry if isinstance(entry, str) else entry["path"])
            if isinstance(entry, str) or entry.get("required") != "false" or file.exists():
                self.environment |= _env_file(file, variables)
        own = get("environment") or {}
        for key, value in own.items() if isinstance(own, dict) else ([*each.split("=", 1), None][:2] for each in own):
            if value is not None or key in variables:
                self.environment[key] = variables[key] if value is None else value
        parts = (get(key) or [] for key in ("entrypoint", "command"))
        self.words = [word for part in parts for word in (shlex.split(part) if isinstance(part, str) else part)]
        self.has_ports = self.on_host or bool(get("ports"))
        self.ports: dict[int, int] = {}
        for entry in get("ports") or ():
            if not isinstance(entry, str):
                entry = f"{entry.get('published', '')}:{entry['target']}/{entry.get('protocol', 'tcp')}"
            if (match := _PORTS.fullmatch(entry)) and int(match[1] or 0):
                for offset, port in enumerate(range(int(match[2]), int(match[3] or match[2]) + 1)):
                    self.ports[int(match[1]) + offset] = port
        self.mounts: dict[str, Path | None] = {}
        for entry in (*(get("configs") or ()), *(get("secrets") or ())):
            if not isinstance(entry, str) and "target" in entry:
                self.mounts[os.path.normpath(entry["target"])] = None
        for entry in get("volumes") or ():
            source, *rest = entry.split(":") if isinstance(entry, str) else (entry.get("source", ""), entry["target"])
            if rest and source.startswith((".", "/", "~")):
                self.mounts[os.path.normpath(rest[0])] = folder / os.path.expanduser(source)

    def published(self, port: int) -> int:
        """Return the host's port for one of the container's, or 0 if it has no fixed one."""
        return port if self.on_host else next((host for host, own in self.ports.items() if own == port), 0)

    def host_path(self, path: str) -> Path:
        target = max(filter(Path(path).is_relative_to, self.mounts), default="")
        if source := self.mounts.get(target):
            return source / Path(path).relative_to(target)
        raise ConfigError(f"{path} is not mounted from this machine, so its settings are unknown")
