"""The mapping from a client certificate to a principal, by ``ssl.principal.mapping.rules``."""

import re

from quorate.common.security.x509 import subject
from quorate.errors import ConfigError

ANONYMOUS = "User:ANONYMOUS"
_RULE = re.compile(r"\s*(?:(DEFAULT)|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,\s*|$)")
_GROUP = re.compile(r"\$(\d)")


class SslPrincipalMapper:
    """The mapping rules, in the syntax of Kafka's ``SslPrincipalMapper``. The first rule that matches applies.

    A rule is ``RULE:PATTERN/REPLACEMENT/``, optionally followed by L or U for lower or upper case, or ``DEFAULT`` for
    the certificate's whole subject. The constructor raises ConfigError for an invalid rule.
    """

    def __init__(self, rules: str = "") -> None:
        self._rules: list[tuple[re.Pattern[str], str, str]] = []
        at = 0
        rules = rules.strip() or "DEFAULT"
        while at < len(rules):
            match = _RULE.match(rules, at)
            if match is None:
                raise ConfigError(f"ssl.principal.mapping.rules: invalid rule {rules[at:]!r}")
            default, pattern, replacement, case = match.groups()
            try:
                found = re.compile(".*" if default else pattern, re.DOTALL if default else 0)
            except re.error as error:
                raise ConfigError(f"ssl.principal.mapping.rules: invalid pattern {pattern!r}: {error}") from None
            self._rules.append((found, "$0" if default else replacement, case or ""))
            at = match.end()

    def principal(self, certificate: bytes) -> str | None:
        """Return ``User:NAME`` for a certificate, ``ANONYMOUS`` if there is none, or None if no rule matches."""
        if not certificate:
            return ANONYMOUS
        try:
            owner = subject(certificate)
        except ValueError, IndexError:
            return "User:"
        for pattern, replacement, case in self._rules:
            match = pattern.fullmatch(owner)
            if match is not None:
                name = _replaced(match, replacement)
                return f"User:{name.lower() if case == 'L' else name.upper() if case == 'U' else name}"
        return None


def _replaced(match: re.Match[str], replacement: str) -> str:
    def group(found: re.Match[str]) -> str:
        number = int(found[1])
        return (match[number] or "") if number <= match.re.groups else found[0]

    return _GROUP.sub(group, replacement)
