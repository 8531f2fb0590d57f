"""Reads the files that users write. Every function raises ConfigError, which names the file and, if known, the line.

Nothing is guessed or replaced. A UTF-8 byte order mark and CRLF change nothing. Text in another encoding is refused,
except where the original program accepts it: in Java's properties (Latin-1), the comments of env files, a compose file
in UTF-16, and files without an encoding, such as ``redis.conf`` and shell scripts. A database gets the bytes of an init
file unchanged, so the file can declare its own encoding.

These limits apply:

* 1 MiB for Java's properties and JAAS files.
* 512 MiB, also once unpacked, for SQL dumps, other mounted files, HAR files, OpenAPI documents, recordings and
  ``sentinel.conf``.
* 16 MiB for other settings, compose files and baselines.
* 100 levels of nesting in TOML, JSON and YAML.

The parsers are imported on demand, to keep the servers' start fast.
"""

import io
import os
import re
from collections.abc import Callable
from typing import Any, Final

from quorate.errors import ConfigError

SETTINGS_BYTES: Final = 16 << 20
"""The maximum size of a file with settings."""
DATA_BYTES: Final = 512 << 20
"""The maximum size of a file that a program may have written, such as a dump or a recording, also once unpacked."""
DEPTH_MAX: Final = 100
TOO_DEEP: Final = f"its values are nested too deeply, expected at most {DEPTH_MAX} levels"
NOT_UTF8: Final = "the text is not in UTF-8; save the file as UTF-8"

_CHUNK: Final = 1 << 20
_DEEP_TOML_KEY: Final = re.compile(rf"""(?m)^[ \t\[]*+(?:[\w"' \t-]++\.){{{DEPTH_MAX}}}""")
"""A dotted key with too many parts. The time that tomllib needs grows with the square of their number."""

FilePath = str | os.PathLike[str]


def read_bytes(path: FilePath, limit: int = SETTINGS_BYTES) -> bytes:
    try:
        with open(path, "rb") as stream:
            return read_stream(stream, str(path), limit)
    except OSError as error:
        raise ConfigError(f"cannot be read: {(error.strerror or str(error)).lower()}", str(path)) from None
    except ValueError:
        raise ConfigError("the file name is invalid", repr(str(path))) from None


def read_stream(stream: io.BufferedIOBase, file: str, limit: int = SETTINGS_BYTES) -> bytes:
    """Return the rest of an open file. Also raises OSError."""
    content = io.BytesIO()
    while chunk := stream.read(_CHUNK):
        if content.tell() + len(chunk) > limit:
            raise ConfigError(f"the file is too large, expected at most {limit >> 20} MiB", file)
        content.write(chunk)
    return content.getvalue()


def gunzip(data: bytes, file: str) -> bytes:
    import gzip
    import zlib

    try:
        return read_stream(gzip.GzipFile(fileobj=io.BytesIO(data)), file, DATA_BYTES)
    except (OSError, EOFError, zlib.error) as error:
        raise ConfigError(f"it cannot be unpacked: {error}", file, 1) from None


def decode(data: bytes, file: str, *, any_bytes: bool = False) -> str:
    """Return UTF-8 as text, with its line ends unchanged.

    ``any_bytes`` is for the formats that have no encoding, such as redis.conf or a shell script. Their other bytes
    become surrogates, which the error handler ``surrogateescape`` turns back into the same bytes. No such format
    has a zero byte.
    """
    if any_bytes and (at := data.find(b"\0")) >= 0:
        reason = "the file has a zero byte, as binary data and UTF-16 do; save it as UTF-8"
        raise ConfigError(reason, file, data.count(b"\n", 0, at) + 1)
    try:
        return data.decode("utf-8-sig", "surrogateescape" if any_bytes else "strict")
    except UnicodeDecodeError as error:
        raise ConfigError(NOT_UTF8, file, error.object.count(b"\n", 0, error.start) + 1) from None


def read_text(path: FilePath, limit: int = SETTINGS_BYTES, *, any_bytes: bool = False) -> str:
    return decode(read_bytes(path, limit), str(path), any_bytes=any_bytes)


def read_toml(path: FilePath) -> dict[str, Any]:
    import tomllib

    text = read_text(path)
    if _DEEP_TOML_KEY.search(text):
        raise ConfigError(TOO_DEEP, str(path))
    values: dict[str, Any] = _parse(tomllib.loads, text, "TOML", str(path))
    return values


def read_json(path: FilePath) -> Any:
    return parse_json(read_bytes(path, DATA_BYTES), str(path))


def parse_json(data: bytes, file: str) -> Any:
    import json

    return _parse(json.loads, decode(data, file), "JSON", file)


def _parse(parser: Callable[[str], Any], text: str, language: str, file: str) -> Any:
    try:
        document = parser(text)
    except ValueError as error:
        raise ConfigError(f"invalid {language}: {error}", file) from None
    except RecursionError:
        raise ConfigError(TOO_DEEP, file) from None
    level = [document]
    for _ in range(DEPTH_MAX + 1):
        containers = [each.values() if isinstance(each, dict) else each for each in level if type(each) in (dict, list)]
        level = [value for container in containers for value in container]
    if level:
        raise ConfigError(TOO_DEEP, file)
    return document


def yaml_nodes(data: bytes, file: str) -> list[Any]:
    """Return the root node of each YAML document, with the merge keys (``<<``) still in place.

    The parser is libyaml, from which Docker Compose's is derived. It accepts the same tabs, and reads UTF-16.
    """
    import yaml  # The libraries read their settings through this module too, and do not need PyYAML.

    if len(data) > SETTINGS_BYTES:
        raise ConfigError(f"the file is too large, expected at most {SETTINGS_BYTES >> 20} MiB", file)
    try:
        depth = 0
        for event in yaml.parse(data, yaml.CSafeLoader):  # Unlike composing, parsing needs no stack.
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if depth > DEPTH_MAX:
                raise ConfigError(TOO_DEEP, file, event.start_mark.line + 1)
        return list(yaml.compose_all(data, yaml.CSafeLoader))
    except yaml.reader.ReaderError as error:
        reason = NOT_UTF8 if "UTF-8" in error.reason else f"invalid YAML: {error.reason}"
        raise ConfigError(reason, file, data.count(b"\n", 0, error.position) + 1) from None
    except yaml.MarkedYAMLError as error:
        raise _yaml_error(error, file) from None


def yaml_pairs(node: Any, file: str) -> list[tuple[Any, Any]]:
    """Return the key and value nodes of a mapping, with its merge keys applied. A later pair overrides an earlier."""
    import yaml

    try:
        yaml.constructor.SafeConstructor().flatten_mapping(node)
    except yaml.MarkedYAMLError as error:
        raise _yaml_error(error, file) from None
    return list(node.value)


def _yaml_error(error: Any, file: str) -> ConfigError:
    return ConfigError(f"invalid YAML: {error.problem}", file, error.problem_mark.line + 1)
