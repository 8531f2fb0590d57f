"""The expansion of words for ``shell``: quotes, variables, command substitution and field splitting."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from quorate.cluster.compose.shell_syntax import DOUBLE_QUOTED, NAME, SUBSTITUTION, Script, UnsupportedError

SPECIAL_VARIABLES: Final = re.compile(r"_|IFS|(CD)?PATH|HOME|(OLD)?PWD|RANDOM|SECONDS|LINENO|PPID|E?UID|SHLVL|BASH\w*")
"""The variables that the shell or Docker sets, or that change how the shell works."""
_EXPANSION: Final = rf"{SUBSTITUTION}|\$(?:{NAME}|[\d@*!?#$({{\[-])|`"
_WORD_PART: Final = re.compile(rf"""\\.|'[^']*'|{DOUBLE_QUOTED}|{_EXPANSION}|\$['"]|.""", re.DOTALL)
_PARAMETER: Final = re.compile(rf"\$({NAME}|[1-9])|\$\{{({NAME}|[1-9])(?::-([\w.,:/=@ -]*))?\}}")
_PATTERN: Final = re.compile(r"[*?]|(?<!=)\[.*\]|\{.*(,|\.\.).*\}|(^|[=:])~", re.DOTALL)
"""Unquoted text that a shell may replace by paths or lists. Kafka's ``NAME=[...]`` is assumed to match no file."""
_MAX_TEXT: Final = 1 << 22


@dataclass
class Scope:
    """The state of one shell process."""

    variables: dict[str, str]
    exported: set[str]
    arguments: Sequence[str] = ()
    functions: dict[str, Script] = field(default_factory=dict)
    shadowed: dict[str, tuple[str | None, bool]] | None = None
    """In a function, the outer value of each local variable, and whether that was exported."""
    refuses_unset: bool = False

    @property
    def environment(self) -> dict[str, str]:
        return {name: value for name, value in self.variables.items() if name in self.exported}


@dataclass
class Expansion:
    """Expands words in a scope. ``output_of`` evaluates a script. Any method may raise UnsupportedError."""

    scope: Scope
    output_of: Callable[[str], str]

    def fields(self, word: str) -> list[str]:
        """Return the arguments for which a word stands. Only the result of an unquoted expansion is split."""
        if word == '"$@"':
            return list(self.scope.arguments)
        fields: list[list[str]] = [[]]
        unquoted = ""
        for part in _WORD_PART.findall(word):
            text = self._part(part)
            if part[0] in "\\'\"" and part != "\\\n":
                fields[-1].append(text)
                continue
            unquoted += text
            for piece in re.findall(r"[ \t\n]|[^ \t\n]+", text):
                if piece in " \t\n":
                    fields.append([])
                else:
                    fields[-1].append(piece)
        if _PATTERN.search(unquoted):
            raise UnsupportedError("one of the characters *?[{~ without quotes")
        return [bounded("".join(pieces)) for pieces in fields if pieces]

    def value(self, word: str) -> str:
        """Return a word that is not split, such as an assignment."""
        parts = _WORD_PART.findall(word)
        if "~" in parts:
            raise UnsupportedError("`~` without quotes")
        return bounded("".join(map(self._part, parts)))

    def text(self, text: str, quote: str = "") -> str:
        """Expand the text of a here-document or, if ``quote`` is given, the text between double quotes."""
        pattern = rf"\\([$`\\\n{quote}])|{_EXPANSION}"
        return re.sub(pattern, lambda match: match[1].strip("\n") if match[1] else self._substitute(match[0]), text)

    def _part(self, part: str) -> str:
        if len(part) == 1 and part not in "`'\"":
            return part
        if part[0] == "\\":
            return part[1].strip("\n")
        if len(part) > 1 and part[0] in "'\"":
            return part[1:-1] if part[0] == "'" else self.text(part[1:-1], '"')
        return self._substitute(part)

    def _substitute(self, expansion: str) -> str:
        if re.fullmatch(r"\$\([^#]*\)|`[^\\]*`", expansion):
            return self.output_of(expansion.removeprefix("$")[1:-1]).rstrip("\n")
        if expansion == "$!":
            return "1"  # No process is started, so any number can serve as its id.
        match = _PARAMETER.fullmatch(expansion)
        if match is None or SPECIAL_VARIABLES.fullmatch(name := match[1] or match[2]):
            raise UnsupportedError(f"`{expansion}`")
        arguments = {str(number): each for number, each in enumerate(self.scope.arguments, 1)}
        value = (arguments if name.isdigit() else self.scope.variables).get(name)
        if value is None and match[3] is None and self.scope.refuses_unset:
            raise UnsupportedError(f"the unset variable {name} after `set -u`")
        return value or match[3] or ""


def bounded(text: str) -> str:
    if len(text) > _MAX_TEXT:
        raise UnsupportedError(f"a text of more than {_MAX_TEXT >> 20} MiB")
    return text
