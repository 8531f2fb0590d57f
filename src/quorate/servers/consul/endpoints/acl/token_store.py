"""Stores the tokens, roles and policies that are created over HTTP.

As in Consul, the replicated state holds the secrets in plain text.

The static token of the servers' configuration is listed too, but cannot be changed.
"""

import logging
from collections import ChainMap
from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Final
from weakref import WeakValueDictionary

from quorate.common.environment import Timer
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.consul.acl.resolver import (
    HIDDEN,
    MANAGEMENT_POLICY,
    ZERO_TIME,
    AclResolver,
    Authorizer,
    acl_not_found,
)
from quorate.servers.consul.acl.rules import GLOBAL_RESOURCES, NAMED_RESOURCES, Rule, Rules, parse
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.catalog.json import JsonObject
from quorate.servers.consul.endpoints.acl.expiration import expires_ms
from quorate.servers.consul.endpoints.acl.grants import identity_rules
from quorate.servers.consul.endpoints.acl.legacy_rules import parse_legacy
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError
from quorate.servers.registry.registry import Transaction
from quorate.servers.registry.state.rows import Table

log = logging.getLogger(__name__)

TOKENS: Final = Table("tokens", lambda token: token["SecretID"])
POLICIES: Final = Table("policies", lambda policy: policy["Name"])
ROLES: Final = Table("roles", lambda role: role["Name"])
_BOOTSTRAP: Final = Table("bootstrap")
"""This table has the document "acl" once the ACLs have been bootstrapped."""
GLOBAL_MANAGEMENT_ID: Final = "00000000-0000-0000-0000-000000000001"
"""The ID of the built-in policy that allows everything."""
READ_ONLY_ID: Final = "00000000-0000-0000-0000-000000000002"
"""The ID of the built-in policy that allows reading everything."""
ANONYMOUS_ID: Final = "00000000-0000-0000-0000-000000000002"
"""The accessor ID of the built-in anonymous token, which applies to clients that send no token."""
_ANONYMOUS_SECRET: Final = "anonymous"
_ALL_RULES: Final = "\n".join(
    [
        *[f'{kind} = "write"' for kind in GLOBAL_RESOURCES],
        *[f'{kind}_prefix "" {{ policy = "write" }}' for kind in NAMED_RESOURCES],
    ]
)
BOOTSTRAPPED: Final = "Permission denied: ACL bootstrap no longer allowed (reset index: {})"
_RECENT_MAX: Final = 4096
_NOT_BOOTSTRAPPED: Final = "ACL system must be bootstrapped before making any requests that require authorization"
_DELETE_RETRY_DELAY: Final = 10 * SECOND

ObjectsById = dict[str, JsonObject]
"""Tokens, roles or policies, by ID."""


class TokenStore:
    """The tokens and policies. ``access`` uses this store to resolve all secrets except the static one."""

    def __init__(self, backend: CatalogBackend, access: AclResolver) -> None:
        self._backend = backend
        self.default_allow = access.default_allow
        self._anonymous = access.anonymous
        self._resolve = access.resolve
        self.is_static = access.is_static
        self.static_policies: ObjectsById = {
            GLOBAL_MANAGEMENT_ID: _policy(
                GLOBAL_MANAGEMENT_ID, MANAGEMENT_POLICY, "Builtin Policy that grants unlimited access", _ALL_RULES
            ),
            READ_ONLY_ID: _policy(
                READ_ONLY_ID,
                "builtin/global-read-only",
                "A built-in policy that grants read-only access to all Consul features",
                _ALL_RULES.replace("write", "read"),
            ),
        }
        """The built-in policies, which cannot be changed."""
        self.static_tokens: ObjectsById = {}
        if (found := access.management) is not None:
            self.static_tokens[found.id] = _token(found.id, found.name, GLOBAL_MANAGEMENT_ID)
        catalog = backend.catalog
        anonymous = {**_token(ANONYMOUS_ID, "Anonymous Token", ""), "Policies": [], "SecretID": _ANONYMOUS_SECRET}
        self.roles = catalog.documents(ROLES)
        self.policies = _merged(catalog.documents(POLICIES), self.static_policies)
        self.tokens = _merged(catalog.documents(TOKENS), self.static_tokens, {ANONYMOUS_ID: anonymous})
        """All tokens, including the static one. The anonymous token always exists."""
        self._authorizers: WeakValueDictionary[str, Authorizer] = WeakValueDictionary()
        """The authorizers in use, by accessor ID. A token keeps the same object, because blocking queries hold it."""
        self._recent: dict[str, Authorizer] = {}
        """Strong references that keep the authorizers of recent requests in ``_authorizers``."""
        self._closing = False
        access.find_managed = self._find
        catalog.document_listeners.append(self._changed)
        self._timers: dict[str, Timer] = {}
        """The expiration timers of the tokens, by accessor ID."""
        self._refresh(ANONYMOUS_ID)
        for id_ in catalog.documents(TOKENS):
            self._schedule(id_)

    def token(self, id_: str) -> JsonObject | None:
        """Return the token with this accessor ID, or None. An expired token counts as deleted."""
        return self._unexpired(self.tokens.get(id_))

    def _unexpired(self, token: JsonObject | None) -> JsonObject | None:
        return token if token is not None and self._backend.env.wall_ms() < expires_ms(token) else None

    def find(self, transaction: Transaction, what: str, id_: str, name: str = "") -> JsonObject | None:
        """Return the "policy" or "role" with this ID, or with this name if the ID is empty, or None."""
        table = POLICIES if what == "policy" else ROLES
        for one in self.static_policies.values() if table is POLICIES else ():
            if one["ID"] == id_ if id_ else one["Name"] == name:
                return one
        return transaction.get(table, id_) if id_ else transaction.find(table, name)

    def with_name(self, table: Table, name: str) -> JsonObject | None:
        """Return the policy or role with this name, or None."""
        static = self.static_policies.values() if table is POLICIES else ()
        return next((one for one in static if one["Name"] == name), None) or self._backend.catalog.find(table, name)

    def with_secret(self, secret: str) -> JsonObject | None:
        """Return the static or stored token that has this secret, or None."""
        if self.is_static(secret):
            return self.tokens[self._resolve(secret).id]
        if secret == _ANONYMOUS_SECRET:
            return self.tokens[ANONYMOUS_ID]
        return self._unexpired(self._backend.catalog.find(TOKENS, secret))

    def bootstrap(self, transaction: Transaction) -> None:
        """Record that the ACLs are bootstrapped. Raises HttpError if they were already."""
        if (found := transaction.get(_BOOTSTRAP, "acl")) is not None:
            raise HttpError(403, BOOTSTRAPPED.format(found["CreateIndex"]))
        transaction.put(_BOOTSTRAP, "acl", {})

    def close_bootstrap(self) -> None:
        """Record that a static token has bootstrapped the ACLs.

        A member that has no static token then refuses a bootstrap too. The write may fail, so this method is called
        repeatedly.
        """
        if self.static_tokens and not self._closing and not self._backend.catalog.documents(_BOOTSTRAP):
            self._closing = True
            self._backend.transact(self.bootstrap).attach(self._closed)

    def _closed(self, response: object) -> None:
        self._closing = False

    def _find(self, secret: str) -> Authorizer | None:
        """Return a secret's authorizer, or None. Raises HttpError until this member has loaded the tokens."""
        if not self._backend.registry.loaded:
            raise HttpError(500, NO_LEADER)
        token = self.with_secret(secret)
        if token is None:
            if not self.static_tokens and not self._backend.catalog.documents(_BOOTSTRAP):
                raise HttpError(403, f"{_NOT_BOOTSTRAPPED}: {acl_not_found()}")
            return None
        id_ = token["AccessorID"]
        found = self._authorizers.get(id_)
        if found is None:
            found = self._authorizers[id_] = Authorizer(id_, secret, self._rules(token))
        found.expires_ms = expires_ms(token)
        if len(self._recent) >= _RECENT_MAX:
            self._recent.clear()
        self._recent[id_] = found
        return found

    def _changed(self, table: str, key: str) -> None:
        if table == TOKENS.name:
            self._refresh(key)
            self._schedule(key)
        elif table in (POLICIES.name, ROLES.name):
            self._recent.clear()
            for id_ in (ANONYMOUS_ID, *self._authorizers):
                self._refresh(id_)

    def _schedule(self, id_: str, min_delay: int = 0) -> None:
        """Set or cancel the timer of a token."""
        if (timer := self._timers.pop(id_, None)) is not None:
            timer.cancel()
        env, token = self._backend.env, self.tokens.get(id_, {})
        if "ExpirationTime" in token:
            delay = max((int(expires_ms(token)) - env.wall_ms()) * MILLISECOND, min_delay)
            self._timers[id_] = env.call_at(env.now() + delay, partial(self._expire, id_))

    def _expire(self, id_: str) -> None:
        """Revoke the permissions of an expired token's blocking queries. The leader also deletes the token."""

        def plan(transaction: Transaction) -> None:
            if (token := transaction.get(TOKENS, id_)) is not None and self._unexpired(token) is None:
                transaction.delete(TOKENS, id_)

        registry, is_expired = self._backend.registry, self.token(id_) is None
        if not registry.stopped:
            # Check again later, because the wall clock may have been set back, the deletion may fail, or the leader may
            # change.
            self._schedule(id_, _DELETE_RETRY_DELAY if is_expired else MILLISECOND)
            self._refresh(id_)
            if is_expired and registry.service.leading:
                registry.transact(plan, lambda error: None)

    def _refresh(self, id_: str) -> None:
        """Give the token's current rules to the requests that hold its authorizer."""
        token, held = self.token(id_), self._authorizers.get(id_)
        if held is not None and (token is None or secret_of(token) != held.secret):
            held.replace_rules(Authorizer(rules=Rules([], False)))
            del self._authorizers[id_]
            held = None
        for authorizer in (held, self._anonymous if id_ == ANONYMOUS_ID else None):
            if authorizer is not None and token is not None:
                authorizer.replace_rules(Authorizer(rules=self._rules(token)))

    def _rules(self, token: JsonObject) -> Rules | None:
        """Return the combined rules of the token and its roles, or None if they allow everything."""
        policies = self.policies
        holders = [token, *[self.roles[id_] for id_ in token.get("Roles", ()) if id_ in self.roles]]
        linked = list(dict.fromkeys(id_ for holder in holders for id_ in holder["Policies"] if id_ in policies))
        rules = [rule for holder in holders for rule in identity_rules(holder, self._backend.datacenter)]
        if "Rules" in token:
            rules += parse_legacy(token["Rules"])
        if linked == [GLOBAL_MANAGEMENT_ID] and not rules:
            return None
        for policy in [policies[id_] for id_ in linked]:
            if not policy["Datacenters"] or self._backend.datacenter in policy["Datacenters"]:
                try:
                    rules += _parse(policy["Rules"])
                except ValueError as error:
                    # Deny everything. The invalid policy cannot just be skipped, because it might contain a deny rule.
                    log.error("token %s has no permissions: policy %s: %s", token["AccessorID"], policy["Name"], error)
                    return Rules([], False)
        return Rules(rules, self.default_allow)


def secret_of(token: JsonObject) -> str:
    """Return a token's secret, or HIDDEN if the token is static."""
    return str(token.get("SecretID", HIDDEN))


def _merged(*layers: Mapping[str, JsonObject]) -> Mapping[str, JsonObject]:
    """Return a read-only view in which the first layer that has a key wins."""
    return ChainMap(*layers)  # type: ignore[arg-type]


@lru_cache(256)
def _parse(rules: str) -> Sequence[Rule]:
    return parse(rules)


def _policy(id_: str, name: str, description: str, rules: str) -> JsonObject:
    indexes = {"CreateIndex": 1, "ModifyIndex": 1}
    return {"ID": id_, "Name": name, "Description": description, "Rules": rules, "Datacenters": None, **indexes}


def _token(id_: str, name: str, policy: str) -> JsonObject:
    created = {"CreateTime": ZERO_TIME, "CreateIndex": 1, "ModifyIndex": 1}
    return {"AccessorID": id_, "Description": name, "Policies": [policy], "Local": False, **created}
