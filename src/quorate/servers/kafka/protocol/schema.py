"""The parser of the tables in ``schemas``. Each message is parsed on first use."""

import re
from functools import cache
from importlib import import_module
from typing import Any, Final

from quorate.servers.kafka.protocol.schemas import AREAS

NEVER: Final = 32_767
"""A version that no message has."""
ZERO_UUID: Final = bytes(16)

_FIELD: Final = re.compile(
    r"(?P<name>\w+) (?P<type>\S+?)"
    r"(?: (?P<first>\d+)?(?P<range>[+-])(?P<last>\d+)?)?"
    r"(?P<null>\?| \?(?P<null_from>\d+)\+)?"
    r"(?: #(?P<tag>\d+))?(?P<ignorable> ~)?(?: =(?P<default>\S+))?"
)


class Field:
    """One field of a message.

    Attributes:
        type: The type without brackets. If the table has brackets around the type, ``array`` is true.
        null_from: The first version in which the field is nullable.
        tag: The tag, or -1 for an untagged field.
        default: The default value. A mutable one must be copied for each use (``default_code``).
    """

    def __init__(self, line: str) -> None:
        match = _FIELD.fullmatch(line)
        assert match is not None, line
        part = match.groupdict()
        self.name: str = part["name"]
        self.array = part["type"].startswith("[")
        self.type: str = part["type"].strip("[]")
        self.first = int(part["first"] or 0)
        self.last = int(part["last"] or NEVER)
        self.null_from = NEVER if part["null"] is None else int(part["null_from"] or 0)
        self.tag = int(part["tag"] or -1)
        self.ignorable = part["ignorable"] is not None
        self.fields: list[Field] = []
        self.default = self._default(part["default"])

    def _default(self, text: str | None) -> Any:
        if text == "null":
            return None
        if self.array:
            return []
        if self.type == "{}":
            return {}
        if self.type == "string":
            return text or ""
        if self.type in ("bytes", "records"):
            return b""
        if self.type == "uuid":
            return ZERO_UUID
        if self.type == "bool":
            return text == "true"
        if self.type == "f64":
            return float(text or 0)
        return int(text or 0)

    def fill_default(self) -> None:
        """Set the default of a structure to the defaults of its fields."""
        for field in self.fields:
            field.fill_default()
        if self.type == "{}" and not self.array and self.default is not None:
            self.default = {field.name: field.default for field in self.fields}

    def within(self, version: int) -> bool:
        return self.first <= version <= self.last

    def default_code(self) -> str:
        """Return a Python expression that creates a new copy of the default."""
        return repr(self.default)


class Schema:
    """The schema of a message. ``key`` is the record type in the metadata log, or -1 for other messages."""

    def __init__(self, text: str) -> None:
        head, *lines = text.split("\n")
        self.name, versions, *rest = head.split(" ")
        first, _, last = versions.partition("-")
        self.first, self.last = int(first), int(last)
        values = dict(zip(rest[::2], rest[1::2], strict=True))
        self.flexible = int(values.get("flexible", f"{NEVER}+")[:-1])
        self.key = int(values.get("key", -1))
        self.fields: list[Field] = []
        levels = [self.fields]
        for line in lines:
            stripped = line.lstrip(" ")
            depth = (len(line) - len(stripped)) // 2
            field = Field(stripped)
            del levels[depth:]
            levels[depth - 1].append(field)
            levels.append(field.fields)
        for field in self.fields:
            field.fill_default()


@cache
def schema(name: str) -> Schema:
    """Return the schema with this name. Raises KeyError if there is none."""
    for area in AREAS:
        table: str = import_module(f"quorate.servers.kafka.protocol.schemas.{area}").TABLE
        start = table.find(f"\n{name} ")
        if start >= 0:
            return Schema(table[start + 1 : table.find("\n\n", start + 1)].rstrip("\n"))
    raise KeyError(name)


@cache
def metadata_records() -> dict[int, str]:
    """Return the names of the metadata log's record types, by key."""
    from quorate.servers.kafka.protocol.schemas.metadata import TABLE

    return {int(key): name for name, key in re.findall(r"^(\w+) .* key (\d+)$", TABLE, re.MULTILINE)}
