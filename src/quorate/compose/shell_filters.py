"""The commands of ``shell`` that only turn text into text. Each raises UnsupportedError beyond its common forms."""

import re
from collections.abc import Callable
from typing import Final

from quorate.compose.shell_syntax import UnsupportedError

_SUBSTITUTE: Final = re.compile(r"s(.)((?:\\.|(?!\1)[^\\])*)\1((?:\\.|(?!\1)[^\\])*)\1(g?)[;\s]*")
_DELETE: Final = re.compile(r"/((?:\\.|[^/\\])*)/d[;\s]*")


def _unescaped(text: str) -> str:
    return re.sub(r"\\([nt\\])", lambda match: {"n": "\n", "t": "\t", "\\": "\\"}[match[1]], text)


def _echo(arguments: list[str], _: str) -> str:
    """Escapes apply without ``-e`` too, as in Debian's ``sh``."""
    options = arguments[0] if arguments and re.fullmatch(r"-[ne]+", arguments[0]) else ""
    return _unescaped(" ".join(arguments[bool(options) :])) + ("" if "n" in options else "\n")


def _printf(arguments: list[str], _: str) -> str:
    template, *values = arguments
    output = ""
    while True:
        text, used = re.subn(r"%[sd]", lambda _: values.pop(0) if values else "", _unescaped(template))
        output += text
        if not used or not values:
            return output


def _column(text: str, separator: str | None, number: int) -> str:
    return "".join("".join(line.split(separator)[number - 1 : number]) + "\n" for line in text.splitlines())


def _awk(arguments: list[str], piped: str) -> str:
    match = re.fullmatch(r"\{\s*print \$([1-9])\s*(;\s*exit\s*)?\}", " ".join(arguments))
    if match is None:
        raise UnsupportedError("`awk` with another program than {print $N}")
    return _column(piped, None, int(match[1]))


def _cut(arguments: list[str], piped: str) -> str:
    match = re.fullmatch(r"-d(.)-f([1-9])", "".join(arguments))
    if match is None:
        raise UnsupportedError("`cut` with other options than -d and -f")
    return _column(piped, match[1], int(match[2]))


def _head(arguments: list[str], piped: str) -> str:
    return "".join(piped.splitlines(keepends=True)[: int("".join(arguments).lstrip("-n") or 10)])


def _sort(arguments: list[str], piped: str) -> str:
    if arguments:
        raise UnsupportedError("`sort` with arguments")
    return "".join(f"{line}\n" for line in sorted(piped.splitlines()))


def _tr(arguments: list[str], piped: str) -> str:
    old, new = map(_unescaped, arguments)
    if len(new) != 1 or (len(old) != 1 and old != "-d"):
        raise UnsupportedError("`tr` with sets of characters")
    return piped.replace(new, "") if old == "-d" else piped.replace(old, new)


FILTERS: Final[dict[str, Callable[[list[str], str], str]]] = {
    "echo": _echo,
    "printf": _printf,
    "awk": _awk,
    "cut": _cut,
    "sort": _sort,
    "tr": _tr,
    "head": _head,
}
"""Each takes the arguments and the standard input, and returns the output."""


class Sed:
    """A call of ``sed`` with the commands ``s/OLD/NEW/`` and ``/PATTERN/d``."""

    def __init__(self, arguments: list[str]) -> None:
        self.paths: list[str] = []
        scripts, options = [], ""
        words = iter(arguments)
        for word in words:
            if word == "-e":
                scripts.append(next(words, ""))
            elif re.fullmatch(r"-[irE]+(\.\w+)?", word):
                options += word.partition(".")[0]
            else:
                self.paths.append(word)
        self.in_place = "i" in options
        self._is_extended = "r" in options or "E" in options
        self._script = ";".join(scripts or [self.paths.pop(0)])

    def apply(self, text: str) -> str:
        lines, script = text.splitlines(), self._script
        while script:
            if command := _DELETE.match(script):
                lines = [line for line in lines if not self._pattern(command[1]).search(line)]
            elif command := _SUBSTITUTE.match(script):
                template = re.sub(r"\\([^\dnt\\])|&", lambda match: match[1] or r"\g<0>", command[3])
                lines = [self._pattern(command[2]).sub(template, line, 0 if command[4] else 1) for line in lines]
            else:
                raise UnsupportedError("`sed` with another command than s or d")
            script = script[command.end() :]
        return "".join(f"{line}\n" for line in lines)

    def _pattern(self, text: str) -> re.Pattern[str]:
        if "[:" in text:
            raise UnsupportedError("`sed` with a character class")
        if not self._is_extended:
            # In a basic expression, these are operators only after a backslash, and "$" is one only at the end.
            text = re.sub(r"(\\?)([(){}+?|])", lambda match: match[2] if match[1] else "\\" + match[2], text)
            text = re.sub(r"(?<!\\)\$(?=.)", r"\\$", text)
        return re.compile(text)
