"""Masks tokens, passwords and cookies, because CI servers publish the reports.

A secret is recognised by the name of its field, by its shape, or because its value has been seen under such a name.
These are heuristics, whose limits are in docs/search/findings.md.
"""

import base64
import json
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import parse_qsl, quote, quote_plus, unquote

from quorate.explore.common import payloads
from quorate.explore.scenario import Scenario

MASK: Final = "***"
"""The replacement for a secret.

As a shell pattern it matches the secret, so a masked ``accept`` or ``ignore`` line still works.
"""

_NAME: Final = (
    r"(?:pass(?:word|wd|phrase|code)|(?<![a-z])(?:pass|otp|sid)|[_.]pwd|secret|token|cookies?|credentials?|jwt|[cx]srf"
    r"|authorization|(?:api|access|private|secret|signing|auth)[_-]?key|sess(?:ion)?[_-]?(?:id|key|data))"
    r"(?:[_-]?(?:hash|digest|confirm|confirmation|base|value|\d))?"
)
_SECRET_FIELD: Final = re.compile(
    rf"{_NAME}(?::[^\s.]+)?(?:\.\d+|\.value|\])?$"
    r"|(?:cookies|credentials|secrets)\.|(?:session|token|api_?key)s?\.(?:id|key)$",
    re.I,
)
_ASSIGNMENT: Final = re.compile(
    rf"""{_NAME} (?:\]|%5D)? (?:\\?["'])? (?:[ ]?(?:=>?|:)[ ]?|[ ]value=) (?:(?:Bearer|Basic|Token)[ ])?
    (?: \\"(.*?)\\" | b?"((?:[^"\\\n]|\\.)*)" | b?'((?:[^'\\\n]|\\.)*)' | ([^\s"'&,;(){{}}\[\]]+) )""",
    re.IGNORECASE | re.VERBOSE,
)
_CREDENTIALS: Final = (
    re.compile(r"(?i)cookie: *([^\s=]+=[^\r\n'\"]*)"),
    re.compile(r"\b(?:[Bb]earer|Basic) (?![a-z]+(?:\s|$))([\w.~+/=-]{6,})"),
    re.compile(r"://[^\s/:@]*:([^\s/]+)@"),
    re.compile(r"""(?:\s(?:-u|--user) ['"]?[^\s:]+:|--(?:password|token) ['"]?)([^\s'"]+)"""),
    _ASSIGNMENT,
)
"""Patterns for credentials in text. The last group that matches is the secret."""
_SHAPES: Final = re.compile(
    r"""eyJ[\w-]{6,}\.[\w-]+\.[\w-]*
    | (?:\$(?:2[abxy]?|argon2\w+|scrypt|pbkdf2[\w-]*|[156y]) | \b(?:pbkdf2|scrypt|bcrypt|argon2)[\w:]* | SCRAM-SHA-256)
      \$[\w$./+=,:-]{12,}(?<!,)
    | -----BEGIN[A-Z ]*PRIVATE[ ]KEY-----.*?(?:-----END[A-Z ]*-----|\Z)
    | \b(?:[sr]k_(?:live|test)_|whsec_|gh[pousr]_|glpat-|xox[abp]-|AKIA)[\w-]{8,}""",
    re.VERBOSE | re.DOTALL,
)
_LONG_WORD: Final = re.compile(r"(?<![\w+/])[A-Za-z0-9+/]{22,}==?(?![\w<*])|[\w+-]{20,}", re.ASCII)
_UUID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_LONG_HEX: Final = re.compile(r"[0-9a-fA-F]{32}")
_ALTERNATION: Final = re.compile(r"[A-Za-z](?=\d)|\d(?=[A-Za-z])|[a-z](?=[A-Z](?![a-z]{2}))")
_ALTERNATIONS_MIN: Final = 4
"""The number of switches between digits, lowercase and uppercase letters that marks a word as random."""
_SECRET_CODE: Final = re.compile(rf"{_NAME}|auth(?!ors?(?![a-z]))|login", re.IGNORECASE)
_STRING: Final = re.compile(r"""(?P<quote>["'])(?:\\.|(?!(?P=quote)).)+(?P=quote)""")
_WORD: Final = re.compile(r"[\w.+/$-]+")
_MULTIPART_FIELD: Final = re.compile(r'; name="([^"]+)"\r\n(?:[^\r]+\r\n)*\r\n([^\r]*)')
_NO_SECRET: Final = re.compile(r"|true|false|null|none|-?\d{1,3}|<\w+>|[*?]+|\[\]|\{\}", re.IGNORECASE)
_KNOWN_LENGTH_MIN: Final = 6
_COMMON_WORDS: Final = ("password", "secret", "postgres", "mariadb", "quorate")
"""Passwords that are also ordinary words in a report.

Like short passwords, they are masked only where the field's name marks them as secret.
"""


class Secrets:
    """The secrets that a search has seen so far."""

    def __init__(self) -> None:
        self._known: set[str] = set()

    @classmethod
    def of(cls, scenario: Scenario) -> Secrets:
        """Return the secrets in a scenario's variables and commands, and in the environment that they inherit."""
        secrets = cls()
        secrets.learn_fields(os.environ)
        secrets.learn_fields(scenario.env)
        commands = [
            scenario.schema,
            scenario.setup,
            scenario.check,
            scenario.traffic,
            *scenario.logins,
            *scenario.actions.values(),
        ]
        secrets.learn_fields({"commands": "\n".join([*commands, *(app.command for app in scenario.apps)])})
        return secrets

    def learn_request(self, target: bytes, headers: Sequence[tuple[bytes, bytes]], body: bytes) -> None:
        """Remember the secrets in the query, the headers and the body of an HTTP request."""
        for raw_name, raw_value in headers:
            self._learn_header(raw_name.decode("latin-1").lower(), raw_value.decode("latin-1"))
        query, content = payloads.text(target).partition("?")[2], payloads.text(body)
        for name, value in [*parse_qsl(query), *parse_qsl(content), *_MULTIPART_FIELD.findall(content)]:
            self.learn_fields({f"form.{name}": value})
        self.learn_fields(payloads.fields("body", body))

    def _learn_header(self, name: str, value: str) -> None:
        if name in ("cookie", "set-cookie"):
            cookies = value.split(";")
            for cookie in cookies if name == "cookie" else cookies[:1]:
                self._learn(cookie.partition("=")[2].strip('" '))
        elif name.endswith("authorization"):
            scheme, _, credentials = value.rpartition(" ")
            self._learn(credentials)
            if scheme.lower() == "basic":
                with suppress(ValueError):
                    user, _, password = base64.b64decode(credentials).decode().partition(":")
                    self._learn(password or user)
        else:
            self.learn_fields({name: value})

    def learn_fields(self, fields: Mapping[str, str]) -> None:
        """Remember the values that have secret names, and the credentials inside the other values."""
        for name, value in fields.items():
            if is_secret_name(name):
                self._learn(value)
            for pattern in _CREDENTIALS:
                for found in pattern.finditer(value):
                    secret = found[found.lastindex or 0]
                    # Prose such as "invalid token: expired" contains no secret.
                    is_prose = secret.isalpha() and found[0].endswith(f": {secret}")
                    if not is_prose:
                        self._learn(secret)

    def _learn(self, value: str) -> None:
        if len(value) < _KNOWN_LENGTH_MIN or value.lower() in _COMMON_WORDS or _NO_SECRET.fullmatch(value):
            return
        raw = value.encode(errors="replace")
        self._known |= {value, unquote(value), quote(raw, safe=""), quote_plus(raw), json.dumps(value)[1:-1]}

    def mask(self, text: str) -> str:
        """Return a text with ``***`` in place of each secret. Call this before the text is shortened."""
        text = _SHAPES.sub(MASK, text)
        for secret in sorted((known for known in self._known if known in text), key=lambda known: (-len(known), known)):
            text = text.replace(secret, MASK)
        return _LONG_WORD.sub(lambda found: MASK if _is_random(found[0]) else found[0], mask_credentials(text))

    def mask_code(self, line: str) -> str:
        """Mask a line of source code. If it mentions a secret or a login, none of its strings is shown."""
        if _SECRET_CODE.search(line):
            line = _STRING.sub(rf"\g<quote>{MASK}\g<quote>", line)
            # Assignments are left alone now, because their right sides are expressions.
            return _WORD.sub(lambda found: self.mask(found[0]), line)
        return self.mask(line)

    def mask_field(self, name: str, value: str) -> str:
        """Return the masked value of a column, a parameter or a field, and remember its secrets."""
        self.learn_fields({name: value})
        return MASK if is_secret_name(name) and not _NO_SECRET.fullmatch(value) else self.mask(value)


def is_secret_name(name: str) -> bool:
    """Return whether a name, such as ``users.password_hash`` or ``X-Api-Key``, is that of a secret."""
    return bool(_SECRET_FIELD.search(name))


def mask_credentials(text: str) -> str:
    """Mask only what the text itself marks as a secret, as in ``password=…``. The paths in a command stay intact."""
    for pattern in _CREDENTIALS:
        text = pattern.sub(_without_last_group, text)
    return text


def _without_last_group(found: re.Match[str]) -> str:
    start, end = found.span(found.lastindex or 0)
    if _NO_SECRET.fullmatch(found.string[start:end]):
        return found[0]
    return found.string[found.start() : start] + MASK + found.string[end : found.end()]


def _is_random(word: str) -> bool:
    word = _UUID.sub("", word)  # Most UUIDs are the ids of rows, which the reader needs.
    return bool(_LONG_HEX.search(word)) or len(_ALTERNATION.findall(word)) >= _ALTERNATIONS_MIN
