"""The ``/v1/acl`` endpoints that create, change and delete tokens, roles and policies.

They override the read-only endpoints of ``static``. Only clients that may change tokens see their secrets.

Source: the behavior of Consul 1.8.7.
"""

import re
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from math import inf
from typing import Final
from uuid import UUID

from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.resolver import HIDDEN, acl_not_found, denied, token_of
from quorate.servers.consul.acl.rights import ACL, ACL_READ, ACL_WRITE, PER_RESOURCE, PUBLIC
from quorate.servers.consul.acl.rules import parse
from quorate.servers.consul.catalog.backend import CatalogBackend, encode_json
from quorate.servers.consul.catalog.blocking_queries import read_tables
from quorate.servers.consul.catalog.json import JsonObject
from quorate.servers.consul.endpoints.acl.expiration import expires_ms, format_time, parse_expiration, requested_ms
from quorate.servers.consul.endpoints.acl.grants import (
    GRANTS,
    grants_json,
    identity_services,
    parse_grants,
    resolve_links,
)
from quorate.servers.consul.endpoints.acl.legacy_rules import parse_legacy, translate
from quorate.servers.consul.endpoints.acl.token_store import (
    ANONYMOUS_ID,
    BOOTSTRAPPED,
    GLOBAL_MANAGEMENT_ID,
    POLICIES,
    READ_ONLY_ID,
    ROLES,
    TOKENS,
    TokenStore,
    secret_of,
)
from quorate.servers.consul.http.parameters import BOOLEANS
from quorate.servers.consul.http.responses import headers, json_response
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.protocol.errors import DECODE_FAILED, HttpError
from quorate.servers.consul.protocol.go_json import Fields, decode
from quorate.servers.registry.registry import Transaction
from quorate.servers.registry.state.replica import Plan

_NAME: Final = re.compile("[A-Za-z0-9_-]{1,128}")
_NO_ID: Final = "index error: UUID must be 36 characters"
_STATIC: Final = ": it is defined in the servers' configuration files"
_ECHOED_FIELDS: Final = ("hash", "createindex", "modifyindex")
"""The read-only fields that clients send back unchanged."""
_POLICY: Final = ("id", "name", "description", "rules", "datacenters", *_ECHOED_FIELDS)
_ROLE: Final = ("id", "name", "description", *[kind.lower() for kind in GRANTS if kind != "Roles"], *_ECHOED_FIELDS)
_TOKEN: Final = (
    "accessorid",
    "secretid",
    "description",
    *map(str.lower, GRANTS),
    "local",
    "createtime",
    "authmethod",
    "expirationttl",
    "expirationtime",
    *_ECHOED_FIELDS,
)


def endpoints(backend: CatalogBackend, tokens: TokenStore) -> dict[str, Endpoint]:
    """Return the endpoints by path."""
    policy, token = _PolicyEndpoints(backend, tokens), _TokenEndpoints(backend, tokens)
    role, legacy = _RoleEndpoints(backend, tokens), _LegacyEndpoints(backend, tokens)
    found = {
        "/v1/acl/bootstrap": Endpoint("PUT", token.bootstrap, PUBLIC),
        "/v1/acl/policies": Endpoint("GET", policy.list_all, ACL),
        "/v1/acl/policy": Endpoint("PUT", policy.create, ACL),
        "/v1/acl/policy/": Endpoint("GET,PUT,DELETE", policy.by_id, ACL),
        "/v1/acl/policy/name/": Endpoint("GET", policy.by_name, ACL),
        "/v1/acl/create": Endpoint("PUT", legacy.set, ACL),
        "/v1/acl/update": Endpoint("PUT", legacy.set, ACL),
        "/v1/acl/clone/": Endpoint("PUT", legacy.clone, ACL),
        "/v1/acl/destroy/": Endpoint("PUT", legacy.destroy, ACL),
        "/v1/acl/info/": Endpoint("GET", legacy.info, PER_RESOURCE),
        "/v1/acl/list": Endpoint("GET", legacy.list_all, ACL_WRITE),
        "/v1/acl/rules/translate": Endpoint("POST", legacy.translate_body, ACL_READ),
        "/v1/acl/rules/translate/": Endpoint("GET", legacy.translate_token, ACL),
        "/v1/acl/roles": Endpoint("GET", role.list_all, ACL),
        "/v1/acl/role": Endpoint("PUT", role.create, ACL),
        "/v1/acl/role/": Endpoint("GET,PUT,DELETE", role.by_id, ACL),
        "/v1/acl/role/name/": Endpoint("GET", role.by_name, ACL),
        "/v1/acl/tokens": Endpoint("GET", token.list_all, ACL),
        "/v1/acl/token": Endpoint("PUT", token.create, ACL),
        "/v1/acl/token/": Endpoint("GET,PUT,DELETE", token.by_id, ACL),
        "/v1/acl/token/self": Endpoint("GET", token.read_self, PER_RESOURCE),
    }
    return {path: endpoint._replace(barrier=True) for path, endpoint in found.items()}


class _Endpoints:
    def __init__(self, backend: CatalogBackend, tokens: TokenStore) -> None:
        self._backend = backend
        self._tokens = tokens

    def _read(self, request: Request, find: Callable[[], object], *, own: bool = False) -> Pending:
        """Serve a blocking query for the result of ``find``, which may raise HttpError. None gives status 404.

        The client needs permission to read ACLs unless it reads its ``own`` token. The permission is also checked when
        the wait ends.
        """

        def respond(index: int) -> Response:
            if not own:
                request.authorizer.require("acl")
            found = find()
            if found is None:
                return Response(404, headers=headers(index, self._backend.leaderless_ms))
            return json_response(found, index, self._backend.leaderless_ms)

        return read_tables(self._backend, request, (TOKENS, POLICIES, ROLES), respond)

    def _write(self, plan: Plan, shown: Callable[[], object]) -> Pending:
        return self._backend.transact(plan, lambda: json_response(shown()))

    def _linked(self, transaction: Transaction, grants: JsonObject) -> JsonObject:
        return resolve_links(grants, partial(self._tokens.find, transaction))

    def _role_json(self, role: JsonObject | None) -> JsonObject | None:
        if role is None:
            return None
        shown = {name: value for name, value in role.items() if name not in GRANTS}
        shown |= grants_json(role, self._tokens.policies, {})
        return {**shown, "Hash": _hash(shown)}

    def _now(self) -> str:
        return format_time(self._backend.env.wall_ms())

    def _new_id(self) -> str:
        return str(UUID(bytes=self._backend.env.secret(16), version=4))


class _PolicyEndpoints(_Endpoints):
    """The policy endpoints. Each may raise HttpError."""

    def list_all(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/policies``. Clients of Consul 1.8.7 expect only one built-in policy in the list."""
        known = self._tokens.policies
        return self._read(
            request, lambda: [_policy_summary(known[id_]) for id_ in sorted(known) if id_ != READ_ONLY_ID]
        )

    def by_name(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/policy/name/<name>``."""
        return self._read(request, lambda: _policy_json(self._tokens.with_name(POLICIES, rest)))

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/policy``."""
        id_, policy = _parse_policy(request.body)
        if id_:
            raise HttpError(400, "Bad request: Cannot specify the ID when creating a new policy")
        id_ = self._new_id()

        def plan(transaction: Transaction) -> None:
            if self._tokens.find(transaction, "policy", "", policy["Name"]) is not None:
                raise HttpError(500, f'Invalid Policy: A Policy with Name "{policy["Name"]}" already exists')
            transaction.put(POLICIES, id_, {"ID": id_, **policy})

        return self._write(plan, lambda: _policy_json(self._tokens.policies.get(id_)))

    def by_id(self, request: Request, rest: str) -> Pending:
        """Handle GET, PUT and DELETE of ``/v1/acl/policy/<id>``."""
        if not rest:
            raise HttpError(400, "Bad request: Missing policy ID")
        if not _is_id(rest):
            raise HttpError(500, f"failed acl policy lookup: {_NO_ID}")
        if request.method == "GET":
            return self._read(request, lambda: _policy_json(self._tokens.policies.get(rest)))
        return self._delete(rest) if request.method == "DELETE" else self._update(rest, request.body)

    def _update(self, id_: str, body: bytes) -> Pending:
        body_id, policy = _parse_policy(body)
        if body_id not in ("", id_):
            raise HttpError(400, "Bad request: Policy ID in URL and payload do not match")
        self._require_stored(id_, "Changing the Rules for the builtin {} policy is not permitted")

        def plan(transaction: Transaction) -> None:
            if transaction.get(POLICIES, id_) is None:
                raise HttpError(500, f"cannot find policy {id_}")
            other = self._tokens.find(transaction, "policy", "", policy["Name"])
            if other is not None and other["ID"] != id_:
                raise HttpError(500, f'Invalid Policy: A policy with name "{policy["Name"]}" already exists')
            transaction.put(POLICIES, id_, {"ID": id_, **policy})

        return self._write(plan, lambda: _policy_json(self._tokens.policies.get(id_)))

    def _delete(self, id_: str) -> Pending:
        self._require_stored(id_, "Delete operation not permitted on the builtin {} policy")
        return self._write(lambda transaction: transaction.delete(POLICIES, id_), lambda: True)

    def _require_stored(self, id_: str, builtin_error: str) -> None:
        if id_ in self._tokens.static_policies:
            raise HttpError(500, builtin_error.format(self._tokens.policies[id_]["Name"]))


class _RoleEndpoints(_Endpoints):
    """The role endpoints. Each may raise HttpError."""

    def list_all(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/roles``."""
        policy = request.argument("policy")

        def find() -> list[JsonObject | None]:
            roles = sorted(self._tokens.roles.items())
            return [self._role_json(one) for _, one in roles if not policy or policy in one["Policies"]]

        return self._read(request, find)

    def by_name(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/role/name/<name>``."""
        if not rest:
            raise HttpError(400, "Bad request: Missing role Name")
        return self._read(request, lambda: self._role_json(self._tokens.with_name(ROLES, rest)))

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/role``."""
        return self._set("", request.body)

    def by_id(self, request: Request, rest: str) -> Pending:
        """Handle GET, PUT and DELETE of ``/v1/acl/role/<id>``."""
        if not rest:
            raise HttpError(400, "Bad request: Missing role ID")
        if not _is_id(rest):
            raise HttpError(500, f"failed acl role lookup: {_NO_ID}")
        if request.method == "GET":
            return self._read(request, lambda: self._role_json(self._tokens.roles.get(rest)))
        if request.method == "PUT":
            return self._set(rest, request.body)

        return self._write(lambda transaction: transaction.delete(ROLES, rest), lambda: True)

    def _set(self, known: str, body: bytes) -> Pending:
        """Update the role with the ID ``known``, or create one if that is empty."""
        error_prefix = "Bad request: Role decoding failed"
        fields = Fields(decode(body, error_prefix, dict), error_prefix)
        fields.only(_ROLE)
        id_, name, description = known or self._new_id(), fields.text("Name"), fields.text("Description")
        if fields.text("ID") not in ("", known):
            raise HttpError(400, "Bad request: Role ID in URL and payload do not match")
        if not name:
            raise HttpError(500, "Invalid Role: no Name is set")
        if not _NAME.fullmatch(name):
            raise HttpError(500, "Invalid Role: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")
        grants = parse_grants(fields, "role")

        def plan(transaction: Transaction) -> None:
            if known and transaction.get(ROLES, known) is None:
                raise HttpError(500, f"cannot find role {known}")
            other = transaction.find(ROLES, name)
            if other is not None and other["ID"] != id_:
                what = "role with name" if known else "Role with Name"
                raise HttpError(500, f'Invalid Role: A {what} "{name}" already exists')
            linked = self._linked(transaction, grants)
            transaction.put(ROLES, id_, {"ID": id_, "Name": name, "Description": description, **linked})

        return self._write(plan, lambda: self._role_json(self._tokens.roles.get(id_)))


class _TokenEndpoints(_Endpoints):
    """The token endpoints. Each may raise HttpError."""

    def list_all(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/tokens``."""
        policy, role, method, service = filters = [
            request.argument(name) for name in ("policy", "role", "authmethod", "servicename")
        ]
        if sum(map(bool, filters)) > 1:
            raise HttpError(500, "can only filter by one of policy, role, serviceName, or methodName at a time")

        def find() -> list[JsonObject]:
            now_ms = self._backend.env.wall_ms()
            return [
                self._shown(one, self._secret_for(request, id_))
                for id_, one in sorted(self._tokens.tokens.items())
                if (not policy or (policy in one["Policies"] and policy in self._tokens.policies))
                and (not role or role in one.get("Roles", ()))
                and (not service or service in identity_services(one))
                and not method
                and now_ms < expires_ms(one)
            ]

        return self._read(request, find)

    def read_self(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/token/self``."""
        return self._read(
            request, lambda: self._token_json(self._own_accessor_id(request), token_of(request)), own=True
        )

    def create(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/token``."""
        fields = _parse_token(request.body)
        return self._create(fields, parse_grants(fields, "token"), fields.flag("Local"), fields.text("Description"))

    def bootstrap(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/bootstrap``: create the first management token, unless the configuration has one."""
        if self._tokens.static_tokens:
            raise HttpError(403, BOOTSTRAPPED.format(1))
        fields = Fields({}, "")
        if request.body:
            error_prefix = "Bad request: Request decoding failed"
            secret = Fields(decode(request.body, error_prefix, dict), error_prefix).text("BootstrapSecret")
            fields = Fields({"SecretID": secret}, error_prefix)
        grants = {"Policies": [(GLOBAL_MANAGEMENT_ID, "")], "Roles": []}
        return self._create(fields, grants, False, "Bootstrap Token (Global Management)", bootstrap=True)

    def _create(
        self, fields: Fields, grants: JsonObject, local: bool, description: str, bootstrap: bool = False
    ) -> Pending:
        id_, secret = fields.text("AccessorID") or self._new_id(), fields.text("SecretID") or self._new_id()
        if not _is_id(id_):
            raise HttpError(500, f"Failed acl token lookup by accessor: failed acl token lookup: {_NO_ID}")
        if not _is_id(secret):
            raise HttpError(500, "Invalid Token: SecretID is not a valid UUID")
        if self._tokens.is_static(secret):
            raise HttpError(500, "Invalid Token: SecretID is already in use")
        now_ms = self._backend.env.wall_ms()
        times = {"CreateTime": format_time(now_ms), **parse_expiration(fields, now_ms)}

        def plan(transaction: Transaction) -> None:
            if bootstrap:
                self._tokens.bootstrap(transaction)
            if transaction.get(TOKENS, id_) is not None or id_ in self._tokens.tokens:
                raise HttpError(500, "Invalid Token: AccessorID is already in use")
            if transaction.find(TOKENS, secret) is not None:
                raise HttpError(500, "Invalid Token: SecretID is already in use")
            token = {
                "AccessorID": id_,
                "Description": description,
                **self._linked(transaction, grants),
                "Local": local,
                **times,
                "SecretID": secret,
            }
            transaction.put(TOKENS, id_, token)

        return self._write(plan, lambda: self._token_json(id_, secret))

    def by_id(self, request: Request, rest: str) -> Pending:
        """Handle GET, PUT and DELETE of ``/v1/acl/token/<id>``, and ``PUT /v1/acl/token/<id>/clone``."""
        id_, _, clone = rest.partition("/")
        if not id_:
            raise HttpError(400, "Bad request: Missing token ID")
        if request.method == "DELETE":
            return self._delete(id_, request)
        if not _is_id(id_):
            lookup = f"failed acl token lookup: {_NO_ID}"
            raise HttpError(
                500, lookup if request.method == "GET" else f"Failed acl token lookup by accessor: {lookup}"
            )
        if request.method == "GET":
            show = self._expanded_json if BOOLEANS.get(request.argument("expanded") or "") else self._token_json
            return self._read(request, lambda: show(id_, self._secret_for(request, id_)))
        fields = _parse_token(request.body)
        if not clone:
            return self._update(id_, fields, request)
        found = self._tokens.token(id_)
        if clone != "clone" or found is None:
            raise acl_not_found()
        if found.get("Rules"):
            raise HttpError(500, "Cannot clone a legacy ACL with this endpoint")
        shown = grants_json(found, self._tokens.policies, self._tokens.roles)
        ids = {name: fields.text(name) for name in ("AccessorID", "SecretID")}
        return self._create(
            Fields({**ids, "ExpirationTime": found.get("ExpirationTime")}, ""),
            parse_grants(Fields(shown, ""), "token"),
            found["Local"],
            fields.text("Description") or found["Description"],
        )

    def _update(self, id_: str, fields: Fields, request: Request) -> Pending:
        if fields.text("AccessorID") not in ("", id_):
            raise HttpError(400, "Bad request: Token Accessor ID in URL and payload do not match")
        if id_ in self._tokens.static_tokens:
            raise denied(_STATIC)
        grants, secret = parse_grants(fields, "token"), fields.text("SecretID")

        def plan(transaction: Transaction) -> None:
            before = transaction.get(TOKENS, id_) or self._tokens.tokens.get(id_)
            if before is None or self._tokens.token(id_) is None:
                raise HttpError(500, f'Cannot find token "{id_}"')
            if fields.duration("ExpirationTTL") or requested_ms(fields) not in (inf, expires_ms(before)):
                raise HttpError(500, f"Cannot change expiration time of {id_}")
            if secret not in ("", HIDDEN, secret_of(before)):
                raise HttpError(500, "Changing a tokens SecretID is not permitted")
            if fields.flag("Local") != before["Local"]:
                raise HttpError(500, f"cannot toggle local mode of {id_}")
            linked = self._linked(transaction, grants)
            changed = {"Description": fields.text("Description"), **linked}
            # As in Consul, an update turns a legacy token into a current one.
            kept = {name: value for name, value in before.items() if name not in ("Type", "Rules")}
            transaction.put(TOKENS, id_, kept | changed)

        return self._write(plan, lambda: self._token_json(id_, secret or self._secret_for(request, id_)))

    def _delete(self, id_: str, request: Request) -> Pending:
        if not _is_id(id_):
            raise HttpError(500, "Accessor ID is missing or an invalid UUID")
        if id_ == ANONYMOUS_ID:
            raise HttpError(500, "Delete operation not permitted on the anonymous token")
        if id_ == self._own_accessor_id(request):
            raise HttpError(500, "Deletion of the request's authorization token is not permitted")
        if id_ in self._tokens.static_tokens:
            raise denied(_STATIC)

        return self._write(lambda transaction: transaction.delete(TOKENS, id_), lambda: True)

    def _own_accessor_id(self, request: Request) -> str:
        """Return the accessor ID of the client's token, or an empty string if it sent none."""
        authorizer = request.authorizer
        return (
            ""
            if not token_of(request)
            else authorizer.name
            if authorizer.name in self._tokens.tokens
            else authorizer.id
        )

    def _secret_for(self, request: Request, id_: str) -> str:
        """Return a token's secret if the client may change tokens, and otherwise HIDDEN."""
        token = self._tokens.tokens.get(id_)
        return secret_of(token) if token and request.authorizer.allows("acl", write=True) else HIDDEN

    def _token_json(self, id_: str, secret: str = HIDDEN) -> JsonObject:
        """Return a token's JSON. Raises HttpError if it does not exist."""
        token = self._tokens.token(id_)
        if token is None:
            raise acl_not_found()
        return self._shown(token, secret)

    def _expanded_json(self, id_: str, secret: str) -> JsonObject:
        """Like ``_token_json``, but add the token's roles, its own policies and the policies of those roles."""
        shown = self._token_json(id_, secret)
        roles = [self._role_json(self._tokens.roles[link["ID"]]) or {} for link in shown.get("Roles", ())]
        linked = dict.fromkeys(link["ID"] for holder in (shown, *roles) for link in holder.get("Policies", ()))
        return shown | {
            "ExpandedPolicies": [_policy_json(self._tokens.policies[policy]) for policy in linked],
            "ExpandedRoles": roles,
            "AgentACLDefaultPolicy": "allow" if self._tokens.default_allow else "deny",
            "ResolvedByAgent": self._backend.registry.member,
        }

    def _shown(self, token: JsonObject, secret: str) -> JsonObject:
        grants = grants_json(token, self._tokens.policies, self._tokens.roles)
        return {
            "AccessorID": token["AccessorID"],
            "SecretID": secret,
            "Description": token["Description"],
            **grants,
            **{name: token[name] for name in ("Rules", "ExpirationTime") if token.get(name)},
            "Local": token["Local"],
            "CreateTime": token["CreateTime"],
            "Hash": _hash([token["Description"], grants]),
            "CreateIndex": token["CreateIndex"],
            "ModifyIndex": token["ModifyIndex"],
        }


class _LegacyEndpoints(_Endpoints):
    """The token endpoints of Consul before 1.4, which identify a token by its secret. Each may raise HttpError."""

    def set(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/create`` and ``PUT /v1/acl/update``. Both create the token if it does not exist."""
        fields = Fields(decode(request.body, DECODE_FAILED, dict) if request.body else {}, DECODE_FAILED)
        fields.only(("id", "name", "type", "rules", *_ECHOED_FIELDS))
        if not fields.text("ID") and request.path.endswith("/update"):
            raise HttpError(400, "ACL ID must be set")
        kind = fields.text("Type") or "client"
        return self._set(fields.text("ID") or self._new_id(), fields.text("Name"), kind, fields.text("Rules"))

    def _set(self, secret: str, name: str, kind: str, rules: str) -> Pending:
        if kind not in ("client", "management"):
            raise HttpError(500, "Invalid ACL Type")
        if self._tokens.is_static(secret):
            raise denied(_STATIC)
        if secret == HIDDEN:
            raise HttpError(400, f"Bad request: ID is {HIDDEN}, expected the token's secret")
        try:
            parse_legacy(rules)
        except ValueError as error:
            raise HttpError(500, f"ACL rule compilation failed: {error}") from None
        new: JsonObject = {"AccessorID": self._new_id(), "Local": False, "CreateTime": self._now(), "SecretID": secret}

        def plan(transaction: Transaction) -> None:
            token = transaction.find(TOKENS, secret) or self._tokens.with_secret(secret)
            if token is not None and not _legacy_type(token):
                raise HttpError(500, "Cannot use legacy endpoint to modify a non-legacy token")
            token = token or new
            linked = [GLOBAL_MANAGEMENT_ID] if kind == "management" else []
            changed = {"Description": name, "Type": kind, "Rules": rules, "Policies": linked}
            transaction.put(TOKENS, token["AccessorID"], {**token, **changed})

        return self._write(plan, lambda: {"ID": secret})

    def clone(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/clone/<secret>``."""
        found = self._entries(rest)
        if not found:
            raise acl_not_found()
        return self._set(self._new_id(), found[0]["Name"], found[0]["Type"], found[0]["Rules"])

    def destroy(self, request: Request, rest: str) -> Pending:
        """Handle ``PUT /v1/acl/destroy/<secret>``."""
        if not rest:
            raise HttpError(400, "Missing ACL")
        if self._tokens.is_static(rest):
            raise denied(_STATIC)

        def plan(transaction: Transaction) -> None:
            id_ = (transaction.find(TOKENS, rest) or self._tokens.with_secret(rest) or {}).get("AccessorID", "")
            if id_ == ANONYMOUS_ID:
                raise HttpError(500, "Permission denied: Cannot delete anonymous token")
            transaction.delete(TOKENS, id_)

        return self._write(plan, lambda: True)

    def info(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/info/<secret>``. A client that knows the secret needs no permission."""
        if not rest:
            raise HttpError(400, "Missing ACL")
        return self._read(request, lambda: self._entries(rest), own=True)

    def list_all(self, request: Request, rest: str) -> Pending:
        """Handle ``GET /v1/acl/list``. It shows secrets, so it needs permission to change tokens."""

        def find() -> list[JsonObject]:
            request.authorizer.require("acl", write=True)
            tokens = [one for _, one in sorted(self._tokens.tokens.items()) if _legacy_type(one)]
            return [_legacy_json(one, secret_of(one)) for one in tokens]

        return self._read(request, find)

    def translate_body(self, request: Request, rest: str) -> Response:
        """Handle ``POST /v1/acl/rules/translate``."""
        try:
            return Response(200, translate(request.body.decode()).encode())
        except ValueError as error:
            raise HttpError(400, f"Bad request: Failed to parse rules: {error}") from None

    def translate_token(self, request: Request, rest: str) -> Response:
        """Handle ``GET /v1/acl/rules/translate/<accessor ID>``."""
        token = self._tokens.tokens.get(rest)
        if token is None:
            raise acl_not_found()
        if not token.get("Rules"):
            raise HttpError(500, "The specified token does not have any rules set")
        return Response(200, translate(token["Rules"]).encode())

    def _entries(self, secret: str) -> list[JsonObject]:
        """Return the legacy token with this secret, if there is one."""
        token = self._tokens.with_secret(secret)
        return [_legacy_json(token, secret)] if token is not None and _legacy_type(token) else []


def _legacy_type(token: JsonObject) -> str:
    """Return "client" or "management", or an empty string if the legacy API cannot express the token."""
    if "Type" in token:
        return str(token["Type"])
    grants = {kind: token[kind] for kind in (*GRANTS, "ExpirationTime") if token.get(kind)}
    return "management" if grants == {"Policies": [GLOBAL_MANAGEMENT_ID]} else "" if grants else "client"


def _legacy_json(token: JsonObject, secret: str) -> JsonObject:
    shown = {"ID": secret, "Name": token["Description"], "Type": _legacy_type(token), "Rules": token.get("Rules", "")}
    return {**shown, "CreateIndex": token["CreateIndex"], "ModifyIndex": token["ModifyIndex"]}


def _is_id(text: str) -> bool:
    try:
        return len(text) == 36 and str(UUID(text)) == text.lower()
    except ValueError:
        return False


def _hash(content: object) -> str:
    return b64encode(blake2b(encode_json(content), digest_size=32).digest()).decode()


def _policy_json(policy: JsonObject | None) -> JsonObject:
    """Return a policy's JSON. Raises HttpError for None."""
    if policy is None:
        raise acl_not_found()
    shown = {**_policy_summary(policy), "Rules": policy["Rules"]}
    return shown if shown["Datacenters"] else {name: value for name, value in shown.items() if name != "Datacenters"}


def _policy_summary(policy: JsonObject) -> JsonObject:
    return {**{name: value for name, value in policy.items() if name != "Rules"}, "Hash": _hash(policy["Rules"])}


def _parse_policy(body: bytes) -> tuple[str, JsonObject]:
    """Return the policy's ID (empty if not given) and its other fields. Raises HttpError."""
    error_prefix = "Bad request: Policy decoding failed"
    fields = Fields(decode(body, error_prefix, dict), error_prefix)
    fields.only(_POLICY)
    name, rules = fields.text("Name"), fields.text("Rules")
    if not name:
        raise HttpError(500, "Invalid Policy: no Name is set")
    if not _NAME.fullmatch(name):
        raise HttpError(500, "Invalid Policy: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")
    try:
        parse(rules)
    except ValueError as error:
        raise HttpError(500, f"Failed to parse ACL rules: {error}") from None
    datacenters = fields.texts("Datacenters") or None
    return fields.text("ID"), {
        "Name": name,
        "Description": fields.text("Description"),
        "Rules": rules,
        "Datacenters": datacenters,
    }


def _parse_token(body: bytes) -> Fields:
    """Decode and validate a token. Raises HttpError."""
    error_prefix = "Bad request: Token decoding failed"
    fields = Fields(decode(body, error_prefix, dict), error_prefix)
    fields.only(_TOKEN)
    if fields.text("AuthMethod"):
        raise HttpError(500, "Invalid Token: AuthMethod is not supported, expected policies, roles or identities")
    return fields
