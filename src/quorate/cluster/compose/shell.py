"""Works out what a container's command would do, without running any of it.

Many containers start with a few lines of shell that write a configuration file and then start the server. This module
evaluates such lines on the container's ``Files``, which are in memory. It starts no process and writes no file.

A script either has the effect that it has in ``/bin/sh``, or raises UnsupportedError. ``test_shell.py`` compares this
module with ``/bin/sh`` on random scripts. Do not extend the supported subset of the shell language, because users can
always mount a finished configuration. Two rules keep the subset small:

* Outside a condition, no command may fail. So ``set -e`` changes nothing.
* A command that is not evaluated is assumed to succeed, so ``&&`` continues. Nothing else may use its status, and
  its output may only go to the log.

The subset has these parts:

* Words: quotes, ``$NAME``, ``${NAME:-text}``, ``$1``, ``"$@"`` and ``$(command)``.
* Structure: ``if``, ``for``, functions, braces, lists, pipes, ``<``, ``>``, ``>>`` and here-documents.
* The shell: ``export``, ``local``, ``unset``, ``cd``, ``.``, ``sh``, ``exec``, ``exit 0``, ``set -eux``, and tests with
  ``-f``, ``-n``, ``-z``, ``=`` and ``!=``.
* Text: plain ``echo``, ``printf`` with ``%s``, ``cat``, ``envsubst``, ``tr A B``, ``awk '{print $1}'``, and ``sed``
  with one simple ``s`` or ``d`` command.
* Files and names: ``cp A B``, ``rm -f``, ``touch``, ``hostname`` and ``getent hosts``.
* Tools: ``kafka-topics --create``, Kafka's SCRAM users, and ``psql`` in init files.

Commands such as ``chmod``, ``mkdir``, ``sleep`` and ``apt-get`` are skipped, and so are loops that wait for another
container.
"""

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import pairwise, takewhile
from typing import Final, NamedTuple

from quorate.cluster.compose import shell_filters
from quorate.cluster.compose.files import Files, MissingFileError, Mount
from quorate.cluster.compose.shell_syntax import (
    NAME,
    Background,
    Command,
    For,
    Function,
    Group,
    If,
    Loop,
    Node,
    Pipeline,
    Script,
    UnsupportedError,
    parse,
)
from quorate.cluster.compose.shell_words import SPECIAL_VARIABLES, Expansion, Scope, bounded
from quorate.cluster.compose.text import Origin, Text

_SKIPPED: Final = re.compile(
    r"(sleep|wait|umask|ulimit|sysctl|chmod|chown|chgrp|mkdir|cub|apk|apt|apt-get|yum|microdnf|localedef"
    r"|update-ca-certificates)( .*)?|tail -f /dev/null|rm -rf( /var/(lib/apt|cache)/[\w/*]+)+"
)
"""The commands that are skipped, because they only wait, or change things such as file owners and packages."""
_PROBE: Final = re.compile(
    r"\b(nc|ping|curl|getent|nslookup|pg_isready|cub|kafka-broker-api-versions|kafka-topics(?=.*--list)"
    r"|(redis|valkey)-cli(?=.*\b(?i:ping|info)\b))\b"
)
"""The commands that ask whether another container is ready."""
_WRAPPERS: Final = {"nohup": 1, "tini": 1, "dumb-init": 1, "--": 1, "gosu": 2, "su-exec": 2}
"""The commands that wrap another command, each with the number of words that precede the wrapped command."""
_SHELLS: Final = ("sh", "bash", "ash", "dash")
_SHELL_BUILTINS: Final = (":", ".", "source", "cd", "exit", "export", "local", "set", "unset")
_PATH: Final = ("/usr/local/bin", "/usr/bin", "/bin")
_NULL: Final = "/dev/null"
_TO_LOG: Final = {(">&", "2"), ("2>&", "1"), ("2>", _NULL), (">", _NULL)}
_ASSIGNMENT: Final = re.compile(f"{NAME}=")
_MAX_COMMANDS: Final = 5000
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
    """A command's output, and whether it succeeded.

    If the output or the status is unknown, that field contains an exception, which is raised if the script uses the
    value.
    """

    output: str | Exception = ""
    status: bool | Exception = True
    exits: bool = False

    @classmethod
    def unknown(cls, name: str) -> _Result:
        return cls(UnsupportedError(f"the output of `{name}`"), UnsupportedError(f"the result of `{name}`"))

    def text(self) -> str:
        if isinstance(self.output, Exception):
            raise self.output
        return self.output

    def holds(self) -> bool:
        if isinstance(self.status, Exception):
            raise self.status
        return self.status

    def checked(self) -> _Result:
        if self.status is False:
            raise UnsupportedError("a command that fails")
        return self

    def then(self, later: _Result) -> _Result:
        """Return the result of two commands in a row."""
        unknown = [each for each in (self.output, later.output) if isinstance(each, Exception)]
        return later._replace(output=unknown[0] if unknown else bounded(self.text() + later.text()))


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
        self._scope = Scope(dict(environment), set(environment))
        self._hostname = environment.get("HOSTNAME", "")
        self._hosts = hosts
        self._programs = programs
        self._origin = origin
        self._count = 0
        self._redirected: list[str] = []
        """The files to which the commands in progress print."""
        self._calls_folder = files.working_dir
        self._files_in_use: set[str] = set()
        """The files that were passed to recorded calls.

        They must not change, because they are read after the script.
        """

    def run(self, words: Sequence[str]) -> None:
        """Evaluate a command that is already split into words.

        Afterwards, the container's working directory is the one in which the recorded calls were made.
        """
        try:
            self._execute(list(words), None)
        except RecursionError:
            raise UnsupportedError("a script that calls itself") from None
        self._files.working_dir = self._calls_folder

    # ---- Scopes

    @property
    def _expansion(self) -> Expansion:
        return Expansion(self._scope, self._output_of)

    @contextmanager
    def _subshell(self) -> Iterator[None]:
        outer, folder = self._scope, self._files.working_dir
        self._scope = replace(
            outer,
            variables={**outer.variables},
            exported={*outer.exported},
            functions={**outer.functions},
            shadowed=None,
        )
        yield
        self._scope, self._files.working_dir = outer, folder

    def _output_of(self, text: str) -> str:
        with self._subshell():
            result = self._source(text, is_inline=True).checked()
        result.holds()
        return result.text()

    def _source(self, text: str, path: str = "", is_inline: bool = False) -> _Result:
        """Evaluate the text of a script.

        ``is_inline`` means that the text is embedded in a line of another script. Errors then point to that line.
        """
        self.text = bounded(f"{self.text}\n{text}")
        try:
            return self._script(parse(text))
        except UnsupportedError as error:
            if error.file_line is None and path:
                error.file_line = self._files.origin(path, error.line)
            elif error.file_line is None and is_inline:
                error.line = 0
            raise

    def _shell(self, arguments: list[str]) -> _Result:
        """Evaluate a call of ``sh``."""
        options = list(takewhile(lambda word: word.startswith("-") or word == "pipefail", arguments))
        script, *rest = arguments[len(options) :]
        is_text = "c" in "".join(options)
        with self._subshell():
            self._scope = Scope(self._scope.environment, {*self._scope.environment}, rest[is_text:])
            self._set([each.replace("c", "") for each in options if each != "-c"])
            if is_text:
                result = self._source(script, is_inline=bool(self.text))
            elif self._files.is_file(script):
                result = self._source(self._read(script), self._path(script))
            else:
                result = self._execute([script, *rest], None)
        return result._replace(exits=False)

    def _function(self, body: Script, arguments: list[str]) -> _Result:
        scope, outer = self._scope, replace(self._scope)
        scope.arguments, scope.shadowed = arguments, {}
        result = self._script(body)
        for name, (value, was_exported) in scope.shadowed.items():
            self._unset(name)
            scope.variables |= {} if value is None else {name: value}
            scope.exported |= {name} if was_exported else set()
        scope.arguments, scope.shadowed = outer.arguments, outer.shadowed
        return result

    def _set(self, options: list[str]) -> None:
        if not re.fullmatch(r"(-[eux]+ |-[eux]*o (pipefail|errexit|nounset) )*", " ".join([*options, ""])):
            raise UnsupportedError("`set` or `sh` with other options than -e, -u, -x and -o pipefail")
        self._scope.refuses_unset |= "u" in "".join(options)

    def _assign(self, word: str, export: bool = False) -> None:
        name, equals, value = word.partition("=")
        if not re.fullmatch(NAME, name) or SPECIAL_VARIABLES.fullmatch(name):
            raise UnsupportedError(f"`{name}` as a variable")
        if equals:
            self._scope.variables[name] = Text(value, self._origin)
        if export:
            self._scope.exported.add(name)

    def _unset(self, name: str) -> None:
        self._scope.variables.pop(name, None)
        self._scope.exported.discard(name)

    # ---- Control flow

    def _script(self, script: Script, is_condition: bool = False) -> _Result:
        result = _Result()
        next_operators = [*(step.operator for step in script[1:]), "" if is_condition else ";"]
        for (operator, line, command), following in zip(script, next_operators, strict=False):
            try:
                result = self._chain(result, operator, command, may_fail=following != ";")
            except UnsupportedError as error:
                error.line = error.line or line
                raise
        return result

    def _chain(self, before: _Result, operator: str, command: Node, may_fail: bool) -> _Result:
        """Return the result after one more command, which ``operator`` may skip."""
        is_assumed = isinstance(before.status, UnsupportedError)
        if before.exits or (operator == "&&" and before.status is False):
            return before
        if operator == "||" and is_assumed and _only_logs(command, "exit"):
            return before._replace(output=_Result.unknown("||").output)
        if operator == "||" and before.holds():
            return before
        self._count += 1
        if self._count > _MAX_COMMANDS:
            raise UnsupportedError(f"more than {_MAX_COMMANDS} commands")
        result = before.then(self._node(command))
        if operator == "&&" and result.exits and result.status is True:
            before.holds()  # In `COMMAND && exit`, the command is a condition, so its status must be known.
        if not may_fail:
            result.checked()
        return result._replace(status=before.status) if operator == "&&" and result.status is True else result

    def _node(self, node: Node) -> _Result:
        result = _Result()
        match node:
            case Function(name, body):
                self._scope.functions[name] = body
            case If(condition, then, otherwise):
                result = self._script(condition, is_condition=True)
                if not result.exits:
                    result = result.then(self._script(then if result.holds() else otherwise))
            case For(variable, words, body):
                for value in [each for word in words for each in self._expansion.fields(word)]:
                    if not result.exits:
                        self._assign(f"{variable}={value}")
                        result = result.then(self._script(body))
            case Loop():
                result = _wait(node)
            case Group(body, tail):
                _refuse_input(self._input(tail, None))
                result = self._redirect(tail, lambda: self._script(body))
            case Background(body):
                with self._subshell():
                    self._script(body)
                result = _Result(_Result.unknown("&").output)
            case _:
                result = self._pipeline(node)
        return result

    def _pipeline(self, commands: Pipeline) -> _Result:
        if len(commands) == 1:
            return self._command(commands[0], None)
        result, piped = _Result(), None
        for command in commands:
            # All commands of a pipeline run at once, so none may use a file to which another one prints.
            targets = [self._target(each) for each in commands if each is not command]
            with self._subshell(), self._printing_to(targets):
                result = self._command(command, piped).checked()
            piped = "" if command is commands[-1] else result.text()
        return result._replace(exits=False)

    def _command(self, command: Command, piped: str | None) -> _Result:
        assignments = list(takewhile(_ASSIGNMENT.match, command.words))
        written, words = command.words[len(assignments) :], []
        for word in written:
            is_declaration = written[0] in ("export", "local") and _ASSIGNMENT.match(word)
            is_skipped = _SKIPPED.fullmatch(" ".join(written)) and written[0] not in self._scope.functions
            words += [self._expansion.value(word)] if is_declaration or is_skipped else self._expansion.fields(word)
        text = self._input(command, piped)
        return self._redirect(command, lambda: self._dispatch(assignments, words, text))

    def _dispatch(self, assignments: list[str], words: list[str], piped: str | None) -> _Result:
        if not words:
            for word in assignments:
                self._assign(self._expansion.value(word))
            return _Result()
        name, *arguments = words
        if name in self._scope.functions or name in _SHELL_BUILTINS:
            _refuse_input(piped)
            if assignments:
                raise UnsupportedError(f"an assignment before `{name}`")
            body = self._scope.functions.get(name)
            return self._builtin(name, arguments) if body is None else self._function(body, arguments)
        with self._subshell():
            for word in assignments:
                self._assign(self._expansion.value(word), export=True)
            if name == "exec":
                return self._execute(arguments, piped).checked()._replace(exits=True)
            return self._execute(words, piped)

    # ---- Files

    def _input(self, command: Command, piped: str | None) -> str | None:
        if marker := command.redirections.get("<<"):
            return command.here_document if marker[0] in "'\"" else self._expansion.text(command.here_document)
        if word := command.redirections.get("<"):
            with self._printing_to([self._target(command)]):
                return self._read(self._expansion.value(word))
        return piped

    def _target(self, command: Command) -> str:
        """Return the file to which a command prints, or "" if its output is not redirected."""
        operators = command.redirections.keys()
        others = {operator for operator, _ in command.redirections.items() - _TO_LOG} - {"<", "<<", ">", ">>"}
        word = command.redirections.get(">") or command.redirections.get(">>", "")
        is_ambiguous = len(operators & {">", ">>", ">&"}) > 1 or operators >= {"<", "<<"}
        if others or is_ambiguous or re.search(r"`|\$\(", word):
            raise UnsupportedError(f"this form of `{' '.join(operators)}`")
        return _NULL if ">&" in operators else word and self._path(self._expansion.value(word))

    @contextmanager
    def _printing_to(self, paths: list[str]) -> Iterator[None]:
        outer, self._redirected = self._redirected, self._redirected + paths
        yield
        self._redirected = outer

    def _redirect(self, command: Command, evaluate: Callable[[], _Result]) -> _Result:
        target = self._target(command)
        with self._printing_to([target]):
            result = evaluate()
        if command.redirections and isinstance(result.status, MissingFileError):
            raise result.status  # A missing file is an error if `cat` has a redirection.
        errors = _Result.unknown("2>&1").output if "2>&" in command.redirections else ""
        if target not in ("", _NULL):
            self._write(target, result.then(_Result(errors)).text(), append=">>" in command.redirections)
        return result._replace(output=errors or ("" if target else result.output))

    def _path(self, word: str) -> str:
        path = self._files.absolute(word)
        if path == _NULL:
            return path
        if not word or word.startswith("-") or path.startswith("/dev/"):
            raise UnsupportedError(f"`{word}` in place of a file")
        folder = posixpath.dirname(path)
        if self._files.is_file(folder) and not self._files.children(folder):
            raise UnsupportedError(f"{folder} both as a file and as a folder (end a folder's name with `/`)")
        if path in self._redirected:
            raise UnsupportedError(f"{word} while it prints to that file")
        return path

    def _read(self, word: str) -> str:
        return self._files.read_text(self._path(word))

    def _changed(self, word: str) -> str:
        """Return the path of a file that is about to change."""
        if self._path(word) in self._files_in_use:
            raise UnsupportedError(f"a change of {word} after a program got that file")
        if self._files.is_folder(word):
            raise UnsupportedError(f"the folder {word} in place of a file")
        return self._path(word)

    def _write(self, word: str, text: str, append: bool = False) -> None:
        before = self._read(word) if append and self._files.is_file(word) else ""
        self._files.mount(
            self._changed(word), Mount(bounded(before + text).encode(errors="surrogateescape"), self._origin)
        )

    # ---- Commands

    def _builtin(self, name: str, arguments: list[str]) -> _Result:
        scope = self._scope
        match name, arguments:
            case "exit", ["0"]:
                return _Result(exits=True)
            case "." | "source", [path] if "/" in path and self._files.is_file(path):
                return self._source(self._read(path), self._path(path))
            case "." | "source", [path] if "/" in path:
                return self._execute([path], None)
            case "cd", [path]:
                self._files.working_dir = self._path(path)
                return _Result.unknown(name)._replace(output="")
            case "set", [_, *_]:
                self._set(arguments)
            case "export", [_, *_]:
                for word in arguments:
                    self._assign(word, export=True)
            case "unset", [variable] if re.fullmatch(NAME, variable):
                self._unset(variable)
            case "local", [word] if "=" in word and scope.shadowed is not None:
                variable = word.partition("=")[0]
                scope.shadowed.setdefault(variable, (scope.variables.get(variable), variable in scope.exported))
                self._assign(word)
            case _ if name != ":":
                raise UnsupportedError(f"this form of `{name}`")
        return _Result()

    def _execute(self, words: list[str], piped: str | None) -> _Result:
        """Evaluate a command that cannot change the shell's state."""
        try:
            first, *arguments = words
            return self._program(first, arguments, piped)
        except ValueError, LookupError:
            raise UnsupportedError("a command with unexpected arguments") from None

    def _program(self, first: str, arguments: list[str], piped: str | None) -> _Result:
        name = posixpath.basename(first)
        if name.startswith("wait-for"):
            return (
                self._execute(arguments[arguments.index("--") :], piped) if "--" in arguments else _Result.unknown(name)
            )
        # The project's own script has priority, because it may replace one of the image's scripts.
        for path in filter(self._files.is_file, [first] if "/" in first else [f"{each}/{first}" for each in _PATH]):
            options = re.findall(r"\A#!.* (-\w+)", self._read(path))
            name, arguments = "sh", [*options, path, *arguments]
            break
        if name in _SHELLS:
            _refuse_input(piped)
            return self._shell(arguments)
        if name in _WRAPPERS:
            return self._execute(arguments[_WRAPPERS[name] - 1 :], piped)
        if name.endswith("entrypoint.sh") and arguments and not re.match(r"-|agent$|.*\.conf$", arguments[0]):
            return self._execute(arguments, piped)
        if re.fullmatch(self._programs, name.removesuffix(".sh")):
            return self._call(first, arguments, piped or "")
        if _SKIPPED.fullmatch(" ".join([name, *arguments])) or _CONFLUENT_STEPS.fullmatch(first):
            return _Result.unknown(name)
        return self._utility(name, arguments, piped)

    def _call(self, path: str, arguments: list[str], piped: str) -> _Result:
        if arguments == ["random-uuid"]:
            return _Result()  # Print nothing, because the cluster chooses its own id.
        if path == "/etc/confluent/docker/run":
            # `run` begins by calling these two scripts. Evaluate them, because many compose files append commands to
            # them.
            self._source("/etc/confluent/docker/configure; /etc/confluent/docker/ensure", is_inline=True)
        if self.calls and self._calls_folder != self._files.working_dir:
            raise UnsupportedError("programs in different working directories")
        self._calls_folder = self._files.working_dir
        self._files_in_use.update(map(self._files.absolute, filter(self._files.is_file, arguments)))
        self.calls.append(Call(posixpath.basename(path).removesuffix(".sh"), arguments, self._scope.environment, piped))
        return _Result.unknown(self.calls[-1].program)

    def _utility(self, name: str, arguments: list[str], piped: str | None) -> _Result:
        match [name, *arguments]:
            case ["true" | "false"]:
                return _Result(status=name == "true")
            case ["test", *words] | ["[", *words, "]"]:
                return _Result(status=self._test(words))
            case ["echo", *words] if re.search(r"^-[neE]+( |$)|\\", " ".join(words)):
                return _Result(UnsupportedError("`echo` with an option or a backslash (shells differ; use `printf`)"))
            case ["cat", path] if not self._files.is_file(self._path(path)):
                # The file may exist only in the image. That is harmless if its content is only printed to the log.
                return _Result(MissingFileError(path), MissingFileError(path))
            case ["cp" | "rm" | "touch", *_] | ["sed", "-i", *_]:
                self._change(name, arguments)
                return _Result()
        return _Result(self._print(name, arguments) if piped is None else self._filter(name, arguments, piped))

    def _print(self, name: str, arguments: list[str]) -> str:
        match [name, *arguments]:
            case ["echo", *words]:
                return " ".join(words) + "\n"
            case ["printf", *words]:
                return shell_filters.printf(words)
            case ["cat", *paths] if paths:
                return "".join(map(self._read, paths))
            case ["sed", script, path]:
                return shell_filters.sed(script, self._read(path))
            case ["hostname"] | ["hostname", "-i"]:
                return f"{self._hosts[self._hostname.lower()] if arguments else self._hostname}\n"
            case ["getent", "hosts", host]:
                return f"{self._hosts[host]:15} {host}\n"
        raise UnsupportedError(f"`{name}` in this way")

    def _filter(self, name: str, arguments: list[str], text: str) -> str:
        match [name, *arguments]:
            case ["cat"]:
                return text
            case ["sed", script]:
                return shell_filters.sed(script, text)
            case ["envsubst"]:
                variables = self._scope.environment
                return re.sub(
                    rf"\$({NAME})|\$\{{({NAME})\}}", lambda match: variables.get(match[1] or match[2], ""), text
                )
            case _ if name in shell_filters.FILTERS:
                return shell_filters.FILTERS[name](arguments, text)
        raise UnsupportedError(f"`{name}` in this way")

    def _change(self, name: str, arguments: list[str]) -> None:
        match [name, *arguments]:
            case ["cp", source, target] if self._path(source) != self._path(target):
                self._read(source)  # Raise an error if the source does not exist.
                file = posixpath.basename(source)
                if target.endswith("/") or self._files.is_folder(target):
                    target = posixpath.join(target, file)
                self._files.copy_into(self._changed(target), file, self._files.find(source))
            case ["rm", "-f", path]:
                self._files.mount(self._changed(path), Mount(None, self._origin))
            case ["touch", path]:
                self._write(path, "", append=True)
            case ["sed", "-i", script, path] | ["sed", "-i", "-e", script, path]:
                # Ignore edits of Confluent's scripts, because they remove checks that Quorate does not make anyway.
                if not _CONFLUENT_STEPS.fullmatch(path):
                    self._write(path, shell_filters.sed(script, self._read(path)))
            case _:
                raise UnsupportedError(f"this form of `{name}`")

    def _test(self, words: list[str]) -> bool:
        match words:
            case [left, "=" | "!=" as operator, right]:
                return (left == right) == (operator == "=")
            case ["!", operator, operand]:
                return not self._test([operator, operand])
            case ["-f", path]:
                return self._files.is_file(self._path(path))
            case ["-z" | "-n" as operator, text]:
                return bool(text) == (operator == "-n")
        raise UnsupportedError("another test than -f, -n, -z, = and !=")


def _refuse_input(piped: str | None) -> None:
    if piped is not None:
        raise UnsupportedError("input for a script, a function or a group")


def _only_logs(node: Node, *others: str) -> bool:
    """Return whether a command does nothing but wait or print to the log, or is one of the ``others``."""
    if not isinstance(node, list):
        return False
    names = ("sleep", "echo", "printf", "true", ":", *others)
    return all(
        each.words[0] in names
        and each.redirections.items() <= _TO_LOG
        and not re.search(r"`|\$[({].*[=>]", " ".join(each.words))
        for each in node
    )


def _wait(loop: Loop) -> _Result:
    """Skip a loop that only waits for another container, because all servers retry their connections."""
    condition = loop.condition[0].command
    if len(loop.condition) == 1 and isinstance(condition, list) and all(_only_logs(each.command) for each in loop.body):
        probe, *filters = condition
        text = " ".join(probe.words).removeprefix("! ")
        if (loop.keyword, condition) == ("while", [Command(["true"])]):
            return _Result.unknown(loop.keyword)._replace(exits=True)
        is_probe = _PROBE.match(re.sub(r'^(\[ "\$\()?([\w./-]*/)?', "", text))
        if is_probe and set(probe.redirections.values()) <= {_NULL, "1"} and _only_logs(filters, "grep"):
            return _Result.unknown(loop.keyword)
    raise UnsupportedError("a loop that does more than wait for another container")
