"""The text filters for ``shell``. Each supports only its simplest form, and otherwise raises UnsupportedError."""

import re
from collections.abc import Callable
from typing import Final

from quorate.cluster.compose.shell_syntax import UnsupportedError

_PATTERN: Final = r"(?>(?:\\[$./*\[]|\.\*?|[^\\*\[\n])+)"
"""A basic regular expression of literal text, ``.``, ``.*`` and anchors, which means the same to Python."""
_SUBSTITUTE: Final = re.compile(r"s([/|#@,:~])((?:\\.|(?!\1)[^\\])+)\1((?:\\[/&\\]|(?!\1)[^\\\n])*)\1(g?)")
_DELETE: Final = re.compile(r"/((?:\\.|[^/\\])+)/d")


def printf(arguments: list[str]) -> str:
    template, *values = arguments
    if not re.fullmatch(r"(?!-)(?:%s|\\n|[^%\\])*", template):
        raise UnsupportedError(r"`printf` with other formats than %s and \n")
    output = ""
    while True:
        text, used = re.subn("%s", lambda _: values.pop(0) if values else "", template.replace(r"\n", "\n"))
        output += text
        if not used or not values:
            return output


def _lines(text: str) -> list[str]:
    return text.removesuffix("\n").split("\n") if text else []


def _awk(arguments: list[str], text: str) -> str:
    if len(arguments) != 1 or not re.fullmatch(r"\{ *print \$1 *\}", arguments[0]):
        raise UnsupportedError("`awk` with another program than {print $1}")
    return "".join(re.split("[ \t]", line.lstrip(" \t"))[0] + "\n" for line in _lines(text))


def _tr(arguments: list[str], text: str) -> str:
    if [len(each.encode()) for each in arguments] != [1, 1]:
        raise UnsupportedError("`tr` with other arguments than two characters")
    return text.replace(arguments[0], arguments[1])


FILTERS: Final[dict[str, Callable[[list[str], str], str]]] = {"awk": _awk, "tr": _tr}
"""The filters by name. Each takes the arguments and the standard input, and returns the output."""


def sed(script: str, text: str) -> str:
    """Apply one command ``s/OLD/NEW/``, ``s/OLD/NEW/g`` or ``/PATTERN/d``."""
    if command := _DELETE.fullmatch(script):
        pattern = _pattern(command[1])
        return "".join(line for line in re.findall(r".*\n|.+", text) if not pattern.search(line.removesuffix("\n")))
    command = _SUBSTITUTE.fullmatch(script)
    if command is None:
        raise UnsupportedError("`sed` with anything but one plain s or d command")
    pattern, parts = _pattern(command[2]), re.findall(r"\\?.", command[3])

    def replacement(match: re.Match[str]) -> str:
        return "".join(match[0] if part == "&" else part[-1] for part in parts)

    # Replace only once if the pattern can match the empty string. After a match of `.*`, Python would otherwise find a
    # second, empty match.
    count = 0 if command[4] and not pattern.match("") else 1
    edited = "\n".join(pattern.sub(replacement, line, count) for line in _lines(text))
    return edited + ("\n" if text.endswith("\n") else "")


def _pattern(text: str) -> re.Pattern[str]:
    if not re.fullmatch(_PATTERN, text):
        raise UnsupportedError("`sed` with other operators than ^, $, . and .*")
    parts = re.findall(r"(^\^|\$$|\.\*?)|\\?(.)", text)
    return re.compile("".join(operator or re.escape(literal) for operator, literal in parts))
