"""A parser for version 1 of HCL, the language of Consul's configuration files and ACL rules, and for its JSON form.

Source: the syntax in the README of hashicorp/hcl 1.0, and the behavior of Consul 1.8.7.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

DEPTH_MAX: Final = 32
"""The limit on nested blocks and lists."""
_SPACE: Final = re.compile(r"\s+|(?:#|//)[^\n]*|/\*.*?\*/", re.DOTALL)
_TOKEN: Final = re.compile(
    r"(?P<number>-?(?:0[xX][0-9a-fA-F]+|(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?))"
    r"|(?P<word>[^\W\d][\w.-]*)|(?P<heredoc><<-?\w+\r?\n)|(?P<symbol>[][{}=,\"])"
)
_STRING_PART: Final = re.compile(
    r'[^"\\$\n]+|\$\{?|\\(?:[abfnrtv"\\]|[0-3][0-7]{2}|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U00(?:0[0-9a-fA-F]|10)[0-9a-fA-F]{4})'
)
_JSON_STRING: Final = re.compile(r'"(?:[^"\\]|\\.)*"(\s*:)?')
_END: Final = "the end"
_STRING: Final = "a string"
_NUMBER: Final = "a number"
_WORD: Final = "a word without quotes"


class Entry(NamedTuple):
    """One key and its value: a string, number, boolean, list or ``Block``. Only JSON has None."""

    key: str
    value: Any
    line: int


class Block(NamedTuple):
    """The entries between braces, or of a whole file, in order and with repeated keys.

    ``key "name" { ... }`` is the same as ``key { "name" { ... } }``.
    """

    entries: list[Entry]
    line: int


class ParseError(ValueError):
    """The text is invalid. The message quotes no word or string, because it may be a secret."""

    def __init__(self, reason: str, line: int) -> None:
        super().__init__(f"line {line}: {reason}")
        self.reason = reason
        self.line = line


def parse(text: str) -> Block:
    """Parse HCL. Raises ParseError."""
    return _Parser(text.replace("\r\n", "\n")).block(_END, 0)


def parse_json(text: str) -> Block:
    """Parse a JSON object. Raises ParseError."""
    try:
        value = json.loads(text, object_pairs_hook=tuple)
    except json.JSONDecodeError as error:
        raise ParseError(f"invalid JSON: {error.msg[0].lower()}{error.msg[1:]}", error.lineno) from None
    except RecursionError, ValueError:
        raise ParseError("invalid JSON: it is nested too deeply, or a number is too long", 1) from None
    block = _with_lines(value, _key_lines(text), 1, 0)
    if not isinstance(block, Block):
        raise ParseError("expected a JSON object", 1)
    return block


def _key_lines(text: str) -> Iterator[int]:
    """Yield the line of each key in valid JSON."""
    line, at = 1, 0
    for found in _JSON_STRING.finditer(text):
        if found[1]:
            line, at = line + text.count("\n", at, found.start()), found.start()
            yield line


def _with_lines(value: Any, lines: Iterator[int], line: int, depth: int) -> Any:
    _check_depth(depth, line)
    if isinstance(value, list):
        return [_with_lines(item, lines, line, depth + 1) for item in value]
    if not isinstance(value, tuple):
        return value
    entries = []
    for key, item in value:
        key_line = next(lines)
        entries.append(Entry(key, _with_lines(item, lines, key_line, depth + 1), key_line))
    return Block(entries, entries[0].line if entries else line)


def _check_depth(depth: int, line: int) -> None:
    if depth > DEPTH_MAX:
        raise ParseError(f"the text is nested too deeply, expected at most {DEPTH_MAX} levels", line)


class _Parser:
    """A recursive descent parser. ``_kind``, ``_value`` and ``_line`` describe the next token."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = self._start = 0
        self._line = 1
        self._kind = _END
        self._value: Any = None
        self._advance()

    def block(self, end: str, depth: int) -> Block:
        """Parse entries up to the token ``end``, and consume it."""
        block = Block([], self._line)
        while not self._accept(end):
            if self._kind not in (_WORD, _STRING):
                raise self._error("a key" if end == _END else "a key or }")
            block.entries.append(self._entry(depth, label=False))
            self._accept(",")
        return block

    def _entry(self, depth: int, label: bool) -> Entry:
        key, line = self._value, self._line
        _check_depth(depth, line)
        self._advance()
        if self._kind in (_WORD, _STRING):
            return Entry(key, Block([self._entry(depth + 1, label=True)], line), line)
        if self._kind != "{" and (label or not self._accept("=")):
            raise self._error("{" if label else "= or {")
        return Entry(key, self._any_value(depth + 1), line)

    def _any_value(self, depth: int) -> Any:
        value, line = self._value, self._line
        _check_depth(depth, line)
        if self._accept("{"):
            return self.block("}", depth)._replace(line=line)
        if self._accept("["):
            items = []
            while not self._accept("]"):
                items.append(self._any_value(depth + 1))
                if not self._accept(",") and self._kind != "]":
                    raise self._error(", or ]")
            return items
        if value in ("true", "false") and self._accept(_WORD):
            return value == "true"
        if self._accept(_STRING) or self._accept(_NUMBER):
            return value
        raise self._error("a quoted string or another value")

    def _accept(self, kind: str) -> bool:
        found = self._kind == kind
        if found:
            self._advance()
        return found

    def _error(self, expected: str) -> ParseError:
        return ParseError(f"expected {expected}, found {self._kind}", self._line)

    def _advance(self) -> None:
        text = self._text
        while space := _SPACE.match(text, self._at):
            self._at = space.end()
        self._line += text.count("\n", self._start, self._at)
        self._start = self._at
        found = _TOKEN.match(text, self._at)
        if found is None:
            self._kind = text[self._at : self._at + 1] or _END
            return
        self._at = found.end()
        if found["word"]:
            self._kind, self._value = _WORD, found[0]
        elif found["number"]:
            self._kind, self._value = _NUMBER, self._number(found[0])
        elif found["heredoc"]:
            self._kind, self._value = _STRING, self._heredoc(found[0].strip("<-\r\n"), found[0][2] == "-")
        elif found[0] == '"':
            self._kind, self._value = _STRING, self._string()
        else:
            self._kind = found[0]

    def _number(self, word: str) -> float:
        digits = word.lstrip("-").lower()
        try:
            if digits.startswith("0x"):
                return int(word, 16)
            return int(word, 8 if digits.startswith("0") else 10) if digits.isdigit() else float(word)
        except ValueError:
            raise ParseError("invalid number (a leading 0 means octal)", self._line) from None

    def _string(self) -> str:
        """Read the rest of a quoted string. The text in ``${...}`` is kept as it is, and may contain quotes."""
        text, parts = self._text, []
        while part := _STRING_PART.match(text, self._at):
            self._at = part.end()
            if part[0] == "${":
                depth = 1
                while depth and self._at < len(text):
                    depth += (text[self._at] == "{") - (text[self._at] == "}")
                    self._at += 1
            piece = text[part.start() : self._at]
            # As in Go, a hex or octal escape is one byte, not one character.
            encoding = "latin-1" if piece[0] == "\\" and piece[1] not in "uU" else "utf-8"
            piece = piece.encode().decode("unicode_escape") if piece[0] == "\\" else piece
            parts.append(piece.encode(encoding, "surrogatepass"))
        if text.startswith("\\", self._at):
            raise ParseError(r"invalid escape in a string, expected for example \\ or \n", self._line)
        if not text.startswith('"', self._at):
            raise ParseError("a string has no closing quote", self._line)
        self._at += 1
        try:
            return b"".join(parts).decode()
        except UnicodeDecodeError:
            raise ParseError("the escapes in a string are not valid UTF-8", self._line) from None

    def _heredoc(self, marker: str, indented: bool) -> str:
        end = re.compile(rf"^([ \t]*){marker}$", re.MULTILINE).search(self._text, self._at)
        if end is None:
            raise ParseError("a heredoc has no closing marker", self._line)
        lines = self._text[self._at : end.start()].splitlines(keepends=True)
        self._at = end.end()
        if indented and all(line.startswith(end[1]) for line in lines):
            lines = [line.removeprefix(end[1]) for line in lines]
        return "".join(lines)
