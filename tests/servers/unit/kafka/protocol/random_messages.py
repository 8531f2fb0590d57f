"""Generates Kafka messages with random contents from their schemas."""

from random import Random
from typing import Any

from quorate.servers.kafka.protocol.schema import Field, schema

_SIZES = {"i8": 8, "i16": 16, "i32": 32, "i64": 64}


def message(random: Random, name: str, version: int) -> dict[str, Any]:
    """Return a random message with all fields of this version."""
    return _structure(random, schema(name).fields, version)


def _structure(random: Random, fields: list[Field], version: int) -> dict[str, Any]:
    return {field.name: _value(random, field, version) for field in fields if field.within(version)}


def _value(random: Random, field: Field, version: int) -> Any:
    if version >= field.null_from and random.random() < 0.2:
        return None
    if field.array:
        count = random.choice((0, 1, 2, 3, 200)) if field.type != "{}" else random.randrange(4)
        return [_item(random, field, version) for _ in range(count)]
    return _item(random, field, version)


def _item(random: Random, field: Field, version: int) -> Any:
    kind = field.type
    if kind == "{}":
        return _structure(random, field.fields, version)
    if kind == "string":
        return "".join(random.choices("abcxyz0-ü€", k=random.choice((0, 1, 5, 130))))
    if kind in ("bytes", "records"):
        return random.randbytes(random.choice((0, 1, 61, 300)))
    if kind == "uuid":
        return random.randbytes(16)
    if kind == "bool":
        return random.random() < 0.5
    if kind == "f64":
        return random.random()
    if kind.startswith("u"):
        return random.getrandbits(int(kind[1:]))
    half = 1 << (_SIZES[kind] - 1)
    return random.choice((0, -1, half - 1, -half, random.randrange(100)))
