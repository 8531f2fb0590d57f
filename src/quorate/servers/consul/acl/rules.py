"""Consul's ACL rules, which say what a token may read and write.

For example::

    service_prefix "web-" { policy = "write" }
    key "web/secret"      { policy = "deny" }
    operator = "read"

The JSON form is accepted too. For each resource, a rule with the exact name wins, and otherwise the rule with the
longest prefix.

Source: Consul's documentation ("ACL Rules") and the behavior of Consul 1.8.7.
"""

import logging
from collections.abc import Iterator, Sequence
from functools import cached_property, lru_cache
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from quorate.servers.consul import hcl

log = logging.getLogger(__name__)

READ: Final = "read"
WRITE: Final = "write"
DENY: Final = "deny"
_LIST: Final = "list"
"""A policy for keys. It equals ``read`` while Consul's ``enable_key_list_policy`` is off."""
NAMED_RESOURCES: Final = ("agent", "event", "key", "node", "query", "service", "session")
GLOBAL_RESOURCES: Final = ("acl", "keyring", "mesh", "operator", "peering")
"""The resource types that have no names."""
_KINDS: Final = (*[kind + suffix for kind in NAMED_RESOURCES for suffix in ("", "_prefix")], *GLOBAL_RESOURCES)
_PRECEDENCE: Final = (READ, WRITE, DENY)
"""If several rules name the same resource, the policy that is last in this order wins."""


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
        self.rules = rules
        self.default_allow = allowed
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

    def allows_any(self, kind: str) -> bool:
        """Return False if no resource of this type may be read, so that a listing can skip all of them."""
        return kind in self._granted or self._permits(self._by_prefix(kind, ""), kind, False)

    @cached_property
    def _granted(self) -> set[str]:
        return {rule.kind for rule in self.rules if rule.policy != DENY}

    @cached_property
    def reads_all(self) -> set[str]:
        """The resource types to which the token has full read access."""
        return {kind for kind in NAMED_RESOURCES if self.allows_prefix(kind, "", False)}

    @cached_property
    def digest(self) -> str:
        """A hash of the rules. Tokens with the same digest have the same rules, so they may share a response."""
        return blake2b(repr((self.rules, self.default_allow)).encode(), digest_size=32).hexdigest()

    def _by_prefix(self, kind: str, name: str) -> str:
        """Return the policy of the longest matching prefix, or an empty string."""
        found = self._prefixes.get(kind, {})
        longest = max((prefix for prefix in found if name.startswith(prefix)), key=len, default=None)
        return "" if longest is None else found[longest]

    def _permits(self, policy: str, kind: str, write: bool) -> bool:
        if not policy:
            # The default policy "allow" does not grant access to the ACL system itself.
            return self.default_allow and kind != "acl"
        return policy == WRITE or (policy == READ and not write)


def parse(text: str) -> list[Rule]:
    """Parse rules in HCL or JSON. Raises ValueError, which gives the position and what was expected.

    As in Consul, a rule for an unknown resource type has no effect.
    """
    block = hcl.parse_json(text) if text.lstrip().startswith("{") else hcl.parse(text)
    rules: list[Rule] = []
    for key, value, line in _flattened(block):
        kind = key.lower()
        if kind not in _KINDS:
            _warn_unknown(key[:64])
            continue
        found: list[tuple[str | None, Any]] = [(None, value)]
        if isinstance(value, hcl.Block) and all(isinstance(entry.value, hcl.Block) for entry in _flattened(value)):
            found = [(name, _policy(settings)) for name, settings, _ in _flattened(value)]
        try:
            rules += [_rule(kind, name, policy) for name, policy in found]
        except ValueError as error:
            raise hcl.ParseError(str(error), line) from None
    # As in Consul, repeated blocks add up, but a repeated value replaces the earlier one.
    last = {rule.kind: rule for rule in rules}
    return [rule for rule in rules if rule.kind not in GLOBAL_RESOURCES or (rule is last[rule.kind] and rule.policy)]


@lru_cache(64)
def _warn_unknown(kind: str) -> None:
    log.warning("an ACL rule for %r has no effect, expected one of %s", kind, ", ".join(_KINDS))


def _flattened(block: hcl.Block) -> Iterator[hcl.Entry]:
    """Yield the entries of a block. A list of blocks is the same as a repeated key."""
    for entry in block.entries:
        is_list = isinstance(entry.value, list) and all(isinstance(item, hcl.Block) for item in entry.value)
        yield from [entry._replace(value=item) for item in entry.value] if is_list else [entry]


def _rule(kind: str, name: str | None, policy: Any) -> Rule:
    """Validate and return one rule. Raises ValueError."""
    policy = policy.lower() if isinstance(policy, str) else policy
    policy = READ if policy == _LIST and kind in ("key", "key_prefix") else policy
    plain = kind.removesuffix("_prefix")
    if (name is None) != (kind in GLOBAL_RESOURCES):
        example = f'{kind} = "read"' if kind in GLOBAL_RESOURCES else f'{kind} "name" {{ policy = "read" }}'
        raise ValueError(f"{kind}: expected {example}")
    if policy not in _PRECEDENCE and (name, policy) != (None, ""):
        raise ValueError(f"{kind}: invalid policy {policy!r}, expected {READ}, {WRITE} or {DENY}")
    return Rule(plain, name or "", kind != plain, policy)


def _policy(settings: hcl.Block) -> Any:
    """Return the last policy in the block of a rule. Consul ignores unknown settings. Raises ParseError."""
    for setting, value, _ in reversed(settings.entries):
        if setting.lower() == "policy":
            return value
    first = settings.entries[0] if settings.entries else hcl.Entry("nothing", None, settings.line)
    raise hcl.ParseError(f"expected policy, found {first.key}", first.line)
