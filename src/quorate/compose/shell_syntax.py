"""Parses the part of the POSIX shell's language that start scripts commonly use. ``shell`` evaluates the result."""

import re
from dataclasses import dataclass, field
from typing import Final, NamedTuple

SUBSTITUTION: Final = r"\$\((?:[^()]|\([^()]*\))*\)|`[^`]*`|\$\{[^}]*\}"
DOUBLE_QUOTED: Final = rf'"(?>(?:\\.|{SUBSTITUTION}|[^"\\])*)"'
_TOKEN: Final = re.compile(
    r"(?>(?:[ \t\r]|\\\n|#[^\n]*)*)"
    rf"(&&|\|\||<<-?|[12&]?>[>&]?|[;&|<()\n]|(?:\\.|'[^']*'|{DOUBLE_QUOTED}|{SUBSTITUTION}|[^\s;&|<>()'\"])+|\Z)",
    re.DOTALL,
)
_REDIRECTION: Final = re.compile(r"<|<<-?|[12&]?>[>&]?")
_SEPARATORS: Final = (";", "&", "\n", "&&", "||", "|")
_PARAMETERS: Final = re.compile(r" *\(\)\s*\{")
_END: Final = ""


class UnsupportedError(Exception):
    """A script does something whose effect is unknown. The argument names it."""


@dataclass
class Command:
    """A simple command. Its words still have their quotes."""

    words: list[str] = field(default_factory=list)
    redirections: dict[str, str] = field(default_factory=dict)
    here_document: str = ""


class If(NamedTuple):
    """An ``if``. An ``elif`` is another one in ``otherwise``."""

    condition: "Script"
    then: "Script"
    otherwise: "Script"


class For(NamedTuple):
    """A loop over words."""

    variable: str
    words: list[str]
    body: "Script"


class Loop(NamedTuple):
    """A ``while`` or ``until`` loop."""

    keyword: str
    condition: "Script"
    body: "Script"


class Group(NamedTuple):
    """Commands in braces or parentheses. ``tail`` has the redirections that follow."""

    body: "Script"
    tail: Command


class Function(NamedTuple):
    """The definition of a function."""

    name: str
    body: "Script"


Node = Command | If | For | Loop | Group | Function


class Step(NamedTuple):
    """A command, and the separator before it."""

    separator: str
    command: Node


Script = list[Step]


def parse(text: str) -> Script:
    """Parse a script. Raises UnsupportedError."""
    return _Parser(text).script(_END)


class _Parser:
    """A recursive descent parser. ``_token`` is the next token."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._token = _END
        self._awaits_document: Command | None = None
        self._take()

    def _take(self) -> str:
        taken = self._token
        if taken == "\n" and self._awaits_document is not None:
            self._read_here_document(self._awaits_document)
        match = _TOKEN.match(self._text, self._at)
        if match is None:
            raise UnsupportedError("an unclosed quote")
        self._token, self._at = match[1], match.end()
        return taken

    def _read_here_document(self, command: Command) -> None:
        marker = re.escape(command.redirections["<<"].strip("'\"\\"))
        end = re.compile(rf"(?m)^\t*{marker}$|\Z").search(self._text, self._at)
        assert end is not None
        command.here_document = self._text[self._at : end.start()]
        self._at, self._awaits_document = end.end(), None

    def script(self, *ends: str) -> Script:
        """Parse commands up to one of the tokens ``ends``, which is not consumed."""
        steps: Script = []
        while True:
            separator = self._token if self._token in _SEPARATORS else ";"
            while self._token in _SEPARATORS:
                self._take()
            if self._token in ends:
                return steps
            if self._token in (_END, ")", "case"):
                raise UnsupportedError(f"`{self._token}`" if self._token else f"a missing `{ends[-1]}`")
            steps.append(Step(separator, self._command()))

    def _block(self, end: str) -> Script:
        body = self.script(end)
        self._take()
        return body

    def _command(self) -> Node:
        if self._token == "function":
            self._take()
            return self._function()
        if _PARAMETERS.match(self._text, self._at):
            return self._function()
        if self._token not in ("if", "for", "while", "until", "{", "("):
            return self._simple()
        keyword = self._take()
        if keyword == "if":
            return self._if()
        if keyword == "for":
            variable, words = self._take(), self._simple().words[1:]
            self._block("do")
            return For(variable, words, self._block("done"))
        if keyword in ("while", "until"):
            return Loop(keyword, self._block("do"), self._block("done"))
        return Group(self._block("}" if keyword == "{" else ")"), self._simple())

    def _function(self) -> Function:
        name = self._take()
        while self._take() in ("(", ")", "\n"):
            pass
        return Function(name, self._block("}"))

    def _if(self) -> If:
        condition = self._block("then")
        then = self.script("elif", "else", "fi")
        keyword = self._take()
        if keyword == "elif":
            return If(condition, then, [Step(";", self._if())])
        return If(condition, then, self._block("fi") if keyword == "else" else [])

    def _simple(self) -> Command:
        command = Command()
        while self._token not in _SEPARATORS and self._token not in (_END, ")"):
            token = self._take()
            if token == "(":
                raise UnsupportedError("an array")
            if _REDIRECTION.fullmatch(token):
                command.redirections[token.lstrip("1&").rstrip("-")] = self._take()
                if token.startswith("<<"):
                    self._awaits_document = command
            else:
                command.words.append(token)
        return command
