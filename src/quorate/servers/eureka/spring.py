"""Spring Boot's configuration properties: their files, profiles, variables, arguments and ``${…}`` placeholders.

Source: "Externalized Configuration" in Spring Boot's reference.
"""

import json
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, islice
from typing import Any, Final

import yaml

from quorate.common import properties, user_files
from quorate.common.settings import JAVA_OPTIONS, Setting, from_properties
from quorate.errors import ConfigError

EXTENSIONS: Final = (".yaml", ".yml", ".properties")
"""The endings of the files in one folder. A later file overrides an earlier one."""
_OPTIONAL: Final = "optional:"
_NOT_A_FILE: Final = re.compile(r"(?!file:|classpath:)[\w*-]+:|.*\*")
"""Matches an import that is not a single file or folder, such as ``configserver:``, ``vault:`` or a wildcard."""
_JSON: Final = "SPRING_APPLICATION_JSON"
_OWN_VARIABLE: Final = re.compile(r"(?i)(eureka[._](server|client|instance)|server[._]ssl)[._]")
"""Matches the variables that can only be meant for this server."""
_PLACEHOLDER: Final = re.compile(r"\$\{([^{}:]*)(?::((?:[^{}]|\{(?:[^{}]|\{[^{}]*\})*\})*))?\}")
_MAVEN_TOKEN: Final = re.compile(r"(?m)(?<=[:-][ \t])(@[\w.-]+@.*?)[ \t]*(?=\r?$)")
"""A value that Maven replaces during the build. Until then it is not valid YAML."""
_VALUES_MAX: Final = 10_000
"""The bound on the values of a document, and on the placeholders of a value. Both can grow exponentially."""

Document = dict[str, Setting]
"""Settings by their ``canonical`` key."""


def canonical(key: str) -> str:
    """Return what all spellings of a key have in common, such as ``service-url``, ``serviceUrl`` and ``SERVICEURL``."""
    return re.sub(r"[._-]", "", key).lower()


_OWN_HOST: Final = {canonical(f"spring.cloud.client.{name}"): "localhost" for name in ("ip-address", "hostname")}
"""The properties in which Spring Cloud names this machine."""


_IMPORT: Final = canonical("spring.config.import")


def resource_path(resource: str, classpath: str) -> str:
    """Return the path of a Spring resource. ``classpath`` is the folder of the application's own resources."""
    if resource.startswith("classpath:"):
        return os.path.join(classpath, resource.removeprefix("classpath:").lstrip("/"))
    return re.sub(r"^file:(//)?", "", resource)


def decode(data: bytes, path: str) -> str:
    """Return the text of a file with properties or YAML. Raises ConfigError."""
    return properties.decode(data, path) if path.endswith(".properties") else user_files.decode(data, path)


class Properties:
    """The properties of one application. The constructor and all methods raise ConfigError.

    Args:
        paths: The files without a profile in their name. A later one overrides an earlier one.
        read: Returns the text of a file, or None if it does not exist.
        arguments: The words of the command line. Only ``--KEY=VALUE`` and ``-DKEY=VALUE`` count.
        variables: The environment variables.

    Attributes:
        unread: The properties that name a source of settings which cannot be read, such as a config server.
    """

    def __init__(
        self,
        paths: Sequence[str],
        read: Callable[[str], str | None],
        arguments: Sequence[str],
        variables: Mapping[str, str],
    ) -> None:
        self._used = {canonical(key) for key in ("spring.config.activate.on-profile", "spring.profiles")}
        self._variables = _document(Setting(name, value, name) for name, value in variables.items())
        self._overrides = _document(_overrides(arguments, variables))
        self._files: Document = {}
        self._read = read
        self._classpath = os.path.dirname(paths[0])
        self.unread: list[Setting] = []
        groups = self._locations("spring.config.location") or [list(same) for _, same in groupby(paths, self._place)]
        groups += self._locations("spring.config.additional-location")
        plain = [[document for path in group for document in _documents(read(path), path)] for group in groups]
        documents = [document for group in plain for document in group]
        self._files = _merged(documents, ())
        # An imported file may activate profiles, and a profile may import further files.
        self._files = _merged(self._with_imports(documents, (), []), ())
        profiles = self._profiles()
        # A profile's file overrides only the files of its own group and of earlier ones.
        documents = []
        for group, own in zip(groups, plain, strict=True):
            documents += own + self._profile_documents(group, profiles)
        self._files |= _merged(documents, profiles)
        self._files = _merged(self._with_imports(documents, profiles, self.unread), profiles)
        self.unread += filter(None, [self._config_server(), self._other_name()])

    def get(self, key: str) -> Setting | None:
        """Return a property with its placeholders replaced, or None."""
        found = self._find(key)
        return None if found is None else found._replace(key=key, value=self._resolve(found))

    def unused(self) -> list[Setting]:
        """Return the properties that nothing has asked for."""
        variables = {key: found for key, found in self._variables.items() if _OWN_VARIABLE.match(found.key)}
        return [found for key, found in (self._files | variables | self._overrides).items() if key not in self._used]

    def _names(self, key: str) -> list[str]:
        found = self.get(key)
        return [name for name in map(str.strip, re.split("[,;]", found.value)) if name] if found else []

    def _place(self, path: str) -> tuple[bool, bool]:
        """Return what the default files of one group have in common: their name, and whether they are packaged."""
        return os.path.basename(path).startswith("bootstrap"), path.startswith(f"{self._classpath}/")

    def _locations(self, key: str) -> list[list[str]]:
        """Return the groups of files that a property lists, and add it to ``unread`` if a required file is missing."""
        found = self.get(key)
        groups = []
        for group in found.value.split(",") if found else ():
            paths = []
            for location in filter(None, map(str.strip, group.split(";"))):
                files = _files_at(resource_path(location.removeprefix(_OPTIONAL), self._classpath))
                if not location.startswith(_OPTIONAL) and len(files) == 1 and self._read(files[0]) is None:
                    self.unread += filter(None, [found])
                paths += files
            groups += [paths] if paths else []
        return groups

    def _profile_documents(self, paths: Iterable[str], profiles: Sequence[str]) -> list[Document]:
        stems = dict.fromkeys(path.rpartition(".")[0] for path in paths)
        variants = [f"{stem}-{name}{extension}" for name in profiles for stem in stems for extension in EXTENSIONS]
        return [document for path in variants for document in _documents(self._read(path), path)]

    def _with_imports(
        self, documents: Sequence[Document], profiles: Sequence[str], unread: list[Setting]
    ) -> list[Document]:
        """Return each active document followed by those that it imports, and add failed imports to ``unread``."""
        seen: set[str] = set()

        def expand(document: Document) -> Iterator[Document]:
            if _is_active(document, profiles):
                yield document
                if setting := document.get(_IMPORT):
                    for imported in self._imported(setting, profiles, seen, unread):
                        yield from expand(imported)

        outside = self._overrides.get(_IMPORT) or self._variables.get(_IMPORT)
        last = [{_IMPORT: outside}] if outside else []
        return [each for document in (*documents, *last) for each in expand(document)]

    def _imported(
        self, setting: Setting, profiles: Sequence[str], seen: set[str], unread: list[Setting]
    ) -> Iterator[Document]:
        """Yield the documents of one ``spring.config.import``. The files in ``seen`` are not imported again."""
        self._used.add(_IMPORT)
        try:
            locations = filter(None, map(str.strip, re.split("[,;]", self._resolve(setting))))
        except ConfigError:  # A placeholder may get its value from a source that is not read.
            unread.append(setting)
            return
        for location in locations:
            resource = location.removeprefix(_OPTIONAL)
            if resource.startswith("configserver:") and self._is_config_server_disabled():
                continue
            if _NOT_A_FILE.match(resource):
                unread.append(setting)
                continue
            resource, _, hint = resource.removesuffix("]").partition("[")
            path = resource_path(resource, self._classpath)
            if path == resource and setting.line is not None:
                path = os.path.join(os.path.dirname(setting.source), path)
            files = [file for file in _files_at(path) if os.path.normpath(file) not in seen]
            texts = {file: text for file in files if (text := self._read(file)) is not None}
            if files == [path] and not texts and not location.startswith(_OPTIONAL):
                unread.append(setting)
            seen.update(map(os.path.normpath, texts))
            for file, text in texts.items():
                yield from _documents(text, file, hint)
            yield from self._profile_documents(files, profiles)

    def _is_config_server_disabled(self) -> bool:
        enabled = self.get("spring.cloud.config.enabled")
        return enabled is not None and enabled.value.lower() == "false"

    def _config_server(self) -> Setting | None:
        """Return the property with which an application without an import finds its config server."""
        found = self._find("spring.cloud.config.uri")
        return None if self._is_config_server_disabled() else found

    def _other_name(self) -> Setting | None:
        found = self.get("spring.config.name")
        return found if found is not None and found.value != "application" else None

    def _profiles(self) -> list[str]:
        keys = ("spring.profiles.include", "spring.profiles.active", "spring-boot.run.profiles")
        profiles = [name for key in keys for name in self._names(key)] or ["default"]
        for name in profiles:  # The members of a group are appended, and may be groups too.
            profiles += [member for member in self._names(f"spring.profiles.group.{name}") if member not in profiles]
        return profiles

    def _find(self, key: str) -> Setting | None:
        self._used.add(key := canonical(key))
        return self._overrides.get(key) or self._variables.get(key) or self._files.get(key)

    def _resolve(self, setting: Setting) -> str:
        value = setting.value
        for _ in range(_VALUES_MAX):
            if (match := _PLACEHOLDER.search(value)) is None:
                return value.strip()
            found, default = self._find(match[1]), _OWN_HOST.get(canonical(match[1]), match[2])
            if found is None and default is None:
                raise setting.error(f"${{{match[1]}}} has no value, expected a property, a variable or a default")
            value = value[: match.start()] + (default if found is None else found.value) + value[match.end() :]
            if len(value) > _VALUES_MAX:
                break
        raise setting.error("a placeholder refers to itself, or expands to a value that is too long")


def _document(settings: Iterable[Setting]) -> Document:
    return {canonical(setting.key): setting for setting in settings}


def _overrides(arguments: Sequence[str], variables: Mapping[str, str]) -> Iterator[Setting]:
    """Yield the properties that take precedence over variables and files, the strongest last."""
    options = [(name, word) for name in JAVA_OPTIONS[:2] for word in variables.get(name, "").split()]
    options += [(word.partition("=")[0], word) for word in arguments]
    yield from _options(options, "-D")
    if text := variables.get(_JSON):
        try:
            # JSON allows tabs between its tokens, and YAML does not.
            (document,) = _yaml_documents(json.dumps(json.loads(text), ensure_ascii=False), _JSON)
        except ValueError, RecursionError:
            raise ConfigError("expected a JSON object", _JSON) from None
        yield from (setting._replace(line=None) for setting in document.values())
    yield from _options(options, "--")


def _options(words: Iterable[tuple[str, str]], prefix: str) -> Iterator[Setting]:
    for source, word in words:
        key, separator, value = word.removeprefix(prefix).partition("=")
        if word.startswith(prefix) and separator:
            yield Setting(key, value, source)


def _merged(documents: Iterable[Document], profiles: Sequence[str]) -> Document:
    """Merge the documents that apply while these profiles are active."""
    return {key: found for each in documents if _is_active(each, profiles) for key, found in each.items()}


def _is_active(document: Document, profiles: Sequence[str]) -> bool:
    keys = map(canonical, ("spring.config.activate.on-profile", "spring.profiles"))
    condition = next(filter(None, map(document.get, keys)), None)
    return condition is None or (bool(profiles) and _matches(condition, profiles))


def _matches(condition: Setting, profiles: Sequence[str]) -> bool:
    """Evaluate a profile expression such as ``a, b``, ``a | b`` or ``a & !b``."""
    if "(" in condition.value:
        raise condition.error("parentheses are not supported, expected profiles with !, & and |")

    def holds(term: str) -> bool:
        return term[1:].strip() not in profiles if term.startswith("!") else term in profiles

    return any(all(holds(term.strip()) for term in part.split("&")) for part in re.split("[,|]", condition.value))


def _files_at(path: str) -> list[str]:
    """Return the files of a location. One that ends with a slash is a folder."""
    return [f"{path}application{extension}" for extension in EXTENSIONS] if path.endswith("/") else [path]


def _documents(text: str | None, path: str, extension: str = "") -> list[Document]:
    """Parse a file. ``extension`` gives the format of a file whose name does not."""
    if text is None:
        return []
    if not (extension or path).endswith(".properties"):
        return _yaml_documents(_MAVEN_TOKEN.sub(lambda token: json.dumps(token[1], ensure_ascii=False), text), path)
    documents, lines = [], 0
    for part in re.split(r"(?m)^[#!]---\r?$", text):
        documents.append(_document(from_properties("\n" * lines + part, path)))
        lines += part.count("\n")
    return documents


def _yaml_documents(text: str, path: str) -> list[Document]:
    documents = []
    try:
        for root in user_files.yaml_nodes(text.encode(), path):
            settings = list(islice(_flatten(root, "", path), _VALUES_MAX + 1))
            if len(settings) > _VALUES_MAX:
                raise ConfigError(f"a document has more than {_VALUES_MAX} values", path)
            if any(setting.value and not setting.key for setting in settings):
                raise ConfigError("expected keys with values, such as `server.port: 8761`", path)
            documents.append(_document(setting for setting in settings if setting.key))
    except RecursionError:
        raise ConfigError("invalid YAML: a value contains itself", path) from None
    return documents


def _flatten(node: Any, key: str, path: str) -> Iterator[Setting]:
    """Yield the values below a YAML node. A list of scalars is one value, with commas."""
    if isinstance(node, yaml.MappingNode) and node.value:
        for name, item in user_files.yaml_pairs(node, path):
            yield from _flatten(item, f"{key}.{name.value}".removeprefix("."), path)
        return
    items = node.value if isinstance(node.value, list) else [node]
    scalars = [item.value for item in items if isinstance(item, yaml.ScalarNode) and not item.tag.endswith(":null")]
    yield Setting(key, ",".join(scalars), path, node.start_mark.line + 1)
