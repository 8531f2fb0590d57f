"""Java's configuration of logins (JAAS), from which Apache ZooKeeper takes users and passwords for SASL.

    Server {
        org.apache.zookeeper.server.auth.DigestLoginModule required
        user_bob="secret";
    };

The syntax is that of Java's own files (sun.security.provider.ConfigFile): names and values with or without quotes, and comments as
in Java. Java's properties in values, ``${user.home}``, are refused: there is no Java to ask.
"""

import re
from typing import Final, NamedTuple

from quorate.common import properties
from quorate.errors import ConfigError

DIGEST: Final = "org.apache.zookeeper.server.auth.DigestLoginModule"
_FLAGS: Final = ("required", "requisite", "sufficient", "optional")
_TOKEN = re.compile(
    r"""(?P<space>\s+|/\*.*?\*/|/[^\n]*)
    |"(?P<quoted>(?:[^"\\\n]|\\[^\n])*)"
    |(?P<word>[\w.$*-]+)
    |(?P<mark>[{}=;])""",
    re.DOTALL | re.VERBOSE,
)
_PROPERTY = re.compile(r"\$\{.*\}")
_ESCAPE = re.compile(r"\\([0-7]{1,3}|.)")
_NAMED: Final = {"n": "\n", "t": "\t", "r": "\r", "f": "\f", "b": "\b", "a": "\a", "v": "\v"}
_USER: Final = "user_"


class LoginModule(NamedTuple):
    """One login module of a section, and where it stands."""

    name: str
    options: dict[str, str]
    line: int

    @property
    def users(self) -> dict[str, str]:
        """The passwords of those that may log in."""
        return {name.removeprefix(_USER): value for name, value in self.options.items() if name.startswith(_USER)}


def parse(data: bytes, file: str) -> dict[str, list[LoginModule]]:
    """The modules of each section. Raises ConfigError."""
    return _Parser(properties.decode(data, file), file).parse()


class _Parser:
    def __init__(self, text: str, file: str) -> None:
        self.text = text
        self.file = file
        self.at = 0
        self.line = 1
        """Where the next token stands."""
        self.counted = 0
        self.mark = ""
        """The next token if it is one of the marks, else empty."""
        self.word = ""
        self.advance()

    def fail(self, message: str) -> ConfigError:
        return ConfigError(message, self.file, self.line)

    def advance(self) -> None:
        while self.at < len(self.text):
            match = _TOKEN.match(self.text, self.at)
            if match is None:
                raise self.fail(f"{self.text[self.at]!r} is not possible here; a value with signs needs double quotes")
            self.at = match.end()
            self.line += self.text.count("\n", self.counted, match.start())
            self.counted = match.start()
            if match["space"] is None:
                self.mark = match["mark"] or ""
                self.word = match["word"] or _ESCAPE.sub(_unescaped, match["quoted"] or "")
                return
        self.mark, self.word = "end", ""

    def take(self, what: str) -> str:
        """A name or a value."""
        if self.mark:
            raise self.fail(f"{self.shown()}, expected {what}")
        word = self.word
        self.advance()
        return word

    def expect(self, mark: str) -> None:
        if self.mark != mark:
            raise self.fail(f"{self.shown()}, expected {mark!r}")
        self.advance()

    def shown(self) -> str:
        # a word may be a password
        return "the file ends" if self.mark == "end" else f"found {self.mark!r}" if self.mark else "found a word"

    def parse(self) -> dict[str, list[LoginModule]]:
        sections: dict[str, list[LoginModule]] = {}
        while self.mark != "end":
            name = self.take("a section's name")
            if name in sections:
                raise self.fail(f"section {name} stands there twice")
            self.expect("{")
            modules = sections[name] = []
            while self.mark != "}":
                modules.append(self.module())
            self.expect("}")
            self.expect(";")
        return sections

    def module(self) -> LoginModule:
        line = self.line
        name = self.take("a login module's class")
        flag = self.take("required")
        if flag.lower() not in _FLAGS:
            raise self.fail(f"{name} is {flag!r}, expected {', '.join(_FLAGS)}")
        options: dict[str, str] = {}
        while self.mark != ";":
            key = self.take("an option or ';'")
            self.expect("=")
            value = self.take(f"the value of {key}")
            if _PROPERTY.search(value):
                raise self.fail(f"{key} has a property of Java's (${{…}}), expected the value itself")
            options[key] = value
        self.expect(";")
        return LoginModule(name, options, line)


def _unescaped(match: re.Match[str]) -> str:
    text = match[1]
    return chr(int(text, 8) & 0xFF) if text[0] in "01234567" else _NAMED.get(text, text)
