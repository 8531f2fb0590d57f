"""Decodes payloads into named fields.

A payload usually has one part that differs in every run, such as a token. Splitting the payload lets the search mask
that part and still compare the rest. Encodings are recognised by their content, and may be nested: Celery puts
base64-encoded JSON into JSON, and RQ compresses a pickle.
"""

import base64
import io
import json
import pickle
import re
import uuid
import zlib
from contextlib import suppress
from typing import Any, Final, Self

import msgpack

_DEPTH_MAX: Final = 12
"""The maximum nesting depth. A limit is needed because a pickle can contain itself."""
_BASE64: Final = re.compile(rb"(?:[A-Za-z0-9+/]{4}){2,}(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")
_LOCAL_PORT: Final = re.compile(r"(?<=127\.0\.0\.1:)\d+")
_PICKLE_HEADERS: Final = (b"\x80\x02", b"\x80\x03", b"\x80\x04", b"\x80\x05")
_ZLIB_AND_GZIP_HEADERS: Final = (b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda", b"\x1f\x8b")
_MSGPACK_CONTAINERS: Final = frozenset(range(0x80, 0xA0)) | frozenset(range(0xDC, 0xE0))


def text(data: bytes) -> str:
    """Return bytes as text. The ports of the search's proxies are removed, because each copy of an app has its own."""
    return _LOCAL_PORT.sub("<port>", data.decode(errors="backslashreplace"))


def fields(name: str, value: object, depth: int = 0) -> dict[str, str]:
    """Return the text of each scalar in ``value``, under its dotted path from ``name``."""
    if depth > _DEPTH_MAX:
        with suppress(TypeError, ValueError, RecursionError):
            return {name: text(json.dumps(value, sort_keys=True).encode())}
        return {name: "…"}
    if isinstance(value, str):
        value = value.encode(errors="backslashreplace")
    if isinstance(value, bytes):
        decoded = _decode(value)
        return {name: text(value)} if decoded is None else fields(name, decoded, depth + 1)
    if isinstance(value, _PickledObject):
        return fields(name, value.contents(), depth + 1)
    if isinstance(value, set | frozenset):
        value = sorted(value, key=str)
    if isinstance(value, list | tuple) and value:
        value = dict(enumerate(value))
    if isinstance(value, dict) and value:
        found = {}
        for key, part in value.items():
            found.update(fields(f"{name}.{text(key) if isinstance(key, bytes) else key}", part, depth + 1))
        return found
    return {name: json.dumps(value) if value is None or isinstance(value, bool) else str(value)}


def _decode(data: bytes) -> object:
    """Remove one layer of encoding. Return None if there is none."""
    if data.lstrip().startswith((b"{", b"[")):
        with suppress(ValueError, RecursionError):
            return json.loads(data)
    elif data.startswith(_PICKLE_HEADERS):
        with suppress(Exception):  # ``pickle`` documents that malformed input may raise any exception.
            return _InertUnpickler(io.BytesIO(data)).load()
    elif data.startswith(_ZLIB_AND_GZIP_HEADERS):
        with suppress(zlib.error):
            return zlib.decompress(data, wbits=zlib.MAX_WBITS | 32)  # 32 accepts both headers.
    elif data and data[0] in _MSGPACK_CONTAINERS:
        with suppress(ValueError, TypeError, OverflowError):
            return msgpack.unpackb(data, raw=True, strict_map_key=False, timestamp=3)  # 3 returns datetimes.
    elif _BASE64.fullmatch(data):
        # A random token can be valid base64 whose bytes happen to be valid msgpack, so msgpack is accepted only if the
        # base64 text ends with padding ("=").
        inner = base64.b64decode(data)
        if inner[0] not in _MSGPACK_CONTAINERS or inner.startswith(_PICKLE_HEADERS) or data.endswith(b"="):
            return _decode(inner)
    return None


class _PickledObject:
    """A harmless substitute for any class or function that a pickle names. It only stores its arguments and state."""

    values: list[Any]

    def __new__(cls, *arguments: object, **keywords: object) -> Self:
        created = super().__new__(cls)
        created.values = [*arguments, *keywords.items()]
        return created

    def __setstate__(self, state: object) -> None:
        self.values.append(state)

    def __setitem__(self, key: object, value: object) -> None:
        self.values.append({key: value})

    def extend(self, items: list[object]) -> None:
        self.values += items

    def __str__(self) -> str:
        return str(self.contents())

    def contents(self) -> object:
        match type(self).__name__, self.values:
            case "datetime", [bytes(state), *_] if len(state) == 10:
                year, microsecond = int.from_bytes(state[:2]), int.from_bytes(state[7:])
                return "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}.{:06}".format(year, *state[2:7], microsecond)
            case "UUID", [{"int": int(number)}]:
                return str(uuid.UUID(int=number))
        return {type(self).__name__: self.values[0] if len(self.values) == 1 else self.values}


class _InertUnpickler(pickle.Unpickler):
    """Reads a pickle without importing or calling anything that it names."""

    def find_class(self, module: str, name: str) -> type:
        return type(name, (_PickledObject,), {"__module__": module})
