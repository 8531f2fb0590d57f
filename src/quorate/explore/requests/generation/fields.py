"""Reduces a JSON schema to the facts that are needed to fill it. This module does no I/O."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

_DEPTH_MAX: Final = 4
"""The depth below which objects have no fields. A limit is needed because a schema can contain itself."""
_REFERENCES_MAX: Final = 8


class Field(NamedTuple):
    """A parameter, a body, or a part of one."""

    name: str
    type: str = "string"
    is_required: bool = False
    format: str = ""
    parts: Sequence[Field] = ()
    """The fields of an object, or the item of an array, which has the array's name."""
    choices: Sequence[Any] = ()
    examples: Sequence[Any] = ()
    low: float | None = None
    high: float | None = None
    """The limits of a number, or of the length of a string or an array."""
    pattern: str = ""

    @classmethod
    def from_json(cls, values: Sequence[Any]) -> Field:
        field = cls(*values)
        return field._replace(parts=[*map(cls.from_json, field.parts)])

    def allows(self, text: str) -> bool:
        if not (self.low or 0) <= len(text) <= (len(text) if self.high is None else self.high):
            return False
        with suppress(re.error):  # Java's patterns have classes that Python lacks.
            return bool(re.search(self.pattern, text))
        return True


def field_of(name: str, schema: object, root: object, *, is_required: bool, depth: int = 0) -> Field:
    """Describe a schema, whose references point into ``root``."""
    plain = _flattened(schema, root, _REFERENCES_MAX)
    types = plain.get("type") if isinstance(plain.get("type"), list) else [plain.get("type")]
    implied = "object" if "properties" in plain else "array" if "items" in plain else "string"
    kind = next((each for each in types or () if isinstance(each, str) and each != "null"), implied)
    parts = []
    if kind == "array":
        if depth < _DEPTH_MAX:
            parts = [field_of(name, plain.get("items"), root, is_required=True, depth=depth + 1)]
    elif depth < _DEPTH_MAX:
        required = _of_type(plain.get("required"), list)
        parts = [
            field_of(str(key), part, root, is_required=key in required, depth=depth + 1)
            for key, part in _of_type(plain.get("properties"), dict).items()
            # An id is often marked as read-only, although a nested object is found by it.
            if not _flattened(part, root, _REFERENCES_MAX).get("readOnly") or (depth and key == "id")
        ]
    low, high = _limits(plain, kind)
    examples = [*_of_type(plain.get("examples"), list), plain.get("example"), plain.get("default")]
    choices = [*_of_type(plain.get("enum"), list), plain.get("const")]
    field = Field(
        name,
        kind,
        is_required,
        "binary" if kind == "file" or "contentMediaType" in plain else _of_type(plain.get("format"), str),
        parts,
        [choice for choice in choices if choice is not None],
        [example for example in examples if example is not None],
        low,
        high,
        _of_type(plain.get("pattern"), str),
    )
    return field._replace(examples=[*field.examples, *_matching_texts(field)])


def _of_type(value: object, kind: type) -> Any:
    """Return a keyword's value, or an empty one if the document has something else there."""
    return value if isinstance(value, kind) else kind()


def _flattened(schema: object, root: object, depth: int) -> dict[str, Any]:
    """Merge a schema with its reference, with all parts of ``allOf``, and with its first alternative."""
    if not isinstance(schema, dict) or not depth:
        return {}
    alternatives = [*_of_type(schema.get("oneOf"), list), *_of_type(schema.get("anyOf"), list)]
    parts = [*_of_type(schema.get("allOf"), list), *[each for each in alternatives if each != {"type": "null"}][:1]]
    if isinstance(reference := schema.get("$ref"), str):
        target = root
        for key in reference.split("/")[1:]:
            target = _of_type(target, dict).get(unquote(key).replace("~1", "/").replace("~0", "~"))
        parts.append(target)
    merged: dict[str, Any] = {}
    for part in [*(_flattened(each, root, depth - 1) for each in parts), schema]:
        joined = {
            "properties": _of_type(merged.get("properties"), dict) | _of_type(part.get("properties"), dict),
            "required": _of_type(merged.get("required"), list) + _of_type(part.get("required"), list),
        }
        merged |= part | {key: value for key, value in joined.items() if value}
    return merged


def _limits(schema: Mapping[str, Any], kind: str) -> tuple[float | None, float | None]:
    def limit(side: str, inwards: int) -> float | None:
        suffix = {"string": "Length", "array": "Items"}.get(kind, "imum")
        value, exclusive = schema.get(side + suffix), schema.get(f"exclusive{side.title()}imum")
        # The keyword is a flag up to OpenAPI 3.0, and the limit itself since 3.1.
        value = value if exclusive is None or isinstance(exclusive, bool) else exclusive
        is_open = exclusive is not None and exclusive is not False
        return value + inwards * is_open if isinstance(value, int | float) else None

    return limit("min", 1), limit("max", -1)


def _matching_texts(field: Field) -> list[str]:
    """Return a text that matches a field's pattern, unless the document has one."""
    if not field.pattern or any(field.allows(str(example)) for example in field.examples):
        return []
    import string
    from random import Random

    import hypothesis
    from hypothesis.errors import HypothesisException

    with suppress(HypothesisException, re.error):
        texts = hypothesis.strategies.from_regex(field.pattern, fullmatch=True, alphabet=string.printable.strip() + " ")
        settings = hypothesis.settings(database=None, phases=[hypothesis.Phase.generate])
        return [
            hypothesis.find(texts, lambda text: bool(text) and field.allows(text), settings=settings, random=Random(1))
        ]
    return []
