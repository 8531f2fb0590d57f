"""Reads flags and files, checks them against the table of ``keys``, and merges them as Consul does.

Files are read in the order of their flags, and a directory's files in the order of their names. Flags override files,
and ``-hcl`` overrides flags. A later value replaces an earlier one, but lists are appended and maps are merged.
"""

import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.common import user_files
from quorate.common.go_duration import parse_duration
from quorate.common.settings import did_you_mean
from quorate.errors import ConfigError
from quorate.servers.consul import hcl
from quorate.servers.consul.config import flags
from quorate.servers.consul.config.keys import BLOCK, BLOCKS, BOOL, DURATION, FLOAT, INT, KEYS, MAP, STRING, STRINGS

_FORMATS: Final = ("hcl", "json")
_TYPES: Final[dict[str, tuple[type, ...]]] = {
    STRING: (str,),
    DURATION: (str,),
    BOOL: (bool,),
    INT: (int, float),
    FLOAT: (int, float),
    MAP: (hcl.Block,),
    BLOCK: (hcl.Block,),
}
_FOUND: Final = {str: "a string", bool: "a boolean", int: "a number", float: "a number", list: "a list"}
_PLURALS: Final = {"service": "services", "check": "checks"}


class Value(NamedTuple):
    """The value of one key, and where it was written. ``source`` is a file or a flag."""

    key: str
    value: Any
    source: str
    line: int | None = None
    is_json: bool = False

    def error(self, message: str) -> ConfigError:
        """Return an error that reads ``SOURCE[:LINE]: KEY: MESSAGE``."""
        return ConfigError(f"{self.key}: {message}", self.source, self.line)

    def children(self, aliases: Mapping[str, str] | None = None) -> dict[str, Value]:
        """Return the entries of this block, without those that are null.

        If ``aliases`` is given, the keys are converted to lower case, and each alias is replaced by its setting's name.
        In HCL, a block is a list of one block, and the lists of a repeated key are joined.
        """
        found: dict[str, Value] = {}
        entries = self.value.entries
        if self.is_json:
            entries = {entry.key: entry for entry in entries}.values()  # the last of repeated keys wins
        for name, value, line in entries:
            if aliases is not None:
                name = aliases.get(name.lower(), name.lower())
            if not self.is_json:
                value = [value] if isinstance(value, hcl.Block) else value
                if isinstance(value, list) and name in found and isinstance(found[name].value, list):
                    value = found[name].value + value
            if value is not None:
                found[name] = self._replace(key=f"{self.key}.{name}" if self.key else name, value=value, line=line)
        return found

    def typed(self, kind: str) -> Value:
        """Return a copy whose value has the type ``kind``. Raises ConfigError, which does not show the value.

        A duration stays a string. The items of ``STRINGS`` and ``BLOCKS``, and the values of a ``MAP``, are Values.
        """
        value = self.value
        if kind in (STRINGS, BLOCKS) and isinstance(value, list):
            item_kind = STRING if kind == STRINGS else BLOCK
            return self._replace(value=[self._replace(value=item).typed(item_kind) for item in value])
        if isinstance(value, list) and len(value) == 1:
            value = value[0]
        if type(value) not in _TYPES.get(kind, ()) or (kind == INT and not abs(value) < 1 << 64):
            hint = f"; write {_PLURALS[name]} for several" if (name := self.key.split(".")[-1]) in _PLURALS else ""
            found = "null" if value is None else _FOUND.get(type(value), "a block")
            raise self.error(f"expected {kind}, found {found}{hint}")
        typed = self._replace(value=int(value) if kind == INT else value)
        if kind == DURATION:
            typed.seconds()
        if kind == MAP:
            return typed._replace(value={name: item.typed(STRING) for name, item in typed.children().items()})
        return typed._replace(line=value.line) if kind == BLOCK else typed

    def seconds(self) -> float:
        """Return this duration in seconds. Raises ConfigError."""
        try:
            return parse_duration(self.value) / 1e9
        except ValueError:
            raise self.error(f"expected {DURATION}, found {self.value!r}") from None


class Settings:
    """The merged values of all sources, by dotted key.

    Attributes:
        dev: Whether ``-dev`` was given.
        public_files: The files that all users may read.
        warnings: One line for each file that was skipped and each setting that has no effect.
    """

    def __init__(self) -> None:
        self.values: dict[str, Value] = {}
        self.dev = False
        self.public_files: set[str] = set()
        self.warnings: list[str] = []

    def find(self, *keys: str) -> Value | None:
        """Return the first of ``keys`` that is set."""
        return next((self.values[key] for key in keys if key in self.values), None)

    def get(self, *keys: str, default: Any = "") -> Any:
        """Return the value of the first of ``keys`` that is set, or ``default``. A duration is in seconds."""
        found = self.find(*keys)
        if found is None:
            return default
        return found.seconds() if KEYS[found.key].kind == DURATION else found.value

    def warn(self, value: Value, message: str) -> None:
        self.warnings.append(str(value.error(message)))

    def add(self, value: Value) -> None:
        """Merge a value that has the type of its key."""
        if value.key in _PLURALS:
            value = value._replace(key=_PLURALS[value.key], value=[value])
        earlier = self.get(value.key, default=None)
        if isinstance(earlier, list):
            value = value._replace(value=earlier + value.value)
        elif isinstance(earlier, dict):
            value = value._replace(value=earlier | value.value)
        self.values[value.key] = value

    def add_text(self, text: str, source: str, is_json: bool) -> None:
        """Merge the content of one file. Raises ConfigError."""
        is_json = bool(text) and (is_json or text.lstrip().startswith("{"))
        try:
            block = hcl.parse_json(text) if is_json else hcl.parse(text)
        except hcl.ParseError as error:
            raise ConfigError(error.reason, source, error.line) from None
        # A file's ``service`` comes after its ``services``.
        for value in sorted(_leaves(Value("", block, source, 1, is_json)), key=lambda leaf: leaf.key in _PLURALS):
            self.add(value)

    def add_path(self, path: str, file_format: str) -> None:
        """Merge a file, or the files directly in a directory. ``file_format`` overrides their extensions."""
        if file_format and file_format not in _FORMATS:
            raise ConfigError("expected hcl or json", "-config-format")
        try:
            files = [os.path.join(path, name) for name in sorted(os.listdir(path))] if os.path.isdir(path) else [path]
            for file in files:
                target = os.path.realpath(file, strict=True) if file != path else file
                if os.path.isdir(target):
                    continue
                chosen = file_format or target.rpartition(".")[2]
                if chosen not in _FORMATS:
                    os.stat(file)
                    self.warnings.append(f"{file}: skipped, expected the extension .hcl or .json, or -config-format")
                    continue
                if os.stat(file).st_mode & stat.S_IROTH:
                    self.public_files.add(file)
                self.add_text(user_files.read_text(file), file, chosen == "json")
        except OSError as error:
            raise ConfigError(f"cannot be read: {(error.strerror or '').lower()}", error.filename or path) from None


def _leaves(block: Value) -> Iterator[Value]:
    """Yield the typed value of each key in the block and in its nested blocks. Raises ConfigError."""
    prefix = block.key + "." if block.key else ""
    known = {key.removeprefix(prefix).split(".")[0] for key in KEYS if key.startswith(prefix)}
    for name, child in block.children({}).items():
        # One key has a dot in its own name.
        if name not in known and name != "disable_compat_1.9":
            raise child.error(f"unknown key{did_you_mean(name, known)}")
        if child.key in KEYS:
            yield child.typed(KEYS[child.key].kind)
        else:
            yield from _leaves(child.typed(BLOCK))


def from_arguments(argv: Sequence[str], settings: Settings | None = None) -> Settings:
    """Read the flags of ``consul agent`` and the files that they name. Raises ConfigError.

    If ``settings`` is given, the values are merged into it.
    """
    booleans = {"dev", *(name for name, key in flags.SETTINGS.items() if KEYS[key].kind == BOOL)}
    known = {"dev", "config-file", "config-dir", "config-format", "hcl", *flags.SETTINGS}
    parsed_flags, rest = flags.parse(argv, known, booleans)
    if rest:
        after = f" after -{parsed_flags[-1][0]}" if parsed_flags else ""
        raise ConfigError(f"unexpected argument{after}, expected a flag (a boolean is written -flag=false)")
    settings = settings or Settings()
    settings.dev = bool(dict(parsed_flags).get("dev"))
    values = [_flag_value(name, value) for name, value in parsed_flags if name in flags.SETTINGS]
    # Merge flags with list values before the files, so that their items come first. Merge all other flags after the
    # files, so that they override them.
    for value in values:
        if isinstance(value.value, list):
            settings.add(value)
    for name, path in parsed_flags:
        if name in ("config-file", "config-dir"):
            settings.add_path(str(path), str(dict(parsed_flags).get("config-format", "")))
    for value in values:
        if not isinstance(value.value, list):
            settings.add(value)
    for name, text in parsed_flags:
        if name == "hcl":
            settings.add_text(str(text), "-hcl", is_json=False)
    return settings


def _flag_value(name: str, text: str | bool) -> Value:
    value = Value(flags.SETTINGS[name], text, f"-{name}")
    kind = KEYS[value.key].kind
    if kind == INT:
        try:
            return value._replace(value=int(text))
        except ValueError:
            raise value.error(f"expected {INT}, found {text!r}") from None
    if kind == MAP:
        key, colon, item = str(text).partition(":")
        if not colon:
            raise value.error("expected key:value")
        return value._replace(value={key: value._replace(value=item)})
    return value._replace(value=[value]) if kind == STRINGS else value.typed(kind)
