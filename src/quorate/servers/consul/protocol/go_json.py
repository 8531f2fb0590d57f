"""Decodes JSON bodies like Go's ``encoding/json``: names ignore case, null means missing, errors have Go's texts."""

from collections.abc import Collection
from typing import Any, TypeVar

from quorate.common.go_duration import parse_duration
from quorate.common.net.http import json_body
from quorate.servers.consul.protocol.errors import HttpError

Value = TypeVar("Value")
_KINDS = {str: "string", bool: "bool", int: "number", float: "number", list: "array", dict: "object"}


class Fields:
    """A JSON object with typed getters, which raise HttpError 400 for a value of the wrong type.

    ``error_prefix`` starts each error text, and ``type_name`` is the Go struct that the text mentions.
    """

    def __init__(self, values: dict[str, Any], error_prefix: str, type_name: str = "") -> None:
        self._original = values
        self._values = {name.lower(): value for name, value in values.items()}
        self._error_prefix = error_prefix
        self._type_name = type_name

    def only(self, names: Collection[str]) -> None:
        """Raise HttpError if the object has a field that is not in ``names``, which are in lower case."""
        for name in self._original:
            if name.lower() not in names:
                raise HttpError(400, f'{self._error_prefix}: json: unknown field "{name}"')

    def has(self, name: str) -> bool:
        """Return whether the field is present, even if it is null."""
        return name.lower() in self._values

    def value(self, name: str) -> Any:
        """Return the field's value, or None if it is missing."""
        return self._values.get(name.lower())

    def text(self, name: str, default: str = "") -> str:
        """Return a string field, or ``default``."""
        value = self._values.get(name.lower())
        if value is None:
            return default
        if not isinstance(value, str):
            raise self.type_error(name, "string")
        # Go replaces a lone surrogate with U+FFFD.
        return value if value.isascii() else value.encode("utf-16", "surrogatepass").decode("utf-16", "replace")

    def unsigned(self, name: str) -> int:
        """Return a uint64 field, or 0."""
        return self._integer(name, 0, 1 << 64, "uint64")

    def integer(self, name: str) -> int:
        """Return an int64 field, or 0."""
        return self._integer(name, -(1 << 63), 1 << 63, "int")

    def _integer(self, name: str, low: int, end: int, go_type: str) -> int:
        value = self.value(name)
        if value is None:
            return 0
        if type(value) is not int or not low <= value < end:
            raise self.type_error(name, go_type)
        return value

    def flag(self, name: str) -> bool:
        """Return a boolean field, or False."""
        value = self.value(name)
        if value is not None and not isinstance(value, bool):
            raise self.type_error(name, "bool")
        return bool(value)

    def duration(self, name: str) -> int:
        """Return a duration in nanoseconds, or 0. The field is a number or a string such as "1m30s"."""
        value = self.value(name)
        if not isinstance(value, str):
            return self.integer(name)
        try:
            return parse_duration(value)
        except ValueError as error:
            raise HttpError(400, f"{self._error_prefix}: {error}") from None

    def objects(self, name: str) -> list[Fields]:
        """Return a list of objects, which is empty if the field is missing."""
        value = self.value(name)
        if value is not None and not isinstance(value, list):
            raise self.type_error(name, "[]object")
        return [Fields(of_kind(item, self._error_prefix, dict), self._error_prefix) for item in value or []]

    def object(self, name: str) -> Fields | None:
        """Return a nested object, or None."""
        value = self.value(name)
        return None if value is None else Fields(of_kind(value, self._error_prefix, dict), self._error_prefix)

    def mapping(self, name: str, kind: type[Value]) -> dict[str, Value]:
        """Return a map with arbitrary keys and values of type ``kind``, which is empty if the field is missing."""
        value = self.value(name)
        if value is None:
            return {}
        if not isinstance(value, dict):
            raise self.type_error(name, "map")
        return {key: of_kind(item, f"{self._error_prefix}: {name}", kind) for key, item in value.items()}

    def texts(self, name: str) -> list[str]:
        """Return a list of strings, which is empty if the field is missing."""
        value = self.value(name)
        if value is None:
            return []
        if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
            raise self.type_error(name, "[]string")
        return value

    def type_error(self, name: str, go_type: str) -> HttpError:
        """Return Go's error for a field that does not have the Go type ``go_type``."""
        found = self.value(name)
        kind = _KINDS.get(type(found), "value")
        shown = f"{kind} {found}" if kind == "number" and go_type == "uint64" else kind
        field = f"{self._type_name}.{name}"
        return HttpError(
            400, f"{self._error_prefix}: json: cannot unmarshal {shown} into Go struct field {field} of type {go_type}"
        )


def decode[Value](body: bytes, error_prefix: str, kind: type[Value]) -> Value:
    """Decode a body of type ``kind``. JSON null gives an empty value. Raises HttpError."""
    if not body.strip():
        raise HttpError(400, f"{error_prefix}: EOF")
    try:
        value = json_body.loads(body)
    except (ValueError, RecursionError) as error:
        raise HttpError(400, f"{error_prefix}: {error}") from None
    return kind() if value is None else of_kind(value, error_prefix, kind)


def of_kind[Value](value: object, error_prefix: str, kind: type[Value]) -> Value:
    """Return ``value``, or raise HttpError if it is not of type ``kind``."""
    if not isinstance(value, kind):
        found = _KINDS.get(type(value), "null")
        raise HttpError(400, f"{error_prefix}: json: cannot unmarshal {found}, expected {_KINDS[kind]}")
    return value
