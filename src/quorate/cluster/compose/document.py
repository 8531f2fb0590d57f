"""Reads compose files, and merges them into one definition for each service.

Each service is first normalized: lists become mappings, and paths become absolute. One merge function can then handle
both ``extends`` and override files, regardless of the syntax and the folder of each file.

Source: the Compose Specification ("Services", "Merge", "Include", "Profiles").
"""

import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from typing import Any, Final, NamedTuple

from quorate.cluster.compose import env_file, scalars
from quorate.cluster.compose.files import Mount, Permission, Project, project_folder
from quorate.cluster.compose.text import Interpolation, Origin, Override, Text, parse_yaml
from quorate.common import user_files
from quorate.errors import ConfigError, UsageError

MALFORMED: Final = (ValueError, TypeError, LookupError, AttributeError)
"""The exceptions that a value of an unexpected shape causes."""
_MAX_DEPTH: Final = 20
_DEFAULT_NAMES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDE_NAMES: Final = [f"{stem}.override.{end}" for stem in ("compose", "docker-compose") for end in ("yml", "yaml")]


class EnvFile(NamedTuple):
    """An entry of ``env_file``. ``variables`` has the values for expanding ``${NAME}`` in that file."""

    path: Path
    origin: Origin
    required: bool
    is_raw: bool
    variables: Mapping[str, str]
    spelling: str = ""
    """The path as it is written. To Docker Compose, ``a.env`` and ``./a.env`` are different entries."""

    def read(self, project: Project, own: Mapping[str, str], earlier: Mapping[str, str]) -> dict[str, str]:
        """Return the assignments. ``own`` is the service's ``environment``, and ``earlier`` comes from other files."""
        if not self.required and not self.path.exists():
            return {}
        data, variables = project.read(self.path, self.origin, user_files.SETTINGS_BYTES), {**own, **self.variables}
        if self.is_raw:
            return env_file.parse_raw(data, str(self.path), variables)
        return env_file.parse(data, str(self.path), variables, earlier)


@dataclass
class Definition:
    """The definition of one service. ``Interpolation`` explains ``unset`` and ``errors``."""

    name: Text
    keys: dict[str, Any] = field(default_factory=dict)
    unset: list[str] = field(default_factory=list)
    errors: list[ConfigError] = field(default_factory=list)

    def merged(self, later: Definition) -> Definition:
        keys = _merge(self.keys, later.keys)
        return Definition(later.name, keys, self.unset + later.unset, self.errors + later.errors)


class _Scope(NamedTuple):
    """The context for reading a file: its base folder, its variables, and the depth of ``include`` and ``extends``."""

    folder: Path
    variables: Mapping[str, str]
    depth: int = 0

    def path(self, text: str) -> Path:
        return self.folder / os.path.expanduser(text)


class Document:
    """The merged content of compose files. The constructor raises ConfigError.

    Attributes:
        name: The project name, with which the default container names begin.
        profiles: The active profiles.
        shared_files: The top-level ``configs`` and ``secrets``, by section and name.
    """

    def __init__(self, paths: Sequence[Path], project: Project, environ: Mapping[str, str]) -> None:
        self._project = project
        self.services: dict[str, Definition] = {}
        self.shared_files: dict[tuple[str, str], Mount] = {}
        for name in "COMPOSE_ENV_FILES", "COMPOSE_DISABLE_ENV_FILE":
            if environ.get(name, "").lower() not in ("", "0", "false"):
                raise UsageError(f"{name} is not supported, because only .env is read; unset it")
        scope = self._scope(paths[0].parent, [], _Scope(paths[0].parent, environ), Origin(str(paths[0])))
        self.profiles = set(re.findall(r"[^,\s]+", scope.variables.get("COMPOSE_PROFILES", "")))
        contents = [(content, path) for path in paths for content in self._read(path, scope, Origin("--compose"))]
        self.name = scope.variables.get("COMPOSE_PROJECT_NAME") or _project_name([each for each, _ in contents], scope)
        scope = scope._replace(variables={**scope.variables, "COMPOSE_PROJECT_NAME": self.name})
        for content, path in contents:
            self._add(content, path, scope)
        self._set_default_contexts(self.services, scope.folder)

    def _set_default_contexts(self, names: Iterable[str], folder: Path) -> None:
        """Use a project's folder for each ``build`` that has no context once the project's files are merged."""
        for name in names:
            service = self.services[name]
            if (build := service.keys.get("build")) and not build.get("context"):
                build["context"] = Mount(folder, service.name.origin)

    def _scope(self, folder: Path, env_files: list[Path], outer: _Scope, origin: Origin) -> _Scope:
        if not env_files and (folder / ".env").is_file():
            env_files = [folder / ".env"]
        defaults: dict[str, str] = {}
        for path in env_files:
            defaults |= EnvFile(path, origin, True, False, outer.variables).read(self._project, {}, defaults)
        return _Scope(folder, {**defaults, **outer.variables}, outer.depth + 1)

    def _read(self, path: Path, scope: _Scope, origin: Origin) -> list[dict[str, Any]]:
        """Return the YAML documents of a file. They are merged as separate files are."""
        if scope.depth > _MAX_DEPTH:
            raise origin.error("`extends` or `include` leads back to this line; remove the cycle")
        documents = parse_yaml(self._project.read(path, origin, user_files.SETTINGS_BYTES), str(path))
        return [_with_services(content, path) for content in documents]

    def _add(self, content: dict[str, Any], path: Path, scope: _Scope) -> None:
        for section, value in content.items():
            try:
                if section == "include":
                    for entry in Interpolation(scope.variables).apply(value):
                        self._include(entry if isinstance(entry, dict) else {"path": entry}, scope)
                elif section in ("configs", "secrets"):
                    for name, entry in Interpolation(scope.variables).apply(value or {}).items():
                        self.shared_files[section, name] = Mount(_shared_file(entry, scope), name.origin)
            except MALFORMED:
                raise _malformed(section) from None
        for name in content.get("services", {}):
            earlier = self.services.get(name, Definition(name))
            self.services[name] = earlier.merged(self._service(name, content, path, scope))

    def _include(self, entry: dict[str, Any], scope: _Scope) -> None:
        names = _as_list(entry["path"])
        folder = scope.path(entry.get("project_directory") or os.path.dirname(names[0]))
        env_files = [scope.path(each) for each in _as_list(entry.get("env_file"))]
        inner = self._scope(folder, env_files, scope, names[0].origin)
        earlier = set(self.services)
        for name in names:
            path = scope.path(name)
            for content in self._read(path, inner, name.origin):
                self._add(content, path, inner)
        self._set_default_contexts(self.services.keys() - earlier, folder)

    def _service(self, name: Text, content: dict[str, Any], path: Path, scope: _Scope) -> Definition:
        """Return a service of one file, merged over the service that it ``extends``."""
        if name not in content.get("services", {}):
            raise name.origin.error(f"{path} has no service {name} to extend")
        interpolation = Interpolation(scope.variables)
        written = interpolation.apply(content["services"][name] or {})
        if not isinstance(written, dict):
            raise _malformed(name)
        own = Definition(name, {}, interpolation.unset, interpolation.errors)
        for key, value in written.items():
            if value is None and key not in ("command", "entrypoint"):
                continue  # An empty key, whose lines are often just commented out, keeps the value of an earlier file.
            try:
                own.keys[key] = _normalized(key, value, scope)
            except MALFORMED:
                own.errors.append(_malformed(key))
        if not own.keys.get("extends"):
            return own
        base_name, file = own.keys.pop("extends")
        if file:
            path = scope.path(file)
            scope = scope._replace(folder=path.parent)
        scope = scope._replace(depth=scope.depth + 1)
        contents = self._read(path, scope, base_name.origin) if file or scope.depth > _MAX_DEPTH else [content]
        having = [each for each in contents if base_name in each.get("services", {})] or [{}]
        bases = [self._service(base_name, each, path, scope) for each in having]
        return reduce(Definition.merged, bases).merged(own)


def _with_services(content: Any, path: Path) -> dict[str, Any]:
    if not isinstance(content, dict) or not isinstance(content.get("services", {}), dict):
        raise ConfigError("expected a compose file, with a mapping under `services`", str(path), 1)
    is_version_1 = "services" not in content and any(
        isinstance(value, dict) and "image" in value for value in content.values()
    )
    return {"services": content} if is_version_1 else content


def _project_name(contents: Sequence[dict[str, Any]], scope: _Scope) -> str:
    """Return the last ``name`` in the files, or else the folder's name. Raises ConfigError."""
    interpolation = Interpolation(scope.variables)
    name = scope.folder.resolve().name
    for content in contents:
        name = str(_merge(name, interpolation.apply(content.get("name"))) or name)
    if interpolation.errors:
        raise interpolation.errors[0]
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")


def _malformed(key: Any) -> ConfigError:
    origin: Origin = key.origin
    return origin.error(f"the value of `{key}` is invalid, expected the syntax of the Compose Specification")


def _as_list(value: Any) -> list[Any]:
    return [value] if isinstance(value, str) else list(value or ())


def _shared_file(entry: dict[str, Any], scope: _Scope) -> Path | bytes:
    if "file" in entry:
        return scope.path(entry["file"])
    return str(entry.get("content") or scope.variables.get(entry.get("environment", ""), "")).encode()


def _merge(earlier: Any, later: Any) -> Any:
    """Merge mappings by key, and append lists. Any other value replaces the earlier one."""
    if isinstance(later, Override):
        return later.value
    if isinstance(later, dict):
        merged = dict(earlier) if isinstance(earlier, dict) else {}
        for key, value in later.items():
            merged[key] = _merge(merged.get(key), value)
            if value == Override(None):
                del merged[key]
        return merged
    if isinstance(earlier, list) and isinstance(later, list):
        return earlier + [item for item in later if item not in earlier]
    return later


def _normalized(key: Text, value: Any, scope: _Scope) -> Any:
    """Return the value of a service's key in the form that ``_merge`` and ``container`` expect."""
    if isinstance(value, Override):
        return Override(_normalized(key, value.value, scope))
    if value is None:
        return None
    if key in ("command", "entrypoint"):
        words = [Text(word, key.origin) for word in scalars.words(value)] if isinstance(value, str) else value
        value = tuple(words)  # Use a tuple, because ``_merge`` would append a list to the earlier command.
    elif key in ("volumes", "ports") and not isinstance(value, list):
        raise TypeError(key)
    elif key == "environment":
        value = _assignments(value, scope)
    elif key == "env_file":
        value = [_env_file(entry, scope) for entry in _as_list(value)]
    elif key == "volumes":
        value = dict(_volume(entry, scope) for entry in value)
    elif key in ("networks", "depends_on") and isinstance(value, list):
        value = {name: {} for name in value}
    elif key == "extends":
        value = (value, None) if isinstance(value, str) else (value["service"], value.get("file"))
    elif key == "build":
        value = _build_options({"context": value} if isinstance(value, str) else value, key.origin, scope)
    return value


def _build_options(written: dict[str, Any], origin: Origin, scope: _Scope) -> dict[str, Any]:
    """Return the options of ``build``, with ``context`` as a ``Mount`` and ``args`` as a mapping."""

    def normalized(option: str, value: Any) -> Any:
        if isinstance(value, Override):
            return Override(normalized(option, value.value))
        if option == "args":
            return _assignments(value or {}, scope)
        return Mount(scope.path(value), origin) if option == "context" and value else value

    return {"args": {}} | {option: normalized(option, value) for option, value in written.items() if value is not None}


def _assignments(value: Any, scope: _Scope) -> dict[str, Any]:
    """Return variables from a mapping or a list.

    A variable without a value takes it from the user's environment, or is None if it is not set there.
    """
    if isinstance(value, list):
        entries, value = value, {}
        for entry in entries:
            name, equals, text = entry.partition("=")
            value[name] = Text(text, entry.origin) if equals else None
    return {name: scope.variables.get(name) if text is None else text for name, text in value.items()}


def _env_file(entry: Any, scope: _Scope) -> EnvFile:
    options: Any = {"path": entry} if isinstance(entry, str) else entry
    name = options["path"]
    is_raw = {None: False, "raw": True}[options.get("format")]
    is_required = options.get("required", "").lower() not in ("false", "no", "n", "off")
    return EnvFile(scope.path(name), name.origin, is_required, is_raw, scope.variables, name)


def _volume(entry: Any, scope: _Scope) -> tuple[str, Mount | None]:
    """Return a volume's path in the container and its ``Mount``. The mount is None unless it is a bind mount."""
    if isinstance(entry, dict):
        source, target, origin = entry.get("source", ""), entry["target"], entry["target"].origin
        is_bind = entry.get("type") == "bind"
    else:
        source, target = entry.split(":")[:2] if ":" in entry else ("", entry)
        is_bind, origin = source.startswith((".", "/", "~")), entry.origin
    return os.path.normpath(target), Mount(scope.path(source), origin) if is_bind else None


def default_files(permissions: Collection[Permission] = ()) -> tuple[list[Path], dict[str, str]]:
    """Return the files that Docker Compose reads if none is named, and the variables with those of ``./.env``.

    Raises:
        UsageError: There is no file, ``.env`` is invalid, or it names a file outside the project.
    """
    own, variables = Path(".env").absolute(), dict(os.environ)
    project, origin = Project([project_folder(own)], permissions), Origin(str(own))
    if own.is_file():
        variables = EnvFile(own, origin, True, False, variables).read(project, {}, {}) | variables
    if listed := variables.get("COMPOSE_FILE"):
        paths = [Path(name) for name in listed.split(variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep)]
        for path in paths if isinstance(listed, Text) else ():  # Unlike the user's variables, .env is not trusted.
            project.check(path, origin)
        return paths, variables
    for path in filter(Path.is_file, map(Path, _DEFAULT_NAMES)):
        return [path, *filter(Path.is_file, map(Path, _OVERRIDE_NAMES))][:2], variables
    raise UsageError(f"--compose: {Path.cwd()} has none of {', '.join(_DEFAULT_NAMES)}; name the file")
