"""Strings that record their file and line, and the parsers for YAML, ``${NAME}`` references and env files.

Source: the Compose Specification ("Interpolation", "Env_file format").
"""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Self

import yaml

from quorate.errors import ConfigError

_REFERENCE: Final = re.compile(r"\$(?:\$|([^\W\d]\w*)|\{(\w+)(?:(:?)([-+?])((?:[^{}]|\{[^{}]*\})*))?\})")
_ASSIGNMENT: Final = re.compile(
    r"""(?m)^[ \t]*(?:export +)?([\w.-]+) *(?:([=:]) *|\r?$)(?:'([^']*)'|"((?:\\.|[^"\\])*)"|(.*))"""
)
_MAX_VALUES: Final = 200_000
"""The maximum number of values in one file. With aliases, a few lines of YAML can stand for billions of values."""


class Origin(NamedTuple):
    """A line of a file on this machine."""

    file: str
    line: int | None = None

    def error(self, message: str) -> ConfigError:
        return ConfigError(message, self.file, self.line)


class Text(str):
    """A string and its origin. All keys and scalars of a compose file have this type."""

    __slots__ = ("origin",)
    origin: Origin

    def __new__(cls, value: str, origin: Origin) -> Self:
        text = super().__new__(cls, value)
        text.origin = origin
        return text

    def __reduce__(self) -> tuple[type[Self], tuple[str, Origin]]:
        return type(self), (str(self), self.origin)


class Override(NamedTuple):
    """A value with the tag ``!override``, or None for ``!reset``. It replaces the earlier value without a merge."""

    value: Any


def parse_yaml(content: str, file: str) -> Any:
    """Return a document as dicts, lists, Text, Override and None. Raises ConfigError.

    Scalars stay text, because YAML 1.1 would turn ``yes`` into True, and the ports ``22:22`` into a number.
    """
    count = 0

    def convert(node: Any) -> Any:
        nonlocal count
        count += 1
        origin = Origin(file, node.start_mark.line + 1)
        if count > _MAX_VALUES:
            raise origin.error(f"the aliases expand to more than {_MAX_VALUES} values")
        value: Any
        if isinstance(node, yaml.MappingNode):
            loader.flatten_mapping(node)
            value = {convert(key): convert(item) for key, item in node.value}
        elif isinstance(node, yaml.SequenceNode):
            value = [convert(item) for item in node.value]
        else:
            value = None if node.tag.endswith(":null") else Text(node.value, origin)
        return {"!override": Override(value), "!reset": Override(None)}.get(node.tag, value)

    try:
        loader = yaml.SafeLoader(content)
        root = loader.get_single_node()
        return None if root is None else convert(root)
    except yaml.YAMLError as error:
        line = error.problem_mark.line + 1 if hasattr(error, "problem_mark") else None
        raise ConfigError(f"invalid YAML: {getattr(error, 'problem', error)}", file, line) from None
    except (RecursionError, TypeError):
        raise ConfigError("invalid YAML: a value contains itself, or a key is not a scalar", file) from None


class Interpolation:
    """Replaces ``$NAME``, ``${NAME:-default}`` and the like.

    Attributes:
        unset: The variables that were replaced by nothing, because they are not set.
        errors: One for each required variable that is missing. They matter only if the service is started.
    """

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self.unset: list[str] = []
        self.errors: list[ConfigError] = []

    def apply(self, value: Any) -> Any:
        """Return a part of a document with the references in all of its values replaced."""
        if isinstance(value, Override):
            return Override(self.apply(value.value))
        if isinstance(value, dict):
            return {key: self.apply(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.apply(item) for item in value]
        if isinstance(value, Text):
            return Text(_REFERENCE.sub(lambda match: self._replace(match, value.origin), value), value.origin)
        return value

    def _replace(self, match: re.Match[str], origin: Origin) -> str:
        name = match[1] or match[2]
        if not name:
            return "$"
        colon, operator, word = match.group(3, 4, 5)
        value = self._variables.get(name, "")
        is_set = bool(value) if colon else name in self._variables
        if operator == ("+" if is_set else "-"):
            return str(self.apply(Text(word, origin)))
        if operator == "?" and not is_set:
            self.errors.append(origin.error(f"the variable {name} is required ({word}); export it, or set it in .env"))
        elif not operator and not is_set:
            self.unset.append(name)
        return value


def parse_env_file(content: str, file: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the assignments of an env file. References are looked up in ``variables``, and then in earlier lines."""
    found: dict[str, str] = {}
    for match in _ASSIGNMENT.finditer(content):
        name, operator, literal, quoted, plain = match.groups()
        origin = Origin(file, content.count("\n", 0, match.start()) + 1)
        if not operator:
            if name in variables:
                found[name] = Text(variables[name], origin)
        elif literal is not None:
            found[name] = Text(literal, origin)
        else:
            if quoted is None:
                value = plain.partition(" #")[0].strip()
            else:
                value = re.sub(r'\\(["\\])', r"\1", quoted.replace(r"\n", "\n"))
            found[name] = Interpolation({**found, **variables}).apply(Text(value, origin))
    return found
