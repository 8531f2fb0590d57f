"""Consul's ACL rules, which say what a token may read and write.

For example::

    service_prefix "web-" { policy = "write" }
    key "web/secret"      { policy = "deny" }
    operator = "read"

The JSON form is accepted too. For each resource, a rule with the exact name wins, and otherwise the rule with the
longest prefix.

Source: Consul's documentation ("ACL Rules") and the behavior of Consul 1.8.7.
"""

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

READ: Final = "read"
WRITE: Final = "write"
DENY: Final = "deny"
_LIST: Final = "list"
"""A policy for keys. It equals ``read`` while Consul's ``enable_key_list_policy`` is off."""
NAMED_RESOURCES: Final = ("agent", "event", "key", "node", "query", "service", "session")
GLOBAL_RESOURCES: Final = ("acl", "keyring", "operator")
"""The resource types that have no names."""
_PRECEDENCE: Final = (READ, WRITE, DENY)
"""If several rules name the same resource, the policy that is last in this order wins."""
_TOKEN: Final = re.compile(r'\s+|(?:#|//)[^\n]*|/\*.*?\*/|("(?:[^"\\\n]|\\.)*"|[A-Za-z_]\w*|[{}=,])', re.DOTALL)
_IGNORED_SETTINGS: Final = ("intentions",)
"""The block settings that apply only to Consul's proxies."""


class Rule(NamedTuple):
    """One rule: the policy for a resource, or for all resources with a name prefix."""

    kind: str
    name: str
    """Empty for the types in ``GLOBAL_RESOURCES``."""
    prefix: bool
    policy: str


class Rules:
    """The rules of one token. ``allowed`` is the result where no rule matches."""

    def __init__(self, rules: Sequence[Rule], allowed: bool) -> None:
        self._default_allow = allowed
        self._exact: dict[tuple[str, str], str] = {}
        self._prefixes: dict[str, dict[str, str]] = {}
        for rule in sorted(rules, key=lambda rule: _PRECEDENCE.index(rule.policy)):
            if rule.prefix:
                self._prefixes.setdefault(rule.kind, {})[rule.name] = rule.policy
            else:
                self._exact[rule.kind, rule.name] = rule.policy

    def allows(self, kind: str, name: str, write: bool) -> bool:
        """Return whether one resource may be read, or written. ``name`` is empty for ``GLOBAL_RESOURCES``."""
        policy = self._exact.get((kind, name)) or self._by_prefix(kind, name)
        return self._permits(policy, kind, write)

    def allows_prefix(self, kind: str, prefix: str, write: bool) -> bool:
        """Return whether every resource whose name starts with ``prefix`` may be read, or written."""
        below = [policy for name, policy in self._prefixes.get(kind, {}).items() if name.startswith(prefix)]
        below += [policy for (of, name), policy in self._exact.items() if of == kind and name.startswith(prefix)]
        return all(self._permits(policy, kind, write) for policy in (self._by_prefix(kind, prefix), *below))

    def _by_prefix(self, kind: str, name: str) -> str:
        """Return the policy of the longest matching prefix, or an empty string."""
        found = self._prefixes.get(kind, {})
        longest = max((prefix for prefix in found if name.startswith(prefix)), key=len, default=None)
        return "" if longest is None else found[longest]

    def _permits(self, policy: str, kind: str, write: bool) -> bool:
        if not policy:
            # The default policy "allow" does not grant access to the ACL system itself.
            return self._default_allow and kind != "acl"
        return policy == WRITE or (policy == READ and not write)


def parse(text: str) -> list[Rule]:
    """Parse rules in HCL or JSON. Raises ValueError, which gives the position and what was expected."""
    if text.lstrip().startswith("{"):
        return list(_parse_json(text))
    return list(_HclParser(text))


def _parse_json(text: str) -> Iterator[Rule]:
    try:
        found = json.loads(text)
    except RecursionError:
        raise ValueError("the rules are nested too deeply, expected at most three levels") from None
    for kind, value in found.items():
        if isinstance(value, str):
            yield _rule(kind, None, value)
        elif isinstance(value, dict) and all(isinstance(settings, dict) for settings in value.values()):
            for name, settings in value.items():
                yield _rule(kind, name, settings.get("policy"))
        else:
            raise ValueError(f'{kind}: expected {{"name": {{"policy": "read"}}}}')


def _rule(kind: str, name: str | None, policy: Any) -> Rule:
    """Validate and return one rule. Raises ValueError."""
    policy = READ if policy == _LIST and kind in ("key", "key_prefix") else policy
    plain = kind.removesuffix("_prefix")
    if plain not in NAMED_RESOURCES and kind not in GLOBAL_RESOURCES:
        known = [*[f"{named}, {named}_prefix" for named in NAMED_RESOURCES], *GLOBAL_RESOURCES]
        raise ValueError(f"{kind} is not known, expected one of {', '.join(known)}")
    if (name is None) != (kind in GLOBAL_RESOURCES):
        example = f'{kind} = "read"' if kind in GLOBAL_RESOURCES else f'{kind} "name" {{ policy = "read" }}'
        raise ValueError(f"{kind}: expected {example}")
    if policy not in _PRECEDENCE:
        raise ValueError(f"{kind}: invalid policy {policy!r}, expected {READ}, {WRITE} or {DENY}")
    return Rule(plain, name or "", kind != plain, policy)


class _HclParser:
    """Iterates over the rules in HCL text. Iteration raises ValueError for invalid text."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._end = False

    def __iter__(self) -> Iterator[Rule]:
        while kind := self._next():
            where = self._line()
            name: str | None = None
            policy: str | None = None
            after = self._next()
            if after[:1] == '"':
                name, after = _unquoted(after), self._next()
            if after == "=" and name is None:
                policy = _unquoted(self._expect("a quoted policy", '"'))
            elif after == "{":
                policy = self._block()
            else:
                raise self._syntax_error(f'{{ policy = "{READ}" }}', after)
            try:
                yield _rule(_unquoted(kind), name, policy)
            except ValueError as error:
                raise ValueError(f"line {where}: {error}") from None

    def _block(self) -> str | None:
        """Parse the rest of a block and return its policy."""
        policy = None
        while (setting := _unquoted(self._next())) != "}":
            if setting != "policy" and setting not in _IGNORED_SETTINGS:
                raise self._syntax_error("policy", setting)
            self._expect("=", "=")
            value = _unquoted(self._expect("a quoted string", '"'))
            policy = value if setting == "policy" else policy
        return policy

    def _expect(self, what: str, first: str) -> str:
        found = self._next()
        if found[:1] != first:
            raise self._syntax_error(what, found)
        return found

    def _next(self) -> str:
        """Return the next word, string or symbol, or an empty string at the end. Raises ValueError."""
        while self._at < len(self._text):
            found = _TOKEN.match(self._text, self._at)
            if found is None:
                raise self._syntax_error("a rule", self._text[self._at])
            self._at = found.end()
            if found[1] and found[1] != ",":
                return found[1]
        return ""

    def _line(self) -> int:
        return self._text.count("\n", 0, self._at) + 1

    def _syntax_error(self, expected: str, found: str) -> ValueError:
        return ValueError(f"line {self._line()}: expected {expected}, found {found or 'the end'}")


def _unquoted(word: str) -> str:
    return str(json.loads(word)) if word[:1] == '"' else word
