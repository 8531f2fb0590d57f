"""By which name a client is known that shows a certificate: ``ssl.principal.mapping.rules``."""

import re

from quorate.errors import ConfigError
from quorate.security.x509 import subject

ANONYMOUS = "User:ANONYMOUS"
_RULE = re.compile(r"\s*(?:(DEFAULT)|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,\s*|$)")
_GROUP = re.compile(r"\$(\d)")


class SslPrincipalMapper:
    """``rules``: as Kafka has them, ``RULE:PATTERN/REPLACEMENT/`` with an L or U behind it for small or capital letters, or DEFAULT for the owner's whole name. The first that fits counts. Raises ConfigError."""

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

    def principal(self, certificate: bytes) -> str:
        """``User:NAME``; ANONYMOUS without a certificate. Somebody whom no rule fits keeps the whole name: nobody may be taken for another."""
        if not certificate:
            return ANONYMOUS
        try:
            owner = subject(certificate)
        except (ValueError, IndexError):
            return "User:"
        for pattern, replacement, case in self._rules:
            match = pattern.fullmatch(owner)
            if match is not None:
                name = _replaced(match, replacement)
                return f"User:{name.lower() if case == 'L' else name.upper() if case == 'U' else name}"
        return f"User:{owner}"


def _replaced(match: re.Match[str], replacement: str) -> str:
    def group(found: re.Match[str]) -> str:
        number = int(found[1])
        return (match[number] or "") if number <= match.re.groups else found[0]

    return _GROUP.sub(group, replacement)
