"""A parser for JAAS login configuration files, from which ZooKeeper and Kafka take SASL users and passwords.

    Server {
        org.apache.zookeeper.server.auth.DigestLoginModule required
        user_bob="secret";
    };

The syntax is that of sun.security.provider.ConfigFile: names and values with or without quotes, and Java comments.
A reference to a Java system property, such as ``${user.home}``, is rejected unless the caller has its value.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from quorate.common import properties
from quorate.errors import ConfigError

DIGEST: Final = "org.apache.zookeeper.server.auth.DigestLoginModule"
_FLAGS: Final = ("required", "requisite", "sufficient", "optional")
_TOKEN = re.compile(
    r"""(?P<space>\s+|/\*.*?\*/|/[^\n]*)
    |"(?P<quoted>(?:[^"\\\n]|\\[^\n])*)"
    |'(?P<single>(?:[^'\\\n]|\\[^\n])*)'
    |(?P<word>[\w.$*-]+)
    |(?P<mark>[{}=;])""",
    re.DOTALL | re.VERBOSE,
)
_PROPERTY = re.compile(r"\$\{(.*?)\}")
_ESCAPE = re.compile(r"\\([0-7]{1,3}|.)")
_ESCAPE_CHARACTERS: Final = {"n": "\n", "t": "\t", "r": "\r", "f": "\f", "b": "\b", "a": "\a", "v": "\v"}
_USER: Final = "user_"


class LoginModule(NamedTuple):
    """One login module of a section, with its line number."""

    name: str
    options: dict[str, str]
    line: int

    @property
    def users(self) -> dict[str, str]:
        """The passwords of the users that may log in, by user name."""
        return {name.removeprefix(_USER): value for name, value in self.options.items() if name.startswith(_USER)}


def parse(data: bytes, file: str, system: Mapping[str, str] | None = None) -> dict[str, list[LoginModule]]:
    """Return the login modules by section name. ``system`` has Java's system properties. Raises ConfigError."""
    return _Parser(properties.decode(data, file), file, system or {}).parse()


def parse_module(text: str) -> LoginModule:
    """Parse Kafka's ``sasl.jaas.config``: one module, in which ``${…}`` is plain text. Raises ConfigError."""
    parser = _Parser(text, "", None)
    module = parser.module()
    parser.expect("end")
    return module


class _Parser:
    def __init__(self, text: str, file: str, system: Mapping[str, str] | None) -> None:
        self.system = system
        self.text = text
        self.file = file
        self.at = 0
        self.line = 1
        """The line number of the next token."""
        self.counted = 0
        self.mark = ""
        """The next token if it is punctuation, otherwise empty."""
        self.word = ""
        self.advance()

    def fail(self, message: str) -> ConfigError:
        return ConfigError(message, self.file, self.line)

    def advance(self) -> None:
        while self.at < len(self.text):
            match = _TOKEN.match(self.text, self.at)
            # Only Kafka's own parser, which expands no properties, allows single quotes.
            if match is None or (match["single"] is not None and self.system is not None):
                raise self.fail(
                    f"unexpected {self.text[self.at]!r}; a value with special characters needs double quotes"
                )
            self.at = match.end()
            self.line += self.text.count("\n", self.counted, match.start())
            self.counted = match.start()
            if match["space"] is None:
                self.mark = match["mark"] or ""
                self.word = match["word"] or _ESCAPE.sub(_unescaped, match["quoted"] or match["single"] or "")
                return
        self.mark, self.word = "end", ""

    def take(self, what: str) -> str:
        """Consume a name or a value. ``what`` describes it for the error message."""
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
        # The word is not shown, because it may be a password.
        return "the file ends" if self.mark == "end" else f"found {self.mark!r}" if self.mark else "found a word"

    def parse(self) -> dict[str, list[LoginModule]]:
        sections: dict[str, list[LoginModule]] = {}
        while self.mark != "end":
            name = self.take("a section's name")
            if name in sections:
                raise self.fail(f"section {name} is defined twice")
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
            options[key] = self.expanded(key, value)
        self.expect(";")
        return LoginModule(name, options, line)

    def expanded(self, key: str, value: str) -> str:
        system = self.system
        if system is None:
            return value
        if not all(name in system for name in _PROPERTY.findall(value)):
            raise self.fail(f"{key} refers to a Java system property (${{…}}), expected the value itself")
        return _PROPERTY.sub(lambda match: system[match[1]], value)


def _unescaped(match: re.Match[str]) -> str:
    text = match[1]
    return chr(int(text, 8) & 0xFF) if text[0] in "01234567" else _ESCAPE_CHARACTERS.get(text, text)
