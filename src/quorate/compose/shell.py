"""Works out what a container's command would do, without running any of it.

Many containers start with a few lines of shell that write a configuration file and then start the server. This module
evaluates such lines on the container's ``Files``, which are in memory. It starts no process and writes no file. A
command that it does not know raises UnsupportedError, so a server never starts with half of its configuration.
"""

import posixpath
import re
from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from itertools import pairwise
from typing import Final, NamedTuple

from quorate.compose import shell_filters
from quorate.compose.files import Files, MissingFileError, Mount
from quorate.compose.shell_syntax import (
    DOUBLE_QUOTED,
    SUBSTITUTION,
    Command,
    For,
    Function,
    Group,
    If,
    Loop,
    Node,
    Script,
    UnsupportedError,
    parse,
)
from quorate.compose.text import Interpolation, Origin, Text

_WITHOUT_EFFECT: Final = re.compile(
    r":|true|set|sleep|wait|trap|umask|ulimit|sysctl|chmod|chown|chgrp|mkdir|ls|date|dos2unix|tail|nc|ping|cub"
    r"|apk|apt|apt-get|yum|microdnf|pg_isready|localedef|update-ca-certificates"
)
"""The commands that wait, or that change only what a member does not have, such as owners and packages."""
_WRAPPERS: Final = {"exec": 1, "env": 1, "nohup": 1, "tini": 1, "dumb-init": 1, "--": 1, "gosu": 2, "su-exec": 2}
"""The commands that run another one, each with the number of words before it."""
_SHELLS: Final = ("sh", "bash", "ash", "dash", ".", "source")
_PATH: Final = ("/usr/local/bin", "/usr/bin", "/bin")
_EXPANSION: Final = rf"{SUBSTITUTION}|\$(?:[^\W\d]\w*|[\d@*!?])"
_WORD_PART: Final = re.compile(rf"\\.|'[^']*'|{DOUBLE_QUOTED}|{_EXPANSION}|.", re.DOTALL)
_QUOTED_PART: Final = re.compile(rf'\\([$`"\\\n])|{_EXPANSION}')
_ASSIGNMENT: Final = re.compile(r"[^\W\d]\w*=")
_MAX_COMMANDS: Final = 5000
_MAX_TEXT: Final = 1 << 22
_CONFLUENT_STEPS: Final = re.compile(r"/etc/confluent/docker/(configure|ensure|bash-config)")


class Call(NamedTuple):
    """A call of one of the image's programs, with the variables that it would get."""

    program: str
    arguments: list[str]
    environment: dict[str, str]
    input: str = ""

    def values(self, *options: str) -> list[str]:
        """Return the values of some options, which are written as ``--name VALUE`` or ``--name=VALUE``."""
        found = []
        for before, word in pairwise(["", *self.arguments]):
            name, equals, value = word.partition("=")
            if before in options:
                found.append(word)
            elif equals and name in options:
                found.append(value)
        return found

    def operands(self, *options: str) -> list[str]:
        """Return the arguments that are neither options, nor the values of these ``options``."""
        return [word for before, word in pairwise(["", *self.arguments]) if before not in options and word[:1] != "-"]


class _Result(NamedTuple):
    output: str = ""
    succeeded: bool = True
    unread: str = ""
    """A printed file that only the image has. That is harmless as long as the output only goes to the log."""

    def known(self) -> "_Result":
        """Return this result for a command that depends on it. Raises MissingFileError."""
        if self.unread:
            raise MissingFileError(self.unread)
        return self


class _ExitError(Exception):
    """Ends the current script."""


class Shell:
    """Evaluates commands. All methods raise UnsupportedError, or ConfigError for a file that cannot be read.

    Attributes:
        calls: The calls of the programs whose names match the pattern ``programs``, in order.
        text: All scripts that were read.
    """

    def __init__(
        self, files: Files, environment: Mapping[str, str], hosts: Mapping[str, str], programs: str, origin: Origin
    ) -> None:
        self.calls: list[Call] = []
        self.text = ""
        self._files = files
        self._variables = dict(environment)
        self._exported = set(environment)
        self._arguments: Sequence[str] = ()
        self._hosts = hosts
        self._programs = programs
        self._origin = origin
        self._count = 0
        self._functions: dict[str, Script] = {}

    def run(self, words: Sequence[str]) -> None:
        """Evaluate a command that is already split into words."""
        try:
            self._execute(list(words), "")
        except RecursionError:
            raise UnsupportedError("a script that calls itself") from None
        except (_ExitError, ValueError, LookupError, re.error):
            raise UnsupportedError("a command with unexpected arguments") from None

    # ---- Control flow

    def _source(self, text: str, arguments: Sequence[str]) -> _Result:
        self.text = _bounded(f"{self.text}\n{text}")
        return self._invoke(parse(text), arguments)

    def _invoke(self, script: Script, arguments: Sequence[str]) -> _Result:
        outer, self._arguments = self._arguments, arguments
        try:
            return self._script(script)
        except _ExitError:
            return _Result()
        finally:
            self._arguments = outer

    def _script(self, script: Script) -> _Result:
        output, unread, last, skips = "", "", _Result(), False
        for separator, command in script:
            if separator in ("|", "||"):
                last = last.known()
            if separator != "|":
                skips = separator == ("||" if last.succeeded else "&&")
                output, last = output + last.output, last._replace(output="")
            if not skips:
                last = self._step(command, last.output)
                unread = unread or last.unread
        return _Result(output + last.output, last.succeeded, unread)

    def _step(self, command: Node, piped: str) -> _Result:
        self._count += 1
        if self._count > _MAX_COMMANDS:
            raise UnsupportedError(f"more than {_MAX_COMMANDS} commands")
        if isinstance(command, Function):
            self._functions[command.name] = command.body
            return _Result()
        if isinstance(command, If):
            calls = len(self.calls)
            holds = self._script(command.condition).known().succeeded
            if len(self.calls) > calls:
                raise UnsupportedError(f"the result of `{self.calls[-1].program}`")
            return self._script(command.then if holds else command.otherwise)
        if isinstance(command, Group):
            return self._redirect(command.tail, self._script(command.body))
        if isinstance(command, For):
            return self._repeat(command.body, command.variable, self._expand_all(command.words))
        if isinstance(command, Loop):
            return self._loop(command, piped)
        return self._redirect(command, self._execute(self._expand_all(command.words), self._input(command, piped)))

    def _repeat(self, body: Script, variable: str, values: Sequence[str]) -> _Result:
        output = ""
        for value in values:
            self._variables[variable] = value
            output += self._script(body).known().output
        return _Result(output)

    def _loop(self, loop: Loop, piped: str) -> _Result:
        match loop.keyword, [step.command for step in loop.condition]:
            case "while", [Command(words=["read", variable] | ["read", "-r", variable])] if piped:
                return self._repeat(loop.body, variable, [line.strip() for line in piped.splitlines()])
        # A loop that only waits for another container can go, because all servers retry their connections.
        for _, each in loop.body:
            waits = isinstance(each, Command) and each.words[:1] in (["sleep"], ["echo"], ["printf"], [":"])
            if not waits:
                raise UnsupportedError("a loop that does more than wait")
        return _Result()

    def _input(self, command: Command, piped: str) -> str:
        if marker := command.redirections.get("<<"):
            return command.here_document if marker[0] in "'\"\\" else self._expand_quoted(command.here_document)
        if word := command.redirections.get("<"):
            return self._files.read_text("".join(self._expand(word)))
        return piped

    def _redirect(self, command: Command, result: _Result) -> _Result:
        for operator in (">", ">>"):
            if word := command.redirections.get(operator):
                self._write("".join(self._expand(word)), result.known().output, append=operator == ">>")
                return result._replace(output="")
        return result

    def _write(self, path: str, text: str, append: bool = False) -> None:
        before = self._files.read_text(path) if append and self._files.is_file(path) else ""
        self._files.mount(path, Mount(_bounded(before + text).encode(), self._origin))

    # ---- Expansion

    def _expand_all(self, words: Sequence[str]) -> list[str]:
        return [field for word in words for field in self._expand(word)]

    def _expand(self, word: str) -> list[str]:
        """Return the fields of a word. Only the result of an unquoted expansion is split."""
        if word in ('"$@"', '"${@}"'):
            return list(self._arguments)
        text, has_quotes = "", False
        for part in _WORD_PART.findall(word):
            if len(part) == 1:
                text += part
            elif part[0] == "\\":
                text += part[1].strip("\n")
            elif part[0] in "'\"":
                text += part[1:-1] if part[0] == "'" else self._expand_quoted(part[1:-1])
                has_quotes = True
            else:
                value = self._substitute(part)
                text += value if _ASSIGNMENT.match(word) else re.sub(r"\s+", "\0", value)
        return [field for field in _bounded(text).split("\0") if field or has_quotes]

    def _expand_quoted(self, text: str) -> str:
        return _QUOTED_PART.sub(lambda match: match[1].strip("\n") if match[1] else self._substitute(match[0]), text)

    def _substitute(self, expansion: str) -> str:
        if expansion.startswith(("$(", "`")):
            return self._source(expansion.removeprefix("$")[1:-1], self._arguments).known().output.rstrip("\n")
        name = expansion.strip("${}")
        if name in ("@", "*"):
            return " ".join(self._arguments)
        if name.isdigit():
            return "".join(self._arguments[int(name) - 1 : int(name)])
        if name == "!":
            return "1"  # Scripts only wait for this process id.
        interpolation = Interpolation(self._variables)
        value: str = interpolation.apply(Text(expansion, self._origin))
        if interpolation.errors:
            raise interpolation.errors[0]
        if value == expansion:
            raise UnsupportedError(f"`{expansion}`")
        return value

    # ---- Commands

    def _execute(self, words: list[str], piped: str) -> _Result:
        if not words:
            return _Result()
        first, *arguments = words
        name = posixpath.basename(first)
        if _ASSIGNMENT.match(first):
            self._assign(first, export=not all(map(_ASSIGNMENT.match, arguments)))
            return self._execute(arguments, piped)
        if name.startswith("wait-for"):
            return self._execute(words[words.index("--") :] if "--" in words else [], piped)
        if first in self._functions:
            return self._invoke(self._functions[first], arguments)
        # The project's own script has priority, because it may replace one of the image.
        for path in [first] if "/" in first else [f"{folder}/{first}" for folder in _PATH]:
            if self._files.is_file(path):
                return self._source(self._files.read_text(path), arguments)
        if name in _WRAPPERS:
            return self._execute(words[_WRAPPERS[name] :], piped)
        if name in _SHELLS:
            return self._shell(arguments)
        if name.endswith("entrypoint.sh") and arguments and not re.match(r"-|agent$|.*\.conf$", arguments[0]):
            return self._execute(arguments, piped)
        if re.fullmatch(self._programs, name.removesuffix(".sh")):
            self._call(first, arguments, piped)
        elif not _WITHOUT_EFFECT.fullmatch(name) and not _CONFLUENT_STEPS.fullmatch(first):
            return self._builtin(name, arguments, piped)
        return _Result()

    def _call(self, path: str, arguments: list[str], piped: str) -> None:
        if path == "/etc/confluent/docker/run":
            # Many files append commands to these steps, which the script runs first.
            self._source("/etc/confluent/docker/configure; /etc/confluent/docker/ensure", ())
        environment = {name: value for name, value in self._variables.items() if name in self._exported}
        self.calls.append(Call(posixpath.basename(path).removesuffix(".sh"), arguments, environment, piped))

    def _shell(self, arguments: list[str]) -> _Result:
        options = ""
        while arguments and (arguments[0].startswith("-") or arguments[0] == "pipefail"):
            options += arguments.pop(0)
        if "c" in options:
            return self._source(arguments[0], arguments[2:])
        if arguments and self._files.is_file(arguments[0]):
            return self._source(self._files.read_text(arguments[0]), arguments[1:])
        return self._execute(arguments, "")

    def _assign(self, word: str, export: bool) -> None:
        name, equals, value = word.partition("=")
        if equals:
            self._variables[name] = Text(value, self._origin)
        if export:
            self._exported.add(name)

    def _builtin(self, name: str, arguments: list[str], piped: str) -> _Result:
        if name in ("exit", "return"):
            raise _ExitError
        if name in ("[", "[[", "test", "false"):
            return _Result("", self._test(arguments[:-1] if name.startswith("[") else arguments))
        if name == "!":
            return _Result("", not self._execute(arguments, piped).known().succeeded)
        if name == "eval":
            return self._source(" ".join(arguments), self._arguments)
        if name in shell_filters.FILTERS:
            return _Result(shell_filters.FILTERS[name](arguments, piped))
        operands = [word for word in arguments if not word.startswith("-")]
        if name == "cat" and (unread := [path for path in operands if not self._files.is_file(path)]):
            return _Result(unread=unread[0])
        hostname = self._variables.get("HOSTNAME", "")
        printers: dict[str, Callable[[], str]] = {
            "cat": lambda: "".join(map(self._files.read_text, operands)) if operands else piped,
            "find": lambda: self._find(arguments),
            "sed": lambda: self._sed(arguments, piped),
            "envsubst": lambda: re.sub(r"\$\w+|\$\{\w+\}", lambda match: self._substitute(match[0]), piped),
            "hostname": lambda: f"{self._hosts[hostname.lower()] if {'-i', '-I'} & set(arguments) else hostname}\n",
            "getent": lambda: f"{self._hosts[operands[1]]} {operands[1]}\n",
        }
        if name in printers:
            return _Result(printers[name]())
        self._change(name, operands, piped, append="-a" in arguments)
        return _Result()

    def _change(self, name: str, operands: list[str], piped: str, append: bool) -> None:
        """Evaluate a command that changes variables or files."""
        if name in ("cp", "mv", "install"):
            source, target = operands
            self._files.copy_into(target, posixpath.basename(source), self._files.find(source))
            return
        changes: dict[str, Callable[[str], object]] = {
            "export": lambda word: self._assign(word, export=True),
            "local": lambda word: self._assign(word, export=False),
            "unset": lambda word: self._variables.pop(word, None),
            "cd": lambda path: setattr(self._files, "working_dir", self._files.absolute(path)),
            "rm": lambda path: self._files.mount(path, Mount(None, self._origin)),
            "touch": lambda path: self._write(path, "", append=True),
            "tee": lambda path: self._write(path, piped, append),
        }
        if name not in changes:
            raise UnsupportedError(f"`{name}`")
        for operand in operands:
            changes[name](operand)

    def _test(self, words: list[str]) -> bool:
        match words:
            case ["!", *rest]:
                return not self._test(rest)
            case ["-f" | "-e" | "-s" | "-r" | "-x", path]:
                return self._files.is_file(path)
            case ["-z" | "-n" as operator, text]:
                return bool(text) == (operator == "-n")
            case [left, "=" | "==" | "-eq" | "!=" | "-ne" as operator, right]:
                return (left == right) == (operator not in ("!=", "-ne"))
            case [] | ["=" | "==" | "!=", _]:  # An empty variable without quotes makes the test fail.
                return False
            case [text]:
                return bool(text)
        raise UnsupportedError(f"`test {words[0]}`")

    def _find(self, arguments: list[str]) -> str:
        match arguments:
            case [folder, "-type", "f", "-name", pattern] | [folder, "-name", pattern, "-type", "f"]:
                paths = self._files.children(folder, recursive=True)
                return "".join(f"{path}\n" for path in paths if fnmatchcase(posixpath.basename(path), pattern))
        raise UnsupportedError("`find` with other tests than -type f and -name")

    def _sed(self, arguments: list[str], piped: str) -> str:
        edit = shell_filters.Sed(arguments)
        if not edit.in_place:
            return edit.apply("".join(map(self._files.read_text, edit.paths)) if edit.paths else piped)
        for path in edit.paths:
            # The edits of Confluent's scripts remove checks that Quorate does not make.
            if not _CONFLUENT_STEPS.fullmatch(path):
                self._write(path, edit.apply(self._files.read_text(path)))
        return ""


def _bounded(text: str) -> str:
    if len(text) > _MAX_TEXT:
        raise UnsupportedError(f"a text of more than {_MAX_TEXT >> 20} MiB")
    return text
