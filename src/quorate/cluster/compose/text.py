"""Strings that record their file and line, and the parsers for YAML and for ``${NAME}`` references.

Source: the Compose Specification ("Interpolation").
"""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Self

import yaml

from quorate.cluster.compose import scalars
from quorate.common import user_files
from quorate.errors import ConfigError

_REFERENCE: Final = re.compile(r"(?a)\$(?:\$|([^\W\d]\w*)|\{(?:([^\W\d]\w*)(?:\}|(:?)([-+?])))?)")
"""Matches a reference, but only up to its operator if it has one."""
_MAX_LENGTH: Final = 1 << 20
"""The maximum length of the variables in one value. Each line of an env file can double it."""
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


def parse_yaml(data: bytes, file: str) -> list[Any]:
    """Return the documents that are not empty, as dicts, lists, Text, Override and None. Raises ConfigError.

    Scalars stay text, because YAML 1.1 would turn ``yes`` into True, and the ports ``22:22`` into a number.
    """
    count = 0
    checked: set[Any] = set()

    def check_keys(node: Any) -> None:
        """Refuse repeated keys. This must precede all merging, which adds keys to the nodes."""
        if node in checked or isinstance(node, yaml.ScalarNode):
            return
        checked.add(node)
        keys = set()
        for item in node.value:
            if isinstance(node, yaml.MappingNode):
                key, item = item
                if key.value in keys:
                    raise ConfigError(f"invalid YAML: the key {key.value} is repeated", file, key.start_mark.line + 1)
                keys.add(key.value)
            check_keys(item)

    def convert(node: Any, depth: int = 0, *, is_key: bool = False) -> Any:
        nonlocal count
        count += 1
        origin = Origin(file, node.start_mark.line + 1)
        if count > _MAX_VALUES:
            raise origin.error(f"the aliases expand to more than {_MAX_VALUES} values")
        if depth > user_files.DEPTH_MAX:
            raise origin.error(f"a value contains itself, or {user_files.TOO_DEEP}")
        value: Any
        if isinstance(node, yaml.MappingNode):
            pairs = user_files.yaml_pairs(node, file)
            value = {convert(key, is_key=True): convert(item, depth + 1) for key, item in pairs}
        elif isinstance(node, yaml.SequenceNode):
            value = [convert(item, depth + 1) for item in node.value]
        elif node.tag.endswith(":null"):
            value = None
        else:
            # A tag or an anchor is part of the node's text. Only a tag can make a number a string.
            has_prefix = node.end_mark.index - node.start_mark.index > len(node.value)
            is_string = is_key or node.style or (has_prefix and node.tag.endswith(":str"))
            value = Text(node.value if is_string else scalars.printed(node.value), origin)
        return {"!override": Override(value), "!reset": Override(None)}.get(node.tag, value)

    try:
        roots = user_files.yaml_nodes(data, file)
        for root in roots:
            check_keys(root)
        return [document for document in map(convert, roots) if document is not None]
    except RecursionError, TypeError:
        raise ConfigError("invalid YAML: a value contains itself, or a key is not a scalar", file) from None


class Interpolation:
    """Replaces ``$NAME``, ``${NAME:-default}`` and the like.

    Attributes:
        unset: The variables that were replaced by nothing, because they are not set.
        errors: One for each invalid reference or missing required variable. They matter only if the service starts.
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
            return Text(self._expand(value, value.origin, 0), value.origin)
        return value

    def _expand(self, text: str, origin: Origin, depth: int) -> str:
        if depth > user_files.DEPTH_MAX:
            raise origin.error(user_files.TOO_DEEP)
        parts, at, length = [], 0, 0
        while match := _REFERENCE.search(text, at):
            parts.append(text[at : match.start()])
            end = _closing_brace(text, match.end()) + 1 if match[4] else match.end()
            if match[0] == "${" or not end:
                self.errors.append(origin.error("invalid reference, expected ${NAME}, ${NAME:-default} or $$ for a $"))
                return text
            parts.append(self._replace(match, text[match.end() : end - 1], origin, depth))
            at, length = end, length + len(parts[-1])
            if length > _MAX_LENGTH:
                raise origin.error(f"the variables expand to more than {_MAX_LENGTH} characters")
        return "".join(parts) + text[at:]

    def _replace(self, match: re.Match[str], word: str, origin: Origin, depth: int) -> str:
        name = match[1] or match[2]
        if not name:
            return "$"
        colon, operator = match.group(3, 4)
        value = self._variables.get(name, "")
        is_set = bool(value) if colon else name in self._variables
        if operator == ("+" if is_set else "-"):
            return self._expand(word, origin, depth + 1)
        if operator == "?" and not is_set:
            self.errors.append(origin.error(f"the variable {name} is required ({word}); export it, or set it in .env"))
        elif not operator and not is_set:
            self.unset.append(name)
        return value


def _closing_brace(text: str, start: int) -> int:
    """Return the index of the brace that ends a reference. If none is balanced, return the last one, or else -1."""
    depth, last = 1, -1
    for found in re.compile(r"[{}\n]").finditer(text, start):
        if found[0] == "{":
            depth += 1
        elif found[0] == "}":
            depth, last = depth - 1, found.start()
        if found[0] == "\n" or not depth:
            break
    return last
