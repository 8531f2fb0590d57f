"""Stores the tokens, roles and policies that are created over HTTP.

They are all in one record on the ZooKeeper ensemble. As in Consul, it holds the secrets in plain text (decision 29). A
client that can read or write this record can get any permission, so the store is used only if other clients have no
access to it (``Registry.protected``).

The static tokens of node.toml are listed too, each with a policy of the same name, but cannot be changed.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Final

from quorate.consul.acl.resolver import HIDDEN, MANAGEMENT, MANAGEMENT_POLICY, ZERO_TIME, AclResolver, Authorizer
from quorate.consul.acl.rules import GLOBAL_RESOURCES, NAMED_RESOURCES, Rules, parse
from quorate.consul.acl_api.grants import identity_rules
from quorate.consul.acl_api.legacy_rules import parse_legacy
from quorate.consul.catalog.backend import INTERNAL_PREFIX, CatalogBackend
from quorate.consul.catalog.json import JsonObject
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.registry.catalog.records import Node
from quorate.registry.registry import Done, EditRejectedError

log = logging.getLogger(__name__)

ACL_RECORD: Final = f"{INTERNAL_PREFIX}acl"
GLOBAL_MANAGEMENT_ID: Final = "00000000-0000-0000-0000-000000000001"
"""The ID of the built-in policy that allows everything."""
ANONYMOUS_ID: Final = "00000000-0000-0000-0000-000000000002"
"""The accessor ID of the built-in token whose permissions clients without a token have."""
_ANONYMOUS_SECRET: Final = "anonymous"
_ALL_RULES: Final = "\n".join(
    [
        *[f'{kind} = "write"' for kind in GLOBAL_RESOURCES],
        *[f'{kind}_prefix "" {{ policy = "write" }}' for kind in NAMED_RESOURCES],
    ]
)
BOOTSTRAPPED: Final = "Permission denied: ACL bootstrap no longer allowed (reset index: {})"
_BOOTSTRAP_INDEX: Final = "bootstrap_index"
_STATIC_DESCRIPTION: Final = "In the nodes' files"
ObjectsById = dict[str, JsonObject]
"""Tokens, roles or policies, by ID."""
Edit = Callable[[ObjectsById, ObjectsById, ObjectsById, int], None]
"""Changes the stored policies, roles and tokens in place. New entries get the index. May raise EditRejectedError."""


class TokenStore:
    """The tokens and policies. It resolves the secrets that are not in node.toml for ``access``."""

    def __init__(self, backend: CatalogBackend, access: AclResolver) -> None:
        self._backend = backend
        self._default_allow = access.default_allow
        self._anonymous = None if access.anonymous.secret else access.anonymous
        """None if the configuration gives clients without a token another token's permissions."""
        self._resolve = access.resolve
        self.is_static = access.is_static
        self.static_policies: ObjectsById = {
            GLOBAL_MANAGEMENT_ID: _policy(
                GLOBAL_MANAGEMENT_ID, MANAGEMENT_POLICY, "Builtin Policy that grants unlimited access", _ALL_RULES
            )
        }
        """The policies that cannot be changed over HTTP."""
        self.static_tokens: ObjectsById = {}
        for found in access.tokens:
            policy = GLOBAL_MANAGEMENT_ID if found.name == MANAGEMENT else found.id
            if policy == found.id:
                self.static_policies[policy] = _policy(policy, found.name, _STATIC_DESCRIPTION, found.text)
            self.static_tokens[found.id] = _token(found.id, found.name, policy)
        self.policies: ObjectsById = {}
        self.roles: ObjectsById = {}
        self.tokens: ObjectsById = {}
        """All tokens, including the static ones."""
        self._authorizers: dict[tuple[str, str], Authorizer] = {}
        """By accessor ID and secret. A token keeps the same object, because blocking queries hold it."""
        self._by_secret: dict[str, Authorizer] = {}
        self._closing = False
        access.find_managed = self._find
        backend.catalog.node_listeners.append(self._changed)
        self._reload()

    def change(self, edit: Edit, done: Done, bootstrap: bool = False) -> None:
        """Apply ``edit`` to the stored record with a compare-and-set. A ``bootstrap`` succeeds only once."""

        def change(before: Node | None) -> Node:
            record = before or Node(ACL_RECORD)
            policies, roles, tokens = dict(_part(record, "policies")), dict(_part(record, "roles")), _tokens_in(record)
            indexes = [one["ModifyIndex"] for one in (*policies.values(), *roles.values(), *tokens.values())]
            index = max([record.modified, *indexes]) + 1
            if bootstrap and _BOOTSTRAP_INDEX in record.extra:
                raise EditRejectedError(BOOTSTRAPPED.format(record.extra[_BOOTSTRAP_INDEX]))
            edit(policies, roles, tokens, index)
            marks = {_BOOTSTRAP_INDEX: index} if bootstrap else {}
            return record._replace(
                extra={**record.extra, **marks, "policies": policies, "roles": roles, "tokens": tokens}
            )

        self._backend.registry.change_node(ACL_RECORD, change, done)

    def close_bootstrap(self) -> None:
        """Record that a static token has bootstrapped the ACLs, so that a member without it refuses a bootstrap too.

        The write may fail, so this is called again and again.
        """
        record = self._backend.catalog.nodes().get(ACL_RECORD)
        if self.static_tokens and not self._closing and (record is None or _BOOTSTRAP_INDEX not in record.extra):
            self._closing = True
            self.change(lambda *_: None, self._closed, bootstrap=True)

    def _closed(self, error: str) -> None:
        self._closing = False

    def with_secret(self, secret: str) -> JsonObject | None:
        """Return the static or stored token that has this secret, or None."""
        if self.is_static(secret):
            return self.tokens[self._resolve(secret).id]
        found = self._by_secret.get(secret)
        return None if found is None else self.tokens[found.name]

    def _find(self, secret: str) -> Authorizer | None:
        """Return a secret's authorizer, or None. Raises HttpError until this member has loaded the tokens."""
        if not self._backend.registry.loaded:
            raise HttpError(500, NO_LEADER)
        return self._by_secret.get(secret)

    def _changed(self, name: str, before: Node | None, after: Node | None) -> None:
        if name == ACL_RECORD:
            self._reload()

    def _reload(self) -> None:
        record = self._backend.catalog.nodes().get(ACL_RECORD)
        tokens, self.roles = _tokens_in(record), _part(record, "roles")
        self.policies = policies = {**self.static_policies, **_part(record, "policies")}
        self.tokens = {**self.static_tokens, **tokens}
        before, self._authorizers = self._authorizers, {}
        for id_, token in tokens.items():
            key, now = (id_, secret_of(token)), Authorizer(id_, rules=self._rules(token, policies))
            self._authorizers[key] = before.pop(key, now)
            self._authorizers[key].replace_rules(now)
            if id_ == ANONYMOUS_ID and self._anonymous is not None:
                self._anonymous.replace_rules(now)
        for deleted in before.values():
            deleted.replace_rules(Authorizer(rules=Rules([], False)))
        self._by_secret = {secret: found for (_, secret), found in self._authorizers.items() if secret != HIDDEN}
        if unusable := [id_ for id_, secret in self._authorizers if secret == HIDDEN]:
            log.error("the stored tokens %s have no SecretID: delete them, and create them again", ", ".join(unusable))

    def _rules(self, token: JsonObject, policies: Mapping[str, JsonObject]) -> Rules | None:
        """Return the combined rules of the token and its roles, or None if they allow everything."""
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
                    rules += parse(policy["Rules"])
                except ValueError as error:
                    # The invalid policy might deny something, so it cannot just be skipped.
                    log.error("token %s has no permissions: policy %s: %s", token["AccessorID"], policy["Name"], error)
                    return Rules([], False)
        return Rules(rules, self._default_allow)


def secret_of(token: JsonObject) -> str:
    """Return a token's secret, or HIDDEN if the token is static."""
    return str(token.get("SecretID", HIDDEN))


def holds_secrets(record: Node) -> bool:
    """Return whether the record has tokens that were created over HTTP."""
    return record.name == ACL_RECORD and len(_tokens_in(record)) > 1


def check_secrets(record: Node) -> None:
    """Raise ValueError if the record has a token without its secret."""
    for id_, token in _tokens_in(record).items() if record.name == ACL_RECORD else ():
        if secret_of(token) == HIDDEN:
            raise ValueError(f"the token {id_} has no secret, expected the field 'SecretID'")


def _policy(id_: str, name: str, description: str, rules: str) -> JsonObject:
    indexes = {"CreateIndex": 1, "ModifyIndex": 1}
    return {"ID": id_, "Name": name, "Description": description, "Rules": rules, "Datacenters": None, **indexes}


def _token(id_: str, name: str, policy: str) -> JsonObject:
    created = {"CreateTime": ZERO_TIME, "CreateIndex": 1, "ModifyIndex": 1}
    return {"AccessorID": id_, "Description": name, "Policies": [policy], "Local": False, **created}


def _tokens_in(record: Node | None) -> ObjectsById:
    """Return a copy of the stored tokens. The anonymous token always exists."""
    stored = _part(record, "tokens")
    anonymous = stored.get(ANONYMOUS_ID) or {**_token(ANONYMOUS_ID, "Anonymous Token", ""), "Policies": []}
    return {ANONYMOUS_ID: anonymous, **stored} | {ANONYMOUS_ID: {**anonymous, "SecretID": _ANONYMOUS_SECRET}}


def _part(record: Node | None, name: str) -> ObjectsById:
    found = None if record is None else record.extra.get(name)
    return found if isinstance(found, dict) else {}
