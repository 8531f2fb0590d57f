"""JSON bodies as Go's servers read them: names in any case, null for a missing value, and Go's words for a wrong type."""

from collections.abc import Collection
from typing import Any, TypeVar

from quorate.common.go_duration import parse_duration
from quorate.consul.errors import HttpError
from quorate.net.http import json_body

Value = TypeVar("Value")
_KINDS = {str: "string", bool: "bool", int: "number", float: "number", list: "array", dict: "object"}


class Fields:
    """An object of a body. ``error_text`` begins each refusal; ``type_name`` is what Go calls the object in it."""

    __slots__ = ("_error_prefix", "_given", "_type_name", "_values")

    def __init__(self, values: dict[str, Any], error_text: str, type_name: str = "") -> None:
        self._given = values
        self._values = {name.lower(): value for name, value in values.items()}
        self._error_prefix = error_text
        self._type_name = type_name

    def only(self, names: Collection[str]) -> None:
        """Refuse fields of other names. ``names``: in lower case. Raises Refusal."""
        unknown = next((name for name in self._given if name.lower() not in names), None)
        if unknown is not None:
            raise HttpError(400, f'{self._error_prefix}: json: unknown field "{unknown}"')

    def has(self, name: str) -> bool:
        return name.lower() in self._values

    def value(self, name: str) -> Any:
        """None if it is missing."""
        return self._values.get(name.lower())

    def text(self, name: str, default: str = "") -> str:
        """Raises Refusal."""
        value = self.value(name)
        if value is None:
            return default
        if not isinstance(value, str):
            raise self.mistyped(name, "string")
        # half of a surrogate pair is no character: Go replaces it
        return value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")

    def unsigned(self, name: str) -> int:
        """Raises Refusal."""
        value = self.value(name)
        if value is None:
            return 0
        if type(value) is not int or not 0 <= value < 1 << 64:
            raise self.mistyped(name, "uint64")
        return value

    def integer(self, name: str) -> int:
        """Raises Refusal."""
        value = self.value(name)
        if value is None:
            return 0
        if type(value) is not int or not -(1 << 63) <= value < 1 << 63:
            raise self.mistyped(name, "int")
        return value

    def flag(self, name: str) -> bool:
        """Raises Refusal."""
        value = self.value(name)
        if value is not None and not isinstance(value, bool):
            raise self.mistyped(name, "bool")
        return bool(value)

    def duration(self, name: str) -> int:
        """Nanoseconds of a text such as "1m30s", or of a number. Raises Refusal."""
        value = self.value(name)
        if not isinstance(value, str):
            return self.integer(name)
        try:
            return parse_duration(value)
        except ValueError as error:
            raise HttpError(400, f"{self._error_prefix}: {error}") from None

    def objects(self, name: str) -> "list[Fields]":
        """Raises Refusal."""
        value = self.value(name)
        if value is not None and not isinstance(value, list):
            raise self.mistyped(name, "[]object")
        return [Fields(of_kind(item, self._error_prefix, dict), self._error_prefix) for item in value or []]

    def object(self, name: str) -> "Fields | None":
        """None if it is missing. Raises Refusal."""
        value = self.value(name)
        return None if value is None else Fields(of_kind(value, self._error_prefix, dict), self._error_prefix)

    def mapping(self, name: str, kind: type[Value]) -> dict[str, Value]:
        """An object whose keys are free. Raises Refusal."""
        value = self.value(name)
        if value is None:
            return {}
        if not isinstance(value, dict):
            raise self.mistyped(name, "map")
        return {key: of_kind(item, f"{self._error_prefix}: {name}", kind) for key, item in value.items()}

    def texts(self, name: str) -> list[str]:
        """Raises Refusal."""
        value = self.value(name)
        if value is None:
            return []
        if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
            raise self.mistyped(name, "[]string")
        return value

    def mistyped(self, name: str, wanted: str) -> HttpError:
        found = self.value(name)
        kind = _KINDS.get(type(found), "value")
        shown = f"{kind} {found}" if kind == "number" and wanted == "uint64" else kind
        field = f"{self._type_name}.{name}"
        return HttpError(
            400, f"{self._error_prefix}: json: cannot unmarshal {shown} into Go struct field {field} of type {wanted}"
        )


def decode(body: bytes, error_text: str, kind: type[Value]) -> Value:
    """The value of a JSON text; an empty one for null. Raises Refusal."""
    if not body.strip():
        raise HttpError(400, f"{error_text}: EOF")
    try:
        value = json_body.loads(body)
    except (ValueError, RecursionError) as error:
        raise HttpError(400, f"{error_text}: {error}") from None
    return kind() if value is None else of_kind(value, error_text, kind)


def of_kind(value: object, error_text: str, kind: type[Value]) -> Value:
    """Raises Refusal for a value of another kind."""
    if not isinstance(value, kind):
        found = _KINDS.get(type(value), "null")
        raise HttpError(400, f"{error_text}: json: cannot unmarshal {found}, expected {_KINDS[kind]}")
    return value
