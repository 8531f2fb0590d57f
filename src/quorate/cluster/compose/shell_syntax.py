"""Parses a subset of the POSIX shell's language. ``shell`` evaluates the result."""

import re
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.cluster.compose.text import Origin
from quorate.errors import ConfigError

NAME: Final = r"[A-Za-z_][A-Za-z0-9_]*"
SUBSTITUTION: Final = r"\$\((?:[^()]|\([^()]*\))*\)|`[^`]*`|\$\{[^}'\"`\\\n]*\}"
DOUBLE_QUOTED: Final = rf'"(?>(?:\\.|{SUBSTITUTION}|(?!\$[({{])[^"\\`])*)"'
_REDIRECTION: Final = r"\d?<<-?|[\d&]?[<>][>&]?"
_OPERATOR: Final = rf"&&|\|\||{_REDIRECTION}|[;&|()\n]|\Z"
_TOKEN: Final = re.compile(
    r"(?>(?:[ \t]|\\\n|#[^\n]*)*)"
    rf"({_OPERATOR}|(?:\\.|'[^']*'|{DOUBLE_QUOTED}|{SUBSTITUTION}|(?!\$\{{)[^ \t\n;&|<>()'\"`])+)",
    re.DOTALL,
)
_PARAMETERS: Final = re.compile(r" *\(\)\s*\{")
_RESERVED: Final = ("case", "then", "elif", "else", "fi", "do", "done", "}")
_END: Final = ""


class UnsupportedError(Exception):
    """A script does something whose effect is unknown. ``line`` counts from the start of the script."""

    def __init__(self, what: str, line: int = 0) -> None:
        super().__init__(what)
        self.line = line
        self.file_line: Origin | None = None
        """The file and line on this machine that correspond to ``line``, if the script is a file."""

    def config_error(self, command: Origin, way_out: str) -> ConfigError:
        """Return the error for the user. ``command`` is the line that contains the script or calls it."""
        where = f"line {self.line} of its script" if self.line else "its command"
        return (self.file_line or command).error(f"{where} uses {self}, which Quorate does not evaluate; {way_out}")


@dataclass
class Command:
    """A simple command. Its words still have their quotes."""

    words: list[str] = field(default_factory=list)
    redirections: dict[str, str] = field(default_factory=dict)
    here_document: str = ""


class If(NamedTuple):
    """An ``if`` statement. An ``elif`` is stored as a nested ``If`` in ``otherwise``."""

    condition: Script
    then: Script
    otherwise: Script


class For(NamedTuple):
    """A loop over words."""

    variable: str
    words: list[str]
    body: Script


class Loop(NamedTuple):
    """A ``while`` or ``until`` loop."""

    keyword: str
    condition: Script
    body: Script


class Group(NamedTuple):
    """Commands in braces. ``tail`` has the redirections that follow."""

    body: Script
    tail: Command


class Background(NamedTuple):
    """The commands before ``&``."""

    body: Script


class Function(NamedTuple):
    """The definition of a function."""

    name: str
    body: Script


Pipeline = list[Command]
Node = Pipeline | If | For | Loop | Group | Background | Function


class Step(NamedTuple):
    """A command, and the operator before it: ``;``, ``&&`` or ``||``."""

    operator: str
    line: int
    command: Node


Script = list[Step]


def parse(text: str) -> Script:
    """Parse a script. Raises UnsupportedError."""
    if "\r" in text:
        raise UnsupportedError("Windows line endings", text.count("\n", 0, text.index("\r")) + 1)
    return _Parser(text).script(_END)


class _Parser:
    """A recursive descent parser. ``_token`` is the next token, and starts at ``_start`` in the line ``_line``."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._start = self._at = 0
        self._line = 1
        self._token = _END
        self._awaiting_documents: list[tuple[Command, str]] = []
        self._take()

    def _take(self) -> str:
        taken = self._token
        while taken == "\n" and self._awaiting_documents:
            self._read_here_document(*self._awaiting_documents.pop(0))
        match = _TOKEN.match(self._text, self._at)
        start = match.start(1) if match else self._at
        self._line += self._text.count("\n", self._start, start)
        if match is None:
            raise UnsupportedError("a quote or an expansion that is nested or not closed", self._line)
        self._token, self._start, self._at = match[1], start, match.end()
        self._check_substitutions(self._token)
        return taken

    def _check_substitutions(self, word: str) -> None:
        """Refuse invalid commands in a word. As in ``sh``, it does not matter whether they would run."""
        for part in re.findall(rf"\\.|'[^']*'|{DOUBLE_QUOTED}|{SUBSTITUTION}", word, re.DOTALL):
            for inner in re.findall(rf"\\.|{SUBSTITUTION}", part) if part[0] == '"' else [part]:
                try:
                    if inner.startswith(("$(", "`")):
                        parse(inner.removeprefix("$")[1:-1])
                except UnsupportedError as error:
                    error.line = self._line
                    raise

    def _unexpected(self) -> UnsupportedError:
        return UnsupportedError(f"`{self._token}`" if self._token.strip() else "an unfinished command", self._line)

    def _expect(self, pattern: str) -> str:
        if not re.fullmatch(pattern, self._token):
            raise self._unexpected()
        return self._take()

    def _skip_lines(self) -> None:
        while self._token == "\n":
            self._take()

    def _read_here_document(self, command: Command, operator: str) -> None:
        marker = command.redirections["<<"].strip("'\"")
        indent = r"(?m)^\t*" if operator == "<<-" else r"(?m)^"
        end = re.compile(rf"{indent}{marker}$\n?").search(self._text, self._at)
        if end is None or "\\\n" in self._text[self._at : end.start()]:
            raise UnsupportedError("a here-document without an end, or with a continued line", self._line)
        command.here_document = re.sub(indent, "", self._text[self._at : end.start()])
        self._at = end.end()

    def script(self, *ends: str) -> Script:
        """Parse commands up to one of the tokens ``ends``, which is not consumed."""
        steps: Script = []
        self._skip_lines()
        while self._token not in ends:
            chain = [Step(";", self._line, self._command())]
            while self._token in ("&&", "||"):
                operator = self._take()
                self._skip_lines()
                chain.append(Step(operator, self._line, self._command()))
            is_background = self._expect("[;&\n]?") == "&"
            steps += [chain[0]._replace(command=Background(chain))] if is_background else chain
            self._skip_lines()
        if not steps and _END not in ends:
            raise self._unexpected()
        return steps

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
        if self._token not in ("if", "for", "while", "until", "{"):
            return self._pipeline()
        keyword = self._take()
        if keyword == "if":
            return self._if()
        if keyword == "for":
            return self._for()
        if keyword == "{":
            return Group(self._block("}"), self._redirections(Command()))
        return Loop(keyword, self._block("do"), self._block("done"))

    def _function(self) -> Function:
        name = self._expect(NAME)
        self._expect(r"\(")
        self._expect(r"\)")
        self._skip_lines()
        self._expect(r"\{")
        return Function(name, self._block("}"))

    def _if(self) -> If:
        condition = self._block("then")
        then = self.script("elif", "else", "fi")
        keyword = self._take()
        if keyword == "elif":
            return If(condition, then, [Step(";", self._line, self._if())])
        return If(condition, then, self._block("fi") if keyword == "else" else [])

    def _for(self) -> For:
        variable, words = self._expect(NAME), []
        self._expect("in")
        while self._is_at_word():
            words.append(self._take())
        self._expect("[;\n]")
        self._skip_lines()
        self._expect("do")
        return For(variable, words, self._block("done"))

    def _pipeline(self) -> Pipeline:
        commands = [self._simple()]
        while self._token == "|":
            self._take()
            self._skip_lines()
            commands.append(self._simple())
        return commands

    def _is_at_word(self) -> bool:
        return not re.fullmatch(_OPERATOR, self._token)

    def _simple(self) -> Command:
        if not self._is_at_word() or self._token in _RESERVED:
            raise self._unexpected()
        command = Command()
        while self._is_at_word():
            command.words.append(self._take())
            self._redirections(command)
        return command

    def _redirections(self, command: Command) -> Command:
        while re.fullmatch(_REDIRECTION, self._token):
            operator = self._take().removeprefix("1")
            if operator.rstrip("-") in command.redirections or not self._is_at_word():
                raise UnsupportedError(f"a repeated or unfinished `{operator}`", self._line)
            if operator.startswith("<<"):
                command.redirections["<<"] = self._expect(r"""(['"]?)\w+\1""")
                self._awaiting_documents.append((command, operator))
            else:
                command.redirections[operator] = self._take()
        return command
